"""Look up the idempotency keys and finished dependencies of a submission in the task history.

Invariant: the state machine never reads the history database. The peer that receives a submission does the lookup
instead. It adds the results to the proposed command, together with the log index at which they were valid.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import accumulate, pairwise
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.records.keys import KeyUse, name_superseded
from quorate.consensus.fsm.workflows.updates import is_repeated
from quorate.consensus.protocol.commands import FinishedDependency, Refused, Rejection, RetryTask
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.archives import read_archive
from quorate.consensus.replica.keys import find_key_use, find_key_uses, find_update
from quorate.consensus.replica.replica import Replica
from quorate.conversion.blobs import find_blobs
from quorate.conversion.plain import TAG
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.failures import retry_point_of
from quorate.scheduling.model.retries import RetryEffect, RetryFrom, RetryPoint, assess_retry
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import NewTask, State, Task, TaskId, unique_key_of

MAX_FOUND_BYTES = 512 * 1024
"""Above this total size, the results of finished dependencies are passed in blobs instead of in the command."""
REFERENCE_BYTES = 200
RESULTS_PER_BLOB = 100
NOTHING_STAGED: Mapping[TaskId, str] = MappingProxyType({})

HISTORY_INCOMPLETE = Refused(
    "history_incomplete", "this peer is still checking or fetching the task history; retry shortly or use another peer"
)
READ_FAILED = Refused(
    "no_quorum", "cannot verify the referenced task or key: no quorum before the timeout; retry the request"
)


class SubmissionLookup(NamedTuple):
    """The result of checking a submission against the history."""

    new_tasks: tuple[NewTask, ...]
    """The tasks whose idempotency key belongs neither to a finished task nor to a deduplicated submission."""
    duplicates: dict[TaskId, TaskId]
    """The ID of the original task for each duplicate."""
    found: tuple[FinishedDependency, ...]
    missing: str
    """The first dependency that this replica cannot find, or ""."""
    related: tuple[Task, ...] = ()
    """The other tasks that the caller has asked for, as far as they exist."""


LookupReply = Callable[[SubmissionLookup | Refused], None]


def needs_lookup(task: NewTask) -> bool:
    """Return whether a submission depends on the history."""
    return bool(task.key or task.after or _is_debounced(task))


def _is_debounced(task: Task | NewTask) -> bool:
    return task.options is not None and task.options.debounce_ms > 0


def look_up_current(
    replica: Replica,
    tasks: Sequence[NewTask],
    deadline: float,
    then: LookupReply,
    staged: Mapping[TaskId, str] = NOTHING_STAGED,
    related: Sequence[TaskId] = (),
) -> None:
    """Pass the lookup of `tasks` to `then`, or `HISTORY_INCOMPLETE` or `READ_FAILED` if it must be repeated later.

    A rejection, a duplicate or a missing dependency may be based on outdated data, such as the idempotency key of a
    purged task. The replica then catches up with a linearizable read and repeats the lookup.
    """

    def look_up() -> SubmissionLookup | Refused:
        if not replica.history_complete and (related or any(map(needs_lookup, tasks))):
            return HISTORY_INCOMPLETE
        if any(replica.machine.is_being_created(dependency) for task in tasks for dependency in task.after):
            return HISTORY_INCOMPLETE
        lookup = look_up_submission(replica, tasks, staged)
        if related and not isinstance(lookup, Refused):
            return lookup._replace(related=tuple(filter(None, map(replica.find, related))))
        return lookup

    def search(on_found: LookupReply) -> None:
        replica.lookups.search(look_up, deadline, on_found, partial(then, HISTORY_INCOMPLETE))

    def confirm(lookup: SubmissionLookup | Refused) -> None:
        if lookup is not HISTORY_INCOMPLETE and (isinstance(lookup, Refused) or lookup.missing or lookup.duplicates):
            replica.read(deadline, lambda index: then(READ_FAILED) if index is None else search(then))
        else:
            then(lookup)

    search(confirm)


def look_up_submission(
    replica: Replica, tasks: Sequence[NewTask], staged: Mapping[TaskId, str] = NOTHING_STAGED
) -> SubmissionLookup | Refused:
    """Look up the idempotency keys and dependencies of tasks. Reject a key that was used for a different request.

    Every submission with dependencies passes through this function, so it also enforces `NewTask.dependency_scope`.
    `staged` has the namespace of each task that the submitting attempt has staged in earlier batches.
    """
    shard_map = replica.settings.shard_map
    if shard_map is not None and (rejection := check_dependency_shards(shard_map, replica.settings.shard, tasks)):
        return rejection
    duplicates: dict[TaskId, TaskId] = {}
    finished = _find_by_keys(replica, tasks)
    recorded = find_key_uses(replica, tasks)
    for task in tasks:
        try:
            first = finished.get(task.id) or recorded.get(task.id) or _find_sent_update(replica, task)
        except Rejection as reuse:
            return reuse.outcome
        if first is None:
            continue
        if first.digest != task.digest:
            detail = f"idempotency key {task.key!r} was already used for a different request (task {first.id})"
            return Refused("key_reused", detail, "key")
        duplicates[task.id] = first.id
    tasks = new_tasks = tuple([_note_superseded(replica, task) if _is_debounced(task) else task for task in tasks])
    if duplicates:
        new_tasks = tuple(redirect_dependencies(task, duplicates) for task in tasks if task.id not in duplicates)
    if (rejection := check_dependency_scopes(replica, new_tasks, staged=staged)) is not None:
        return rejection
    submitted = {task.id for task in new_tasks}
    others = [each for task in new_tasks for each in task.after if each not in submitted and each not in staged]
    found, missing = look_up_ended(replica, others)
    return SubmissionLookup(new_tasks, duplicates, found, missing)


def _note_superseded(replica: Replica, task: NewTask) -> NewTask:
    """Name the failed task that a debounced one supersedes, so that the cluster rejects its retry."""
    key = unique_key_of(task)
    last = None if key is None else replica.ports.history.find_unique_key(key)
    is_superseded = last is not None and last.state is State.FAILED and _is_debounced(last)
    return msgspec.structs.replace(task, supersedes=last.id if last and is_superseded else None)


def check_dependency_scopes(
    replica: Replica,
    tasks: Sequence[NewTask],
    *,
    allow_unknown: bool = False,
    staged: Mapping[TaskId, str] = NOTHING_STAGED,
) -> Refused | None:
    """Reject tasks that depend on a task outside the namespaces that their submitter may read.

    An unknown dependency is rejected too, because it could exist in any namespace by the time the command is applied.
    """
    namespaces = {task.id: task.namespace for task in tasks}
    for task in tasks:
        for dependency in () if task.dependency_scope is None else task.after:
            if dependency in staged:
                namespaces[dependency] = staged[dependency]
            elif dependency not in namespaces:
                found = replica.find(dependency)
                if found is None and allow_unknown:
                    continue
                if found is None:
                    return reject_unknown_dependency(dependency)
                namespaces[dependency] = found.namespace
            if namespaces[dependency] not in (task.dependency_scope or ()):
                detail = f"permission denied: principal {task.principal!r} may not read the dependency {dependency}"
                return Refused("forbidden", detail, "after")
    return None


def reject_unknown_dependency(dependency: str) -> Refused:
    detail = f"dependency {dependency} does not exist or is no longer in the history"
    return Refused("unknown_dependency", detail, "after")


def check_dependency_shards(shard_map: ShardMap, shard: str, tasks: Sequence[NewTask]) -> Refused | None:
    """Reject tasks for `shard` that depend on a task in another shard."""
    for task in tasks:
        for dependency in task.after:
            if (owner := shard_map.shard_of_id(dependency)) not in (None, shard):
                detail = f"a task in shard {shard!r} cannot depend on {dependency}, which is in shard {owner!r}"
                return Refused("cross_shard", f"{detail}; wait for it and pass its result as an argument", "after")
    return None


def look_up_ended(replica: Replica, dependencies: Sequence[TaskId]) -> tuple[tuple[FinishedDependency, ...], str]:
    """Look up dependencies. Return those that have finished, and the ID of the first one not found ("" if none)."""
    found: dict[TaskId, FinishedDependency] = {}
    movable: dict[str, list[TaskId]] = {}
    missing = ""
    for dependency in dependencies:
        if dependency in found or dependency in replica.machine.tasks:
            continue
        ended = replica.find(dependency)
        if ended is None:
            missing = missing or dependency
        else:
            found[dependency] = FinishedDependency(dependency, ended.state, ended.result, ended.producer)
            if ended.result and len(ended.result) > REFERENCE_BYTES and not find_blobs(ended.result):
                movable.setdefault(ended.namespace, []).append(dependency)
    if movable and sum([len(each.result or b"") for each in found.values()]) > MAX_FOUND_BYTES:
        for namespace, tasks in movable.items():
            for start in range(0, len(tasks), RESULTS_PER_BLOB):
                _move_to_blob(replica, namespace, found, tasks[start : start + RESULTS_PER_BLOB])
    return tuple(found.values()), missing


def _move_to_blob(
    replica: Replica, namespace: str, found: dict[TaskId, FinishedDependency], tasks: list[TaskId]
) -> None:
    """Replace results with references to the spans of one document, so that they fit in a command."""
    results = [found[task].result or b"" for task in tasks]
    blob = replica.blobs.write(namespace, b"".join(results))
    for task, span in zip(tasks, pairwise(accumulate(map(len, results), initial=0)), strict=True):
        reference = msgspec.json.encode({TAG: "document", "id": blob, "span": span})
        found[task] = msgspec.structs.replace(found[task], result=reference)


def look_up_retry(replica: Replica, task: Task, choice: RetryFrom | None, ended_by: int | None = None) -> RetryTask:
    """Return the command that retries a task, with all that the state machine needs from the history."""
    machine = replica.machine
    found, _missing = look_up_ended(replica, task.after)  # `apply` reports missing tasks.
    return RetryTask(
        task.id,
        b"" if task.id in machine.tasks else pack(task),  # A tombstone can expire before the command is applied.
        machine.index,
        found,
        choice,
        ended_by,
        _find_child_risks(replica, task),
        _find_newest_seq(replica, task),
    )


def preview_retry(
    replica: Replica, task: Task, choice: RetryFrom | None, ended_by: int | None = None
) -> Refused | None:
    """Return the rejection of a retry that is proposed now, if any."""
    command = look_up_retry(replica, task, choice, ended_by)
    if task.after and (archive := read_archive(replica, task)) is not None:  # A retry would restore it first.
        command = msgspec.structs.replace(command, found=(*archive.dependencies, *command.found))
    try:
        replica.machine.plan_retry(command)
    except Rejection as rejection:
        if rejection.outcome.reason != "needs_choice":
            return rejection.outcome
        effect = find_retry_effect(replica, task, choice)
        other = f"; a retry from the start would {effect.from_start}" if effect.from_start else ""
        return Refused("needs_choice", f"{rejection.outcome.detail}, which would {effect.description}{other}")
    return None


def find_retry_effect(replica: Replica, task: Task, choice: RetryFrom | None) -> RetryEffect:
    """Return what the retry of an ended task would do, also in its child workflows."""
    if task.runtime is None or not task.runtime.has_journal:
        return RetryEffect("run again")
    point = retry_point_of(task).including(_find_child_risks(replica, task))
    return assess_retry(point, replica.machine.find_obstacle(task), choice)


def _find_child_risks(replica: Replica, task: Task) -> RetryPoint:
    risks = RetryPoint()
    for call, handler in ((task.runtime or EMPTY_RUNTIME).retry_outlook.repeated_workflows or {}).items():
        child = replica.find(call)
        obstacle = "journal_lost" if child is None else replica.machine.find_obstacle(child)
        if child is None or obstacle == "journal_lost":
            risks = risks.including(RetryPoint(expired=(handler,)))
        elif obstacle:
            risks = risks.including(RetryPoint(repeats=(handler,)))
        else:
            inner = retry_point_of(child).including(_find_child_risks(replica, child))
            if child.namespace != task.namespace and not inner.is_safe:
                inner = RetryPoint(repeats=(handler,))  # The caller may have no access to the calls of that workflow.
            risks = risks.including(inner)
    return risks


def _find_newest_seq(replica: Replica, task: Task) -> int:
    """Return a lower bound for the `seq` of the newest task that has had the unique key of a debounced task."""
    key = unique_key_of(task) if _is_debounced(task) else None
    if key is not None and replica.find_record(name_superseded(task.id)) is not None:
        return task.seq + 1
    last = None if key is None else replica.ports.history.find_unique_key(key)
    if last is None:
        return 0
    return max(last.seq, 0 if last.runtime is None else last.runtime.successor_seq)


def find_finished(replica: Replica, task: TaskId, new: NewTask | None) -> Task | None:
    """Return the finished task with this ID or, failing that, with the idempotency key of `new`."""
    if task in replica.machine.tasks:
        return None
    return replica.find(task) or (None if new is None else _find_by_key(replica, new))


def find_addressed(replica: Replica, address: Address) -> Task | None:
    """Return the unfinished task with an address or, if the history is complete, the one that has finished last."""
    machine = replica.machine
    history = replica.ports.history
    if address.handler:
        unique_key = (address.namespace, address.handler, address.key)
        found = machine.by_unique_key(unique_key) or history.find_unique_key(unique_key)
    else:
        found = machine.by_key(address.namespace, address.key) or history.find_key(address.namespace, address.key)
    # `find` hides a row that has expired.
    task = None if found is None else replica.find(found.id if isinstance(found, Task) else found)
    if task is not None or address.handler:
        return task
    duplicate = find_key_use(replica, address.namespace, address.key)
    return None if duplicate is None else replica.find(duplicate.id)


def _find_by_keys(replica: Replica, tasks: Sequence[NewTask]) -> dict[TaskId, Task | None]:
    """Call `_find_by_key` for the tasks whose key may be in use. One query per namespace rules out the others."""
    by_namespace: dict[str, list[NewTask]] = {}
    for task in tasks:
        if task.key:
            by_namespace.setdefault(task.namespace, []).append(task)
    found: dict[TaskId, Task | None] = {}
    for namespace, keyed in by_namespace.items():
        used = replica.ports.history.used_keys(namespace, [task.key for task in keyed])
        for task in keyed:
            if task.key in used or replica.machine.by_key(namespace, task.key):
                found[task.id] = _find_by_key(replica, task)
    return found


def _find_by_key(replica: Replica, task: NewTask) -> Task | None:
    """Return the finished task that already used a new task's idempotency key, if there is one.

    Unfinished tasks are not searched, because the state machine checks those itself. Recently finished tasks are
    searched, because the state machine may have dropped them by the time it applies the submission.
    """
    if not task.key:
        return None
    known = replica.machine.by_key(task.namespace, task.key)
    if known is None:
        found = replica.ports.history.find_key(task.namespace, task.key)
        return None if found is None else replica.find(found.id)
    return None if known in replica.machine.tasks else replica.find(known)


def _find_sent_update(replica: Replica, task: NewTask) -> KeyUse | None:
    """Return the receiver of an update with start, if it has already received that update without start."""
    signal = task.signal
    if signal is None or not signal.is_update or (receiver := replica.machine.workflows.find_receiver(task)) is None:
        return None
    known = find_update(replica, receiver, task.key)
    return KeyUse(receiver, task.digest) if is_repeated(known, signal.name, signal.value) else None


def redirect_dependencies(task: NewTask, duplicates: dict[TaskId, TaskId]) -> NewTask:
    """Replace references to duplicate tasks with the original IDs, in `after` and in `$result` references.

    Byte replacement is safe because task IDs have a fixed length and are random enough not to occur by accident.
    """
    args = task.args
    named = [dependency for dependency in task.after if dependency in duplicates]
    if not named:
        return task
    for dependency in named:
        args = args.replace(dependency.encode(), duplicates[dependency].encode())
    return msgspec.structs.replace(task, args=args, after=tuple(duplicates.get(d, d) for d in task.after))
