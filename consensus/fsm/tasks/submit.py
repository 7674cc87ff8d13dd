"""Admission of tasks from submissions and staged side effects, including keys and debouncing.

Invariants:
- A request is validated completely before any change, so it is either accepted whole or changes nothing.
- No submission adds a second unfinished task with the same unique key, except for a debounced task and for a signal
  with start to a workflow in its failure handler. The new task then depends on the previous one. A manual retry waits
  in the key's queue instead, and later tasks join that queue. Tasks that share a key thus run one at a time.
- The idempotency key takes precedence over the unique key, so a repeated request always returns the same task.
- A debounced task is replaced only before its first attempt. Claims and submissions are ordered by the log, so a
  submission either changes what that attempt receives or creates a task of its own.
- Debouncing replaces the options and the principal together with the arguments, so nothing that one principal has
  requested runs with the permissions of another.
- Debouncing measures the age of the cluster, which a step of the wall clocks does not change.
"""

from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.history.retention import delete_rows, footprint_of, is_purged
from quorate.consensus.fsm.idempotency import find_key_use, record_duplicate
from quorate.consensus.fsm.lifecycle import timers, transitions
from quorate.consensus.fsm.records.conflicts import NO_TASK
from quorate.consensus.fsm.records.core import NotifyState, Tombstone, unpack_task
from quorate.consensus.fsm.records.keys import KeyUse, name_submission, name_superseded
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.resources.configs import validate_config_reference
from quorate.consensus.fsm.resources.priority import propagate_urgency
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import HELD, Store
from quorate.consensus.fsm.tasks import endings
from quorate.consensus.fsm.tasks.dependencies import fail_dependent, fails_dependent, retract_notifications
from quorate.consensus.fsm.tasks.retry_limits import (
    note_own_options,
    options_for_retry,
    policy_for_retry,
    queue_for_retry,
    timeout_for_retry,
)
from quorate.consensus.fsm.workflows import rewind, signals
from quorate.consensus.fsm.workflows.journals import mark_workflow
from quorate.consensus.fsm.workflows.unread_signals import find_receiver
from quorate.consensus.protocol.commands import (
    Done,
    FinishedDependency,
    Rejection,
    RetryTask,
    Submit,
)
from quorate.scheduling.messages import coded
from quorate.scheduling.model.declaration import apply_declaration
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.runtime import StartDelay, TaskRuntime
from quorate.scheduling.model.task import (
    TERMINAL_STATES,
    Lineage,
    NewTask,
    Task,
    TaskError,
    TaskId,
    UniqueKey,
    live_bytes_of,
    unique_key_of,
)
from quorate.scheduling.model.task_fields import copy_for_retry
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.policy.graph import find_cycle

MAX_EVENT_COUNT = 1 << 32
"""A task record in a command is rejected as corrupt if it claims to have this many timeline events or more."""


class SubmissionPlan(msgspec.Struct):
    """A validated submission that can be applied atomically."""

    ids: list[str] = []
    """Task IDs in request order. If a task repeats an idempotency or unique key, the existing task is listed."""
    new: dict[TaskId, NewTask] = {}
    with_options: list[NewTask] = []
    """The new tasks that have optional settings (`TaskOptions`) and therefore need additional validation."""
    after: dict[TaskId, tuple[TaskId, ...]] = {}
    """Dependencies of each new task. One that repeats a key is replaced by the existing task."""
    aliases: dict[TaskId, TaskId] = {}
    duplicates: list[NewTask] = []
    """The tasks that repeat a unique key and have a new idempotency key, which must be recorded."""
    signals: list[tuple[NewTask, TaskId]] = []
    """Each request with a signal, and the workflow that receives it."""
    replacements: dict[TaskId, NewTask] = {}
    """The last debounced duplicate of each waiting task, which may be one of `new`."""
    found: dict[TaskId, FinishedDependency] = {}
    """Dependencies that have ended and left the replicated state, as found in the proposing peer's task history."""
    repeated: dict[TaskId, Task] | None = None
    """If a started workflow submits the tasks, those among them that have ended before and now run again."""
    is_only_child: bool = False
    """Whether a workflow without unfinished children submits one."""
    types_digest: bytes = b""
    """For the next run of a workflow, the digest of the types for which its arguments were written."""
    choice: RetryFrom | None = None
    """The operator's choice for the workflows that are retried."""
    is_charged: bool = False
    """Whether the tasks were already charged to the rate limits of their namespaces, when they were staged."""
    on_created: Callable[[NewTask, Task], None] | None = None
    """Completes the record of each new task before it enters the indexes, such as the ready queue."""


