"""Integer sort keys for ready tasks and timers.

A key packs several values into one integer, and the lowest key goes first. From the most significant to the least, the
key of a ready task has its negated priority, its start rank (only in a `start_key`), the time at which it became ready,
and its sequence number (`seq`).

The *start rank* is the fencing token with which a workflow has started, and its children share it. A task is *promoted*
to the highest priority when others have overtaken it for too long, so that it does not starve.

Invariant: a task's key does not change while the task is in the ready queue. Code that changes an input of the key must
remove the task first. Keys are computed and never stored.
"""

from collections.abc import Iterable

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.task import Task
from quorate.scheduling.policy.priority import PROMOTED

SEQ_BITS = 48
SEQ_MASK = (1 << SEQ_BITS) - 1
RANK_UNIT = 1 << 100
"""The distance between the keys of adjacent start ranks. It is more than twice the range of the rest of a key."""
RANK_LIMIT = 1 << 64
"""A number above every start rank."""
PRIORITY_UNIT = 4 * RANK_LIMIT * RANK_UNIT
"""The distance between the keys of adjacent priorities. It is more than twice the range of the rest of a key."""
MAX_PROMOTED = 8
"""Maximum number of promoted tasks per scheduling class or throttle, so that blocked ones do not use every turn."""


SortedInts = SortedIndex[int]


def with_seq(value: int, seq: int) -> int:
    """Pack `value` and `seq` into one integer that sorts like the pair, but is smaller and faster to compare."""
    return value << SEQ_BITS | seq


def seq_in(number: int) -> int:
    """Return the `seq` of the task to which a sort key or a timer belongs."""
    return number & SEQ_MASK


def order_key(task: Task) -> int:
    """Return a task's sort key in its queue: its priority, then the time at which it became ready, then its `seq`."""
    runtime = task.runtime
    # `is_plain` means that both `sort_priority` and `priority_offset_of` are certain to return 0.
    is_plain = task.options is None and not task.priority
    if is_plain and runtime is not None:
        is_plain = not (runtime.position.boost_ms or runtime.position.is_promoted or runtime.inherited.priority)
    if is_plain:
        return task.ready_elapsed << SEQ_BITS | task.seq  # This equals the result below, and needs no calls.
    return with_seq(task.ready_elapsed - priority_offset_of(task), task.seq) - sort_priority(task) * PRIORITY_UNIT


def is_workflow_work(task: Task) -> bool:
    """Return whether a task is a workflow or the child of one, and no priority plugin decides its position."""
    runtime = task.runtime
    # A workflow has a `workflow_role`. A plain child has none, but has the `start_rank` of its workflow.
    if runtime is None or not (runtime.position.start_rank or runtime.workflow_role):
        return False
    return task.options is None or task.options.priority_offset_ms is None


def start_key(task: Task) -> int:
    """Return the key by which the ready queue sorts a task.

    `order_key` packs all parts of the key except the start rank, which only workflows and their children add.
    Within one priority, those with a near deadline go first, then the others in the order in which the workflows have
    started, then the unstarted workflows.
    """
    key = order_key(task)
    return key - rank_offset_of(task) if is_workflow_work(task) else key


def rank_offset_of(task: Task) -> int:
    """Return how far the `start_key` of a workflow or a child is below its `order_key`.

    The earlier the rank, the larger the offset, and the sooner the task starts. A workflow that has not started has no
    rank and gets an offset of 0, so it goes last within its priority.
    """
    if task.deadline_ms and priority_offset_of(task) > 0:
        # A task with a deadline and any boost counts as near that deadline, and goes before every rank.
        rank = 0
    else:
        rank = task.start_rank or RANK_LIMIT
    return (RANK_LIMIT - rank) * RANK_UNIT


def effective_priority(task: Task) -> int:
    """Return the higher of the task's own priority and the priority inherited from its dependents."""
    inherited = task.runtime.inherited.priority if task.runtime is not None else None
    return task.priority if inherited is None else max(task.priority, inherited)


def sort_priority(task: Task) -> int:
    """Return the priority by which a task is sorted: `PROMOTED`, or else the higher of its own and its inherited one.

    If a priority plugin has given the task an offset, 0 replaces both of these priorities. The offset orders the task
    instead, by shifting the time at which it became ready.
    """
    if task.runtime is not None and task.runtime.position.is_promoted:
        return PROMOTED
    if task.options is not None and task.options.priority_offset_ms is not None:
        return 0
    return effective_priority(task)


def priority_offset_of(task: Task) -> int:
    """Return the milliseconds to subtract from the time at which a task became ready when its queue is sorted.

    A priority plugin can set this offset. Otherwise it follows from the task's deadline, dependent tasks and failed
    attempts.
    """
    options = task.options
    runtime = task.runtime
    if options is not None and options.priority_offset_ms is not None:
        return options.priority_offset_ms
    return 0 if runtime is None else runtime.position.boost_ms


def priority_in(key: int) -> int:
    """Return the `sort_priority` of the task that has this `order_key` or `start_key`.

    A key is minus the priority times `PRIORITY_UNIT`, plus less than half a unit, so this rounds to the nearest unit.
    """
    return -((key + PRIORITY_UNIT // 2) // PRIORITY_UNIT)


def oldest_below(priority: int, ready_before: int, queues: Iterable[SortedInts]) -> int | None:
    """Return the `seq` of the oldest task in `queues` that has a lower priority and was ready before the given time.

    Each queue has the `order_key`s of one scheduling class or throttle. `ready_before` is in cluster monotonic time.
    Return None if there is no such task.
    """
    # `limit` and `oldest` each pack a ready time and a `seq`. Only a task below `limit` is old enough.
    limit = with_seq(ready_before, 0)
    oldest = limit
    for keys in queues:
        # The result is a task to promote, so a queue that already has enough promoted tasks is skipped.
        if not keys.head or keys.bisect_left(_end_of(PROMOTED)) >= MAX_PROMOTED:
            continue
        # The first task of each priority is its oldest, so the search jumps from one priority to the next.
        position = keys.bisect_left(_end_of(priority))  # This skips the tasks that have at least `priority`.
        while position < len(keys):
            first = keys[position]
            lower = priority_in(first)
            # The sum removes the priority from the key, which leaves the ready time and the `seq`.
            oldest = min(oldest, first + lower * PRIORITY_UNIT)
            position = keys.bisect_left(_end_of(lower))
    return None if oldest == limit else seq_in(oldest)


def _end_of(priority: int) -> int:
    """Return a number between the keys of one priority and those of the next lower one."""
    return PRIORITY_UNIT // 2 - priority * PRIORITY_UNIT
