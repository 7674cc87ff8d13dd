"""The fencing token check for commands sent on behalf of an attempt.

Invariant: an attempt can commit an outcome, save a checkpoint or take a work item only while it is the task's running
attempt. After a cancellation, timeout or lease expiry, its commands are rejected with `stale_fence`.
"""

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Refused, reject
from quorate.scheduling.model.task import State, Task, TaskId

RUNNING = State.RUNNING


def check_fence(store: Store, task_id: TaskId, fence: int) -> Task | Refused:
    """Return the task if `fence` is the token of its running attempt, and otherwise a rejection."""
    task = store.tasks.records.get(task_id)
    if task is None or task.state is not RUNNING or task.fence != fence:
        return reject("stale_fence", field="fence", fence=fence, task=task_id)
    return task
