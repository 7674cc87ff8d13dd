"""Where a ready task stands.

Law: derived, never stored. A ready task's key does not change while it is ready: whatever would change it takes the
task out first.
"""

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import Task
from quorate.scheduling.policy.priority import PRIORITY_STEP_MS

SEQ_BITS = 48
SEQ_MASK = (1 << SEQ_BITS) - 1


SortedInts = SortedIndex[int]


def with_seq(value: int, seq: int) -> int:
    """One number that sorts by `value`, then by `seq`; cheaper to compare and to keep than a pair."""
    return value << SEQ_BITS | seq


def seq_in(number: int) -> int:
    return number & SEQ_MASK


def order_key(task: Task) -> int:
    """Where a ready task stands among those of its queue: by the time it became ready less its head start."""
    if task.options is None and task.runtime is None:  # plain: without a call
        return (wall_ms_of(task.ready_stamp) - task.priority * PRIORITY_STEP_MS) << SEQ_BITS | task.seq
    return with_seq(wall_ms_of(task.ready_stamp) - priority_offset_of(task), task.seq)


def priority_offset_of(task: Task) -> int:
    """As it stands in the record: what a policy decided, or the steps of its priority; and what was reckoned last."""
    terms, course = task.options, task.runtime
    if terms is not None and terms.head_start_ms is not None:
        return terms.head_start_ms
    own = task.priority * PRIORITY_STEP_MS
    return own if course is None else own + course.boost_ms