def submit(store: Store, command: Submit) -> Done:
    """Create the tasks of a request, and return for each the ID of the new task or of the one that it duplicates."""
    plan = plan_submission(store, command.tasks, command.lookup_index, command.found)
    apply_submission(store, plan)
    return Done(plan.ids)


def plan_submission(
    store: Store,
    tasks: tuple[NewTask, ...],
    lookup_index: int,
    found: tuple[FinishedDependency, ...],
    *,
    ending: TaskId = NO_TASK,
    repeated: dict[TaskId, Task] | None = None,
    is_only_child: bool = False,
) -> SubmissionPlan:
    """Validate new tasks without changing the state.

    `ending` is the task whose result is committed together with the new tasks, if any. Its unique key counts as free.
    `found` has the ended dependencies that the proposer found in its history, as of the log index `lookup_index`.
    `repeated` is None unless a workflow submits the tasks, and then has the ended tasks that its retry runs again.
    `is_only_child` says that a workflow without unfinished children submits exactly one child. That child may exceed
    the namespace's quota if workflows fill it, because none of them could end otherwise.
    """
    plan = SubmissionPlan(repeated=repeated, is_only_child=is_only_child)
    if store.shard.records:  # An unsharded cluster has no such record, and owns every namespace.
        check_owned(store, [task.namespace for task in tasks])
    _deduplicate(store, plan, tasks, lookup_index, ending)
    _resolve_dependencies(store, plan, found, lookup_index)
    _check_admission(store, plan, tasks)
    return plan


def check_staged_submission(store: Store, plan: SubmissionPlan, lookup_index: int) -> None:
    """Validate the tasks in `plan.new`, which an attempt stages now and which are created after it commits its result.

    The caller has already resolved their dependencies. `lookup_index` is the log index at which the proposer searched
    its history for their idempotency keys.
    """
    tasks = tuple(plan.new.values())
    check_owned(store, [task.namespace for task in tasks])
    # `_deduplicate` is called only for the errors that it raises. A valid duplicate is not an error, and is matched
    # with the existing task only at creation, so the plan that this call fills is discarded.
    _deduplicate(store, SubmissionPlan(), tasks, lookup_index, NO_TASK)
    _check_admission(store, plan, tasks)


def plan_staged_task(store: Store, task: NewTask, aliases: dict[TaskId, TaskId]) -> SubmissionPlan:
    """Plan the creation of a staged task. Limits are not checked, because the task has counted since it was staged.

    `aliases` maps each dependency that has turned out to be a duplicate to the existing task that takes its place.
    """
    plan = SubmissionPlan(aliases=aliases, is_charged=True)
    # No lookup in the history accompanies this plan, so the current index is passed, which is never rejected as stale.
    _deduplicate(store, plan, (task,), lookup_index=store.now.index, ending=NO_TASK)
    # `task.after` lacks the dependency that `_deduplicate` may have added on the holder of the task's unique key. Only
    # a task in `plan.with_options` can have gained that dependency.
    if task.after or plan.with_options:
        _resolve_dependencies(store, plan, found=(), lookup_index=store.now.index)
    return plan


def _check_admission(store: Store, plan: SubmissionPlan, tasks: tuple[NewTask, ...]) -> None:
    """Reject a submission that conflicts with a staged task, exceeds a limit or names an unusable task config.

    A staged task is a child that will be created after its parent's attempt commits its result. A submission
    conflicts with it by using the same idempotency key for a different request.
    """
    if store.staging.index.keys:
        _check_staged_keys(store, tasks)
    check_limits(store, plan)
    for task in plan.with_options:
        if task.options is not None and task.options.config:
            validate_config_reference(store, task.options.config)


def _check_staged_keys(store: Store, tasks: tuple[NewTask, ...]) -> None:
    """Reject a task if a staged task has the same idempotency key but a different request.

    `parent` is the task whose attempt has staged the other task. If that attempt's tasks are discarded, they will never
    be created, so their keys are free although housekeeping has yet to delete them.
    """
    for task in tasks:
        uses = store.staging.index.keys.get(name_submission(task.namespace, task.key), ()) if task.key else ()
        for parent, digest in uses:
            if digest != task.digest and store.staging.attempts.records[parent].state != "discarded":
                raise Rejection("key_reused", field="key")


