"""Taking in new tasks: of a submission, of what an attempt staged, and of another round of one that failed.

Law: everything is examined before anything is changed, so a refusal changes nothing and a request is taken whole.
"""

import msgspec

from quorate.consensus.fsm.records.core import NotifyState, Tombstone, unpack_task
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.resources.configs import validate_task_configs as refusal_of_configurations
from quorate.consensus.fsm.resources.priority import propagate_urgency
from quorate.consensus.fsm.store.msgpack_depth import is_shallow
from quorate.consensus.fsm.store.purged import is_purged, is_retained, mark_purged
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.checkpoint_retention import cancel_retention
from quorate.consensus.fsm.tasks.deadlines import start_total_timeout
from quorate.consensus.fsm.tasks.dependencies import fail_dependant, fails_dependant, retract_notifications
from quorate.consensus.fsm.tasks.failures import reset_for_retry
from quorate.consensus.fsm.tasks.group_members import activate_member, join, revive_member, validate_member_retry
from quorate.consensus.fsm.tasks.group_members import validate_members as refusal_of_groups
from quorate.consensus.fsm.tasks.transitions import enqueue, submit_held
from quorate.consensus.protocol.commands import Applied, Done, FinishedDependency, Refused, RetryTask, Submit
from quorate.consensus.protocol.levels import Since
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, State, Task, TaskId, total_args_bytes
from quorate.scheduling.policy.graph import find_cycle

NOTIFIED = NotifyState.COMPLETE
FAILED = State.FAILED
CANCELLED = State.CANCELLED
NO_GROUP = TaskId("")

MAX_EVENT_COUNT = 1 << 32
"""More than any task ever has; a record that claims more is not ours."""
STALE_LOOKUP = Refused("stale_lookup", "history has moved on since it was looked up; look again")


class SubmissionPlan(msgspec.Struct):
    """A request that was examined and can be carried out whole."""

    ids: list[str] = []
    """Of the tasks in order; a repetition has the id of the first."""
    new: dict[TaskId, NewTask] = {}
    with_options: list[NewTask] = []
    """Those of them that have some."""
    after: dict[TaskId, tuple[TaskId, ...]] = {}
    """What each new task waits for; ids of repetitions replaced by those of the first."""
    aliases: dict[TaskId, TaskId] = {}
    found: dict[TaskId, FinishedDependency] = {}
    """Ended dependencies that only history knows."""


def submit(store: Store, command: Submit) -> Applied:
    plan = plan_submission(store, command.tasks, command.lookup_index, command.found)
    if isinstance(plan, Refused):
        return plan
    apply_submission(store, plan)
    return Done(plan.ids)


def plan_submission(
    store: Store,
    tasks: tuple[NewTask, ...],
    looked_at: int,
    found: tuple[FinishedDependency, ...],
    opening: TaskId = NO_GROUP,
) -> SubmissionPlan | Refused:
    """Whether these can be taken in, all of them; changes nothing. `opening`: the group submitted with them."""
    plan = SubmissionPlan()
    stale = looked_at < store.now.lookup_floor
    return (
        _deduplicate(store, plan, tasks, stale)
        or _resolve_dependencies(store, plan, {one.id: one for one in found}, stale)
        or _check_limits(store, plan)
        or (plan.with_options and refusal_of_groups(store, plan.with_options, opening))
        or (plan.with_options and refusal_of_configurations(store, plan.with_options))
        or plan
    )


def _deduplicate(store: Store, plan: SubmissionPlan, tasks: tuple[NewTask, ...], stale: bool) -> Refused | None:
    """Which are new, which repeat a task under its key."""
    keys: dict[tuple[str, str], NewTask] = {}
    for task in tasks:
        first = _first_with_key(store, keys, task) if task.key else None
        if first is not None:
            if first.digest != task.digest:
                return Refused(
                    "key_reused", f"key {quoted(task.key)} belongs to task {first.id} with other contents", "key"
                )
            plan.aliases[task.id] = first.id
            plan.ids.append(first.id)
            continue
        if task.id in plan.new or task.id in store.tasks.records or task.id in store.tombstones.records:
            return Refused("duplicate_id", f"there is a task {task.id} already", "id")
        if task.key:
            if stale:
                return STALE_LOOKUP
            keys[task.namespace, task.key] = task
        plan.new[task.id] = task
        if task.options is not None:
            plan.with_options.append(task)
        plan.ids.append(task.id)
    return None


def _first_with_key(
    store: Store, here: dict[tuple[str, str], NewTask], task: NewTask
) -> Task | Tombstone | NewTask | None:
    key = (task.namespace, task.key)
    known = store.keys.get(key)
    if known is None:
        return here.get(key)
    return store.tasks.records.get(known) or store.tombstones.records[known]


