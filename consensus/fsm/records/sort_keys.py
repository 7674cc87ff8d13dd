"""Integer sort keys for ready tasks and timers.

Invariant: a task's key does not change while the task is in the ready queue. Code that changes an input of the key must
remove the task first. Keys are computed and never stored.
"""

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.task import Task
from quorate.scheduling.policy.priority import PRIORITY_STEP_MS

SEQ_BITS = 48
SEQ_MASK = (1 << SEQ_BITS) - 1


SortedInts = SortedIndex[int]


def with_seq(value: int, seq: int) -> int:
    """Pack `value` and `seq` into one integer that sorts like the pair, but is smaller and faster to compare."""
    return value << SEQ_BITS | seq


def seq_in(number: int) -> int:
    return number & SEQ_MASK


def order_key(task: Task) -> int:
    """Return a task's sort key in its queue: the time it became ready, moved earlier for a higher priority."""
    if task.options is None and task.runtime is None:  # Inlined fast path.
        return (task.ready_elapsed - task.priority * PRIORITY_STEP_MS) << SEQ_BITS | task.seq
    return with_seq(task.ready_elapsed - priority_offset_of(task), task.seq)


def priority_offset_of(task: Task) -> int:
    """Return the milliseconds to subtract from the time at which a task became ready when its queue is sorted.

    A priority plugin can set this offset. Otherwise it follows from the task's priority, deadline, dependent tasks and
    failed attempts.
    """
    options, runtime = task.options, task.runtime
    if options is not None and options.priority_offset_ms is not None:
        return options.priority_offset_ms
    own = task.priority * PRIORITY_STEP_MS
    return own if runtime is None else own + runtime.boost_ms