def _deduplicate(
    store: Store, plan: SubmissionPlan, tasks: tuple[NewTask, ...], lookup_index: int, ending: TaskId
) -> None:
    """Add each task to the plan as a new one or as a duplicate, first by idempotency key and then by unique key.

    `lookup_index` is the log index at which the proposer searched its history for the idempotency keys. `ending` is the
    task whose result is committed with the request, if any. Its unique key counts as free.
    """
    # A task can also duplicate an earlier one of the same request.
    keys: dict[tuple[str, str], NewTask | KeyUse] = {}
    unique_keys: dict[UniqueKey, TaskId] = {}
    for task in tasks:
        first = _first_with_key(store, keys, task) if task.key else None
        if first is not None:
            if first.digest != task.digest:
                raise Rejection("key_reused.task", field="key", key=task.key, task=first.id)
            _add_alias(plan, task, first.id)
            continue
        # A call that a retried workflow makes again may reuse the ID of its ended task.
        conflicts_with_ended = task.id in store.history.tombstones.records and task.id not in (plan.repeated or ())
        if task.id in plan.new or task.id in store.tasks.records or conflicts_with_ended:
            raise Rejection("duplicate_id.task", field="id", task=task.id)
        if task.key:
            if lookup_index < store.now.lookup_floor:  # A task with this key may have just moved to the history.
                raise Rejection("stale_lookup")
            keys[task.namespace, task.key] = task
        # Only `options` can hold a unique key. A task with a signal but no options is malformed, and must not take this
        # shortcut, because only the signals in `plan.signals` are validated.
        if task.options is None and task.signal is None:
            plan.new[task.id] = task
            plan.ids.append(task.id)
            continue
        original = _plan_by_unique_key(store, plan, task, unique_keys, ending)
        # `original` is the task that this one duplicates by unique key, if any. A repetition of this request must
        # return the same original, so the duplicate's idempotency key is recorded too.
        if original is not None and task.key:
            keys[task.namespace, task.key] = KeyUse(original, task.digest)
            plan.duplicates.append(task)


def _plan_by_unique_key(
    store: Store, plan: SubmissionPlan, task: NewTask, request_keys: dict[UniqueKey, TaskId], ending: TaskId
) -> TaskId | None:
    """Add a task to the plan, as a new one or as a duplicate by unique key. Also add its signal, if it has one.

    If the task is a duplicate, return the ID of the task that it is merged into, and otherwise None. `request_keys` has
    the unique keys of the request's earlier tasks, and gains that of a new task. The key of `ending` counts as free.
    """
    existing = _find_with_unique_key(store, request_keys, task, ending)
    original = _find_original(store, plan, task, existing, ending)
    if original is not None:
        _add_alias(plan, task, original)
        return original
    if existing is not None:
        # `existing` cannot take this debounced submission or signal, for example because it runs its failure handler.
        # The new task runs after `existing` has ended, whatever the outcome.
        task = replace(task, after=(existing,), run_after_failure=True)
    if (unique_key := unique_key_of(task)) is not None:
        request_keys[unique_key] = task.id
    plan.with_options.append(task)
    plan.new[task.id] = task
    plan.ids.append(task.id)
    return None


def _find_original(
    store: Store, plan: SubmissionPlan, task: NewTask, existing: TaskId | None, ending: TaskId
) -> TaskId | None:
    """Plan a submission's signal or debouncing, and return the task that it merges into, or None if it needs a new one.

    `existing` is the latest task with the same unique key, if any. `ending` is the task whose result is committed with
    the request, so it can no longer read a signal. There are three cases:
    - A signal with start goes to a workflow that can still read it, or else to the new task. The signal is added to the
      plan in either case.
    - A debounced submission replaces the contents of `existing` if that is debounced too and has not started.
    - Any other submission is a duplicate of `existing`.
    """
    if task.signal is not None:
        receiver = find_receiver(store, task, ending)
        if receiver is None and existing in plan.new:  # An earlier task of this request starts the workflow.
            receiver = existing
        plan.signals.append((task, receiver or task.id))
        return receiver
    if existing is not None and is_replaceable(task):
        is_merged = _debounce(store, plan, task, existing)
        return existing if is_merged else None
    return existing


def _debounce(store: Store, plan: SubmissionPlan, task: NewTask, existing: TaskId) -> bool:
    """Plan to merge the debounced submission `task` into `existing`, the task that has its unique key.

    Return False if `existing` can no longer be replaced, so that the submission needs a task of its own. A merged
    submission brings its own options, so it is also listed in `plan.with_options` for validation.
    """
    holder = plan.new.get(existing) or store.tasks.records[existing]
    # Replacing a task that the same request submits as held would release it.
    if not is_replaceable(holder) or (isinstance(holder, NewTask) and holder.held):
        return False
    plan.replacements[existing] = task
    plan.with_options.append(task)
    return True