def _resolve_dependencies(
    store: Store, plan: SubmissionPlan, found: dict[TaskId, FinishedDependency], stale: bool
) -> Refused | None:
    """What each waits for. A request in which every dependency stands earlier cannot have a cycle; others are
    searched."""
    earlier: set[TaskId] = set()
    forward = False
    for task in plan.new.values():
        if task.after:
            after = tuple(dict.fromkeys([plan.aliases.get(name, name) for name in task.after]))
            for dependency in after:
                if dependency in plan.new:
                    forward = forward or dependency not in earlier
                elif (refusal := _resolve_dependency(store, plan, found, dependency, stale)) is not None:
                    return refusal
            plan.after[task.id] = after
        earlier.add(task.id)
    cycle = find_cycle(plan.after) if forward else []
    return Refused("cycle", "these wait for each other: " + " -> ".join(cycle[:8]), "after") if cycle else None


def _resolve_dependency(
    store: Store,
    plan: SubmissionPlan,
    found: dict[TaskId, FinishedDependency],
    dependency: TaskId,
    stale: bool,
) -> Refused | None:
    if dependency in store.tasks.records or dependency in store.tombstones.records:
        return None
    if stale:
        return STALE_LOOKUP
    known = found.get(dependency)
    if known is None or known.state not in TERMINAL_STATES:
        return Refused("unknown_dependency", f"there is no task {dependency}", "after")
    plan.found[dependency] = known
    return None


def _check_limits(store: Store, plan: SubmissionPlan) -> Refused | None:
    bounds = store.bounds
    if len(store.tasks.records) + len(plan.new) > bounds.live_tasks and plan.new:
        return Refused(
            "too_many_tasks", f"{len(plan.new)} more would be over the limit of {bounds.live_tasks} live tasks"
        )
    size = sum([len(task.args) if task.options is None else total_args_bytes(task) for task in plan.new.values()])
    size += sum([len(known.result or b"") for known in plan.found.values()])
    if size and store.live_bytes + size > bounds.live_bytes:
        return Refused(
            "too_many_bytes", f"{size} more would be over the limit of {bounds.live_bytes} bytes in live tasks"
        )
    refused = store.throttle_index.check_capacity(plan.with_options) if plan.with_options else None
    if refused is None and store.namespaces.records:
        refused = namespaces.check_quotas(store, plan.new.values())
    return refused


def apply_submission(store: Store, plan: SubmissionPlan) -> None:
    """Take in what was examined."""
    if store.namespaces.records:
        namespaces.consume_tokens(store, plan.new.values())
    for found in plan.found.values():
        restore_tombstone(store, found)
    doomed: list[tuple[Task, Tombstone]] = []
    waiting: list[Task] = []
    first = store.now.seq + 1
    for new in plan.new.values():
        after = plan.after.get(new.id, ())
        args = new.args
        for name in new.after if plan.aliases else ():
            # `$result` names the id minted for the repetition; the result is that of the first. Ids are equally long.
            args = args.replace(name.encode(), plan.aliases.get(name, name).encode())
        store.now.seq += 1
        task = _new_record(store, new, args, after)
        if task.options is not None and task.options.group:
            join(store, task)
        culprit = _begin(store, task, new.held, "submitted")
        if culprit is not None:
            doomed.append((task, culprit))
        elif after:
            waiting.append(task)
    if waiting:
        propagate_urgency(store, waiting, first)
    # Not before all are in: the end of one may take the stub along that another still has to look at.
    for task, culprit in doomed:
        _fail_at_once(store, task, culprit)


def restore_tombstone(store: Store, found: FinishedDependency) -> None:
    """A stub for a dependency that only history knows, as long as somebody depends on it."""
    if found.id in store.tombstones.records:
        return
    size = len(found.result or b"")
    stub = Tombstone(found.id, 0, "", "", b"", found.state, found.result, 0, 0, 0, size, b"")
    store.tombstones.put(found.id, stub)
    store.attach_tombstone(stub)


def _new_record(store: Store, new: NewTask, args: bytes, after: tuple[TaskId, ...]) -> Task:
    return Task(
        new.id,
        store.now.seq,
        new.handler,
        args,
        new.namespace,
        new.queue,
        new.priority,
        new.key,
        new.digest,
        new.not_before_ms,
        new.deadline_ms,
        new.timeout_ms,
        after,
        new.run_after_failure,
        new.retry,
        new.labels,
        new.principal,
        new.trace,
        store.now.stamp,
        State.HELD,
        options=new.options,
    )