def _add_alias(plan: SubmissionPlan, duplicate: NewTask, existing: TaskId) -> None:
    """Answer a duplicate with the ID of an existing task, and redirect the tasks that depend on it there."""
    plan.aliases[duplicate.id] = existing
    plan.ids.append(existing)


def _first_with_key(
    store: Store, request_keys: dict[tuple[str, str], NewTask | KeyUse], task: NewTask
) -> Task | Tombstone | NewTask | KeyUse | None:
    """Return whatever has first used the idempotency key of `task`, in the cluster or earlier in the request."""
    key = (task.namespace, task.key)
    known = store.tasks.keys.get(key)
    if known is None:
        return request_keys.get(key) or find_key_use(store, task.namespace, task.key)
    # The task that holds the key is either unfinished or has a tombstone.
    return store.tasks.records.get(known) or store.history.tombstones.records[known]


def _find_with_unique_key(
    store: Store, request_keys: dict[UniqueKey, TaskId], task: NewTask, ending: TaskId
) -> TaskId | None:
    """Return the ID of the latest task, other than `ending`, that already has the unique key of `task`, or None.

    A task of the same request (`request_keys`) is later than any of the cluster's unfinished tasks.
    """
    key = unique_key_of(task)
    if key is None:
        return None
    return request_keys.get(key) or _holder_of(store, key, ending)


def _holder_of(store: Store, key: UniqueKey, ending: TaskId = NO_TASK) -> TaskId | None:
    """Return the latest unfinished task that has the unique key `key` or waits for it, or None.

    `ending` is a task whose result is committed with the current request, so it no longer counts as having the key.
    """
    if key in store.unique_keys.waiting:  # The tasks that wait for the key come after all that have it.
        _, seq = store.unique_keys.waiting[key][-1]
        return store.by_seq[seq].id
    holders = (store.by_seq[seq].id for seq in reversed(store.unique_keys.holders.get(key, ())))
    return next((holder for holder in holders if holder != ending), None)


def _resolve_dependencies(
    store: Store, plan: SubmissionPlan, found: Iterable[FinishedDependency], lookup_index: int
) -> None:
    """Add the dependencies of the new tasks to the plan. Reject the request if one is unknown or they form a cycle.

    `found` has the dependencies that the proposer found in its history, and `lookup_index` says how recent that lookup
    was. The search for a cycle is needed only if a task depends on itself or on a later task of the request.
    """
    earlier: set[TaskId] = set()
    refers_forward = False
    by_id = {finished.id: finished for finished in found}
    for task in plan.new.values():
        if task.after:
            # A dependency on a duplicate in this request becomes one on the task that it duplicates.
            after = tuple(dict.fromkeys([plan.aliases.get(name, name) for name in task.after]))
            for dependency in after:
                if dependency in plan.new:
                    refers_forward = refers_forward or dependency not in earlier
                else:
                    resolve_dependency(store, plan, by_id.get(dependency), dependency, lookup_index)
            plan.after[task.id] = after
        earlier.add(task.id)
    if refers_forward and (cycle := find_cycle(plan.after)):
        raise Rejection("cycle", field="after", cycle=" -> ".join(cycle[:8]))


def resolve_dependency(
    store: Store, plan: SubmissionPlan, found: FinishedDependency | None, dependency: TaskId, lookup_index: int
) -> None:
    """Check that a dependency is in the replicated state, or else that the proposer has `found` it in its history.

    In the second case, add its outcome to the plan.
    """
    if dependency in store.tasks.records or dependency in store.history.tombstones.records:
        return
    store.check_lookup(lookup_index)  # The proposer's search of its history must be recent enough.
    if found is None or found.state not in TERMINAL_STATES:
        raise Rejection("unknown_dependency", field="after", task=dependency)
    plan.found[dependency] = found