def _begin(store: Store, task: Task, held: bool, kind: str) -> Tombstone | None:
    """The first state of a round. Returned: the dependency whose end makes it fail, which the caller then does."""
    culprit = None
    for dependency in task.after:
        stub = store.tombstones.records.get(dependency)
        if stub is None or (stub.notify_state is not NOTIFIED and stub.notified_seq < task.seq):
            task.pending_dependencies += 1  # word of its end is still to come
        elif culprit is None and fails_dependant(task, stub):
            culprit = stub
            task.pending_dependencies += 1  # it waits for what can no longer come, for the moment it takes to say so
    if task.options is not None:
        start_total_timeout(store, task)
    store.tasks.put(task.id, task)
    store.attach(task)
    if held:
        submit_held(store, task)
    else:
        enqueue(store, task, kind)
    if task.options is not None and task.options.group:
        activate_member(store, task)
    return culprit


def _fail_at_once(store: Store, task: Task, culprit: Tombstone) -> None:
    """A strategy may have it held instead; then it no longer waits for the culprit."""
    store.tasks.touch(task.id)
    if store.level >= Since.DOOMED_WAIT_NO_LONGER:
        task.pending_dependencies -= 1
    fail_dependant(store, task, culprit)


def retry(store: Store, command: RetryTask) -> Applied:
    """A fresh round for a failed task: same id, same place in lists, counting attempts on."""
    return _retry(store, command, (FAILED,))


def retry_in_group(store: Store, command: RetryTask) -> Applied:
    """The same for a member of a group that is tried again as a whole, which may have been cancelled with it."""
    return _retry(store, command, (FAILED, CANCELLED))


def _retry(store: Store, command: RetryTask, allowed: tuple[State, ...]) -> Applied:
    if command.task in store.tasks.records:
        return Refused("not_ended", f"task {command.task} has not ended")
    stub = store.tombstones.records.get(command.task)
    task = (stub.record if stub is not None else None) or _from_history(store, command)
    if isinstance(task, Refused):
        return task
    if task.state not in allowed:
        return Refused("not_failed", f"task {task.id} is not failed but {task.state}; only a failed one is tried again")
    return validate_member_retry(store, task) or _readmit(store, command, task, stub)


def _from_history(store: Store, command: RetryTask) -> Task | Refused:
    """The record that the submitter found. It was ours once, but comes from outside: what cannot be ours is refused."""
    if not command.record:
        return Refused("not_found", f"there is no task {command.task}")
    if command.lookup_index < store.now.lookup_floor:
        return STALE_LOOKUP
    task = unpack_untrusted(command.record)
    if task is not None and is_purged(store, task.end_seq):
        return Refused("not_found", f"task {command.task} was forgotten")
    if task is None or task.id != command.task or not is_plausible(store, task):
        return Refused("malformed", f"the record is not that of task {command.task} here", "record")
    if task.key and (task.namespace, task.key) in store.keys:
        return Refused("key_reused", f"key {quoted(task.key)} belongs to another task by now", "key")
    return task


def unpack_untrusted(record: bytes) -> Task | None:
    """A record that came with a command; None: it is none."""
    if not is_shallow(record):
        return None
    try:
        return unpack_task(record)
    except (msgspec.MsgspecError, ValueError):
        return None


def is_plausible(store: Store, task: Task) -> bool:
    """Whether an ended task that somebody claims to have found can have lived here."""
    now = store.now
    is_past = 0 < task.seq <= now.seq and task.attempt <= task.fence <= now.fence and task.event_count < MAX_EVENT_COUNT
    return is_past and task.seq not in store.by_seq


def _readmit(store: Store, command: RetryTask, task: Task, stub: Tombstone | None) -> Applied:
    plan = SubmissionPlan(
        new={task.id: NewTask(task.id, task.handler, task.args, task.namespace)}, after={task.id: task.after}
    )
    found = {one.id: one for one in command.found}
    for dependency in task.after:
        refusal = _resolve_dependency(store, plan, found, dependency, command.lookup_index < store.now.lookup_floor)
        if refusal is not None:
            return refusal
    refusal = _check_limits(store, plan)
    if refusal is not None:
        return refusal
    namespaces.consume_tokens(store, plan.new.values())
    for one in plan.found.values():
        restore_tombstone(store, one)
    revive_task(store, task, stub)
    culprit = _begin(store, task, False, "again")
    if culprit is not None:
        _fail_at_once(store, task, culprit)
    return Done([task.id])


def revive_task(store: Store, task: Task, stub: Tombstone | None) -> None:
    """An ended task is about to live again, as if it had not been tried yet; `stub`: its own, if it still has one."""
    if stub is not None:
        retract_notifications(store, stub)
        store.tombstones.drop(stub.id)
        store.detach_tombstone(stub)
    cancel_retention(store, task.id)
    if task.options is not None and task.options.group:
        revive_member(store, task)
    if is_retained(store, task.end_seq):
        mark_purged(store, task.end_seq)  # a history that never hears of a later end must not tell this one
    task.failures = task.peer_failures = task.pending_dependencies = 0
    reset_for_retry(task)
    task.peer, task.incarnation, task.result, task.error = "", 0, None, None
    task.ended_stamp = task.end_seq = task.due_ms = 0
    task.due_by_elapsed = False