def check_limits(store: Store, plan: SubmissionPlan) -> None:
    """Reject a submission that would exceed a limit of the cluster or a quota of a namespace."""
    bounds = store.bounds
    count = len(store.tasks.records) + len(store.staging.tasks.records) + len(plan.new)
    if count > bounds.live_tasks and plan.new:
        raise Rejection("too_many_tasks", count=len(plan.new), limit=bounds.live_tasks)

    # For a task without options and labels, `len(task.args)` is a shortcut that equals `live_bytes_of(task)`.
    size = sum([live_bytes_of(task) if task.options or task.labels else len(task.args) for task in plan.new.values()])
    if plan.found:  # The results of dependencies that were found in the history count too.
        size += sum([len(known.result or b"") for known in plan.found.values()])
    if plan.signals or plan.replacements:
        size += _check_changes_to_existing(store, plan)
    total_bytes = store.live_bytes + size
    # A submission that adds nothing, such as a duplicate, is accepted even above the limits.
    if size > 0 and total_bytes > bounds.live_bytes:
        raise Rejection("too_many_bytes", limit=bounds.live_bytes)

    # A started workflow needs room for its calls in order to finish, so the workflows that anything else submits get
    # only half of each limit.
    is_half_full = 2 * total_bytes > bounds.live_bytes or 2 * count > bounds.live_tasks
    is_from_workflow = plan.repeated is not None
    if is_half_full and not is_from_workflow and any(store.is_workflow(task.handler) for task in plan.new.values()):
        raise Rejection("too_many_bytes.workflows", limit=bounds.live_bytes, tasks=bounds.live_tasks)
    if plan.with_options:
        store.throttle_index.check_capacity(plan.with_options, store.staging.index.throttles)
    if store.namespaces.records:
        namespaces.check_quotas(store, plan.new.values(), is_only_child=plan.is_only_child)


def _check_changes_to_existing(store: Store, plan: SubmissionPlan) -> int:
    """Check the signals and debounced replacements of a submission, and return the bytes that they add.

    This also rejects a closed namespace. `check_quotas` sees only new tasks, and these changes may create none.
    """
    for request, _ in plan.signals:
        namespaces.check_open(store, request.namespace)
    size = signals.check_start_signals(store, plan.signals)
    for replaced_id, replacement in plan.replacements.items():
        namespaces.check_open(store, replacement.namespace)
        replaced = plan.new.get(replaced_id) or store.tasks.records[replaced_id]
        size += live_bytes_of(replacement) - live_bytes_of(replaced)
    return size


def apply_submission(store: Store, plan: SubmissionPlan, lineage: Lineage | None = None) -> None:
    """Create the tasks of a validated submission. They have a `lineage` if another task creates them."""
    if store.namespaces.records and not plan.is_charged:
        namespaces.consume_tokens(store, plan.new.values())
    for found in plan.found.values():
        restore_tombstone(store, found)
    # A duplicate repeats the unique key of another task, to which its new idempotency key must now refer.
    for duplicate in plan.duplicates:
        record_duplicate(store, duplicate, plan.aliases[duplicate.id])
    # The calls that a retried workflow makes again keep their IDs, so their old outcomes must go first.
    ended = plan.repeated or {}
    repeated = {call: revive_task(store, old, plan.choice) for call, old in ended.items() if call in plan.new}

    first_seq = store.now.seq + 1
    with_failed_dependency: list[tuple[Task, Tombstone]] = []
    with_dependencies: list[Task] = []
    for submitted in plan.new.values():
        new = _with_declaration(store, submitted)
        old = repeated.get(new.id)
        task = _create_record(store, plan, new, old, lineage)
        failed_dependency = _count_dependencies(store, task) if task.after else None
        transitions.admit(store, task, "retried" if old else "submitted", is_held=new.held and not old)
        if failed_dependency is not None:
            with_failed_dependency.append((task, failed_dependency))
        elif task.after and not old:  # The dependencies of a new task inherit its priority below.
            with_dependencies.append(task)

    # A debounced duplicate or a signal may be meant for one of the tasks that were just created.
    for replaced, new in plan.replacements.items():
        replace_submission(store, store.tasks.records[replaced], _with_declaration(store, new))
    for request, receiver in plan.signals:
        signals.send_start_signal(store, request, store.tasks.records[receiver])
    if with_dependencies:
        propagate_urgency(store, with_dependencies, first_seq)
    # Fail tasks last, because ending one can delete a tombstone that another new task needs.
    for task, failed_dependency in with_failed_dependency:
        _fail_immediately(store, task, failed_dependency)


def _create_record(store: Store, plan: SubmissionPlan, new: NewTask, old: Task | None, lineage: Lineage | None) -> Task:
    """Return the complete record of a task that `plan` creates.

    If a workflow repeats a call, `old` is the ended task of that call. If a dependency has turned out to be a duplicate
    of another task (`plan.aliases`), the arguments are changed to refer to the result of that other task.
    """
    after = plan.after.get(new.id, ())
    args = _redirect_results(plan, new) if plan.aliases else new.args
    task = _repeat_record(store, old, new, args, after) if old else _new_record(store, new, args, after, lineage)
    # The plan has a digest only for a next run, whose arguments may be older than the handler's current types.
    task.types_digest = plan.types_digest or task.types_digest
    # A manual retry keeps the options that the submission has chosen, which `own_options` and `options` reveal. A
    # repeated call may have chosen none, but must still overwrite the choices that its record has copied from `old`.
    if old or new.own_options or new.options is not None:
        note_own_options(store, task, new)
    _link_to_unique_key(store, task)
    if plan.on_created is not None:
        plan.on_created(new, task)
    return task


def _link_to_unique_key(store: Store, task: Task) -> None:
    """Record how a new task relates to the unfinished tasks that have its unique key, if there are any.

    This does not add the dependency on the previous task, which is already in the plan (see `_plan_by_unique_key`).
    """
    if (key := unique_key_of(task)) is None:
        return
    if (latest := _holder_of(store, key)) is None:
        return
    # Note in each debounced holder that it has a successor. If the holder fails, its manual retry is then rejected,
    # because it would run outdated arguments after this task. The latest holder may be an older task's manual retry.
    for holder in [store.tasks.records[latest], *[store.by_seq[seq] for seq in store.unique_keys.holders.get(key, ())]]:
        if holder.options is not None and holder.options.debounce_ms:
            store.tasks.touch(holder.id)
            runtime_of(holder).successor_seq = task.seq
    # If a manual retry waits for the key, this task joins the queue behind it. It also queues if the key has several
    # holders, because it depends only on the latest, whose failure handler can end before an earlier holder.
    if key in store.unique_keys.waiting or len(store.unique_keys.holders[key]) > 1:
        runtime_of(task).key_turn = task.seq  # This is the task's place in that queue.


def _redirect_results(plan: SubmissionPlan, task: NewTask) -> bytes:
    """Return a task's arguments with each `$result` reference to a duplicate pointing at its original instead.

    A duplicate is a dependency that repeats the key of another task, whose ID is in `plan.aliases`. All IDs have the
    same length, so they can be replaced in the encoded arguments without decoding them.
    """
    args = task.args
    for dependency in task.after:
        args = args.replace(dependency.encode(), plan.aliases.get(dependency, dependency).encode())
    return args


def start_next_runs(store: Store) -> None:
    """Create the workflows that have received unread signals. No limit applies, because each replaces another.

    A workflow that ends without reading its signals passes them to a *next run*, whose task is created here.
    """
    while store.next_runs:
        run, types_digest, dropped_by = store.next_runs.pop(0)
        plan = SubmissionPlan(new={run.id: run}, types_digest=types_digest)
        # A next run is created only if no holder of the unique key can read the signals. A holder may still be running
        # its failure handler, and the new run must wait for that.
        holder = _find_with_unique_key(store, {}, run, NO_TASK)
        if holder is not None:
            plan.new[run.id] = replace(run, run_after_failure=True)
            plan.after[run.id] = (holder,)
        apply_submission(store, plan)
        # `dropped_by` names a previous run that inherited the signals, read none of them, and ended without failing.
        # Further runs could leave them unread forever, so the new run fails at once and keeps them for a manual retry.
        if dropped_by:
            error = TaskError.detected("SignalsNotRead", coded("task.signals_not_read", run=dropped_by))
            endings.fail(store, store.tasks.records[run.id], error, "")


def _with_declaration(store: Store, task: NewTask) -> NewTask:
    """Apply the current declaration, which the submitting peer may not have known and a schedule's template omits."""
    handler = store.handlers.records.get(task.handler)
    return task if handler is None else apply_declaration(task, handler.declared)


def restore_tombstone(store: Store, found: FinishedDependency) -> None:
    """Put an ended task's state and result back into the replicated state, for as long as a task depends on it."""
    if found.id in store.history.tombstones.records:
        return
    size = len(found.result or b"")
    # This tombstone has no row in the history and no lifetime of its own, so the fields for those are empty.
    tombstone = Tombstone(
        id=found.id,
        seq=0,
        namespace="",
        key="",
        digest=b"",
        state=found.state,
        result=found.result,
        index=0,
        end_seq=0,
        until_elapsed=0,
        size=size,
        packed=b"",
        payload_bytes=size,
        producer=found.producer,
    )
    store.history.tombstones.put(tombstone)


def _new_record(store: Store, new: NewTask, args: bytes, after: tuple[TaskId, ...], lineage: Lineage | None) -> Task:
    """Return the record of a new task, with the next sequence number.

    `after` lists its dependencies, and `lineage` is set if another task has created it. The state `HELD` is a
    placeholder, which `transitions.admit` replaces.
    """
    store.now.seq += 1
    delay_ms = max(0, new.delay_ms - new.waited_ms)  # Time in an outbox counts towards the delay.
    task = Task(
        new.id,
        store.now.seq,
        new.handler,
        args,
        new.namespace,
        new.queue,
        new.priority,
        new.key,
        new.digest,
        min(store.scheduling_ms + delay_ms, MAX_MS) if delay_ms else new.not_before_ms,
        new.deadline_ms,
        new.timeout_ms,
        after,
        new.run_after_failure,
        new.retry,
        new.labels,
        new.principal,
        new.trace,
        store.now.stamp,
        HELD,
        options=new.options,
        runtime=TaskRuntime(delay=StartDelay(until_age=store.age + delay_ms)) if delay_ms else None,
        lineage=lineage,
        has_recorded_arguments=new.has_recorded_arguments,
        types_digest=_find_types_digest(store, new, lineage),
    )
    if store.is_workflow(task.handler):
        mark_workflow(store, task)
    if new.options is not None or new.deadline_in_ms:
        timers.apply_submission(store, task, new)
    if new.supersedes is not None:
        # This debounced task follows a failed one, whose retry would run outdated arguments. An empty record in the
        # history marks the failed task as superseded, because the new task may expire or be purged before it.
        archive.put(store, name_superseded(new.supersedes), task.namespace, new.supersedes, b"", is_failure=True)
    return task


def _find_types_digest(store: Store, new: NewTask, lineage: Lineage | None) -> bytes:
    """Return the digest of the handler's current types, if the task is a workflow or the child of one.

    Otherwise return b"". The digest later shows whether a deploy has changed the types since the submission.
    """
    declared = store.declaration_of(new.handler)
    if declared is None:
        return b""
    is_workflow_child = lineage is not None and lineage.parent in store.workflows.journals.records
    return declared.types_digest if declared.is_workflow or is_workflow_child else b""


def _repeat_record(store: Store, old: Task, new: NewTask, args: bytes, after: tuple[TaskId, ...]) -> Task:
    """Return the task record for a child that its workflow submits again.

    The record is a copy of the child's earlier record, `old`, with the arguments and options of the submission `new`.
    """
    journal = store.workflows.journals.records.get(old.id)
    task = replace(
        old,
        # A child workflow that has restarted keeps the arguments of that restart, which its replay needs.
        args=old.args if journal is not None and journal.restarts else args,
        after=after,
        queue=new.queue,
        retry=new.retry,
        timeout_ms=new.timeout_ms,
        options=options_for_retry(store, old, new),
        has_recorded_arguments=new.has_recorded_arguments,
        types_digest=_find_types_digest(store, new, old.lineage),
    )
    timers.set_deadline(store, task, new)
    return task


def _count_dependencies(store: Store, task: Task) -> Tombstone | None:
    """Count the dependencies for which a new or retried task must wait.

    Normally return None. If the task cannot run because a dependency has already failed or been cancelled, return that
    dependency's record. The caller must then fail the task.
    """
    failed_dependency = None
    for dependency in task.after:
        tombstone = store.history.tombstones.records.get(dependency)
        if tombstone is None or (tombstone.notify_state is NotifyState.PENDING and tombstone.notified_seq < task.seq):
            # The dependency is unfinished, or it has ended and housekeeping has yet to tell this task. Housekeeping
            # notifies the dependents in the order of their `seq`, and `notified_seq` is the last one that it has told.
            task.pending_dependencies += 1
        elif failed_dependency is None and fails_dependent(task, tombstone):
            failed_dependency = tombstone
            task.pending_dependencies += 1  # Keep the task blocked until the caller fails it.
    return failed_dependency


def retry_task(store: Store, plan: SubmissionPlan, ended: Task) -> None:
    """Make an ended task unfinished again under its ID, and charge the retry to its namespace's rate limit.

    `plan` is the validated request. `plan.found` has the ended dependencies that have left the replicated state, and
    `plan.choice` says whether a workflow continues or starts again.
    """
    namespaces.consume_tokens(store, plan.new.values())
    for finished in plan.found.values():
        restore_tombstone(store, finished)
    task = revive_task(store, ended, plan.choice)
    runtime_of(task).was_retried = True
    task.queue = queue_for_retry(store, task)
    task.retry = policy_for_retry(store, task)
    task.timeout_ms = timeout_for_retry(store, task)
    task.options = options_for_retry(store, task)
    timers.clear_past_deadline(store, task)
    # Since the task ended, another task may have taken its unique key, or another run of its schedule may have begun.
    # A non-zero `key_turn` makes the retry wait for its turn, and is its position among the tasks that wait.
    if unique_key_of(task) in store.unique_keys.holders or store.forbids_overlap(task):
        runtime_of(task).key_turn = task.seq
    failed_dependency = _count_dependencies(store, task)
    transitions.admit(store, task, "retried")
    if failed_dependency is not None:
        _fail_immediately(store, task, failed_dependency)


def _fail_immediately(store: Store, task: Task, failed_dependency: Tombstone) -> None:
    """Fail a new task because one of its dependencies has already failed or been cancelled.

    A recovery strategy may put the task on hold instead. The count of pending dependencies is therefore decremented, so
    that the task does not wait for this dependency forever once it is made ready.
    """
    store.tasks.touch(task.id)
    task.pending_dependencies -= 1
    fail_dependent(store, task, failed_dependency)


def find_ended(store: Store, command: RetryTask) -> Task:
    """Return a copy of the ended task to retry, from its tombstone or else from the record in the command.

    If the task is unfinished, this returns the task itself.
    """
    if (task := store.find_task(command.task)) is not None:
        return task
    if not command.record:
        raise Rejection("not_found.task", task=command.task)
    # The proposer has read the record from its local history. Reject the command if that read is out of date.
    store.check_lookup(command.lookup_index)
    task = unpack_task(command.record)
    if is_purged(store, task.end_seq):
        raise Rejection("not_found.purged", task=command.task)
    if task.id != command.task or not is_plausible(store, task):
        raise Rejection("malformed.history_record", field="record", task=command.task)
    if task.key and (task.namespace, task.key) in store.tasks.keys:
        # A new task has taken the idempotency key since, and two tasks cannot have the same one.
        raise Rejection("key_reused.retry", field="key", key=task.key)
    return task


def is_plausible(store: Store, task: Task) -> bool:
    """Return whether the record of an ended task in a command could have come from this cluster.

    Its sequence number and fencing token must have been issued already, and no unfinished task may have that sequence
    number. This keeps a corrupt record, or one from another cluster, from breaking the indexes. A number of timeline
    events that reaches `MAX_EVENT_COUNT` also marks the record as corrupt.
    """
    # Every claim gets a greater fencing token, so the token is at least the number of attempts.
    has_issued_numbers = 0 < task.seq <= store.now.seq and task.attempt <= task.fence <= store.now.fence
    is_seq_in_use = store.tasks.records.seqs.get(task.seq) is not None
    return has_issued_numbers and not is_seq_in_use and task.event_count < MAX_EVENT_COUNT


def revive_task(store: Store, task: Task, choice: RetryFrom | None = None) -> Task:
    """Return the record with which an ended task runs again, and delete the stored records of its outcome.

    If the task is a workflow, the operator's `choice` says whether it continues or starts again.

    The new record is in no table. The caller must add it to the unfinished tasks.
    """
    if task.id in store.history.tombstones.records:
        retract_notifications(store, store.history.tombstones.drop(task.id))
    archive.revive(store, task)
    rewind.reopen(store, task, choice)
    # Delete the old outcome from the task history, so that a peer that misses the retry cannot report it.
    delete_rows(store, footprint_of(task))
    store.stale_priorities[task.id] = None  # The dependents from which it has inherited a priority may have ended.
    return copy_for_retry(task)


def is_replaceable(task: Task | NewTask) -> bool:
    """Return whether a task is debounced, and a later submission may still replace its contents.

    It may until the task starts its first attempt, is held, or fails without an attempt and moves on to its failure
    handler. For a `NewTask`, the result only says whether it is debounced.
    """
    if task.options is None or not task.options.debounce_ms:
        return False
    if isinstance(task, NewTask):
        return True
    return not (task.started_attempts or task.state is HELD or task.is_in_failure_handler)


def replace_submission(store: Store, task: Task, new: NewTask) -> None:
    """Give a waiting task the contents of a later submission. It keeps its ID, idempotency key, parent and timeline."""
    with transitions.debounce(store, task, new):
        task.args = new.args
        task.options = new.options
        task.labels = new.labels
        task.retry = new.retry
        task.queue = new.queue
        task.priority = new.priority
        task.principal = new.principal
        task.trace = new.trace
        task.timeout_ms = new.timeout_ms
        # A workflow that has never started can still hold a throttle, from a claim that was withdrawn.
        runtime_of(task).held_throttle = None
        note_own_options(store, task, new)
    # The priority may have changed, so what the task and its dependencies inherit is computed again.
    store.stale_priorities.update(dict.fromkeys((*task.after, task.id)))
