"""Decides when rows of the history must be written again, so that a workflow's calls last as long as the workflow.

Rows expire in the order in which they were written, and a call normally ends before its workflow. The leader therefore
*renews* the calls that a retry would continue: it copies each one to a new row (`leader/row_renewals.py`). A renewed
workflow has its own calls renewed in turn. A failed debounced task is renewed once to mark it as superseded.

Invariants:
- While a workflow is unfinished, its calls are renewed whenever half of their retention period has passed.
- Once a workflow has failed, they are renewed at once, and so expire just after it.
- A rerun keeps the original run in the same way, however it ends, because the original has the idempotency key.
- Only unfinished workflows and due renewals have a record, so the state does not grow with the failures in the history.
"""

from quorate.consensus.fsm.records.archives import RowRenewal
from quorate.consensus.fsm.store import retention
from quorate.consensus.fsm.store.store import SUCCEEDED, Store
from quorate.scheduling.model.task import Task, TaskId

MIN_INTERVAL_MS = 1_000


def is_kept_for_caller(call: Task) -> bool:
    """Return whether an ended call has a result, a journal or checkpoints that the retry of its workflow would use."""
    return call.is_failure and (call.archive is not None or call.state is SUCCEEDED)


def on_ended(store: Store, task: Task) -> None:
    """Schedule the renewal of a task that has just ended, and that of its own calls."""
    if task.id in store.row_renewals.records:
        renew_calls(store, task)
    if task.lineage is None or not is_kept_for_caller(task):
        return
    if task.lineage.parent in store.tasks.records and task.lineage.parent in store.workflows.records:
        schedule(store, task.lineage.parent, task.ended_age)


def schedule(store: Store, workflow: TaskId, since_age: int) -> None:
    """Keep the calls of an unfinished workflow, of which none has a row older than `since_age`."""
    if workflow not in store.row_renewals.records:
        store.row_renewals.put(RowRenewal(workflow, store.next_ticket(), since_age))


def can_resume(task: Task) -> bool:
    """Return whether an ended task is a workflow that a retry would resume."""
    runtime = task.runtime
    if runtime is None or not runtime.has_journal or runtime.obstacle or runtime.successor_seq:
        return False
    return task.is_failure and task.state is not SUCCEEDED


def original_of(task: Task) -> TaskId | None:
    """Return the failed workflow that a task runs again from the start, if any."""
    return TaskId(task.runtime.rerun_of) if task.runtime is not None and task.runtime.rerun_of else None


def renew_calls(store: Store, task: Task) -> None:
    """Renew what a task with a new row keeps: the calls that its retry would continue, and its original run."""
    if can_resume(task) or original_of(task):
        store.row_renewals.put(RowRenewal(task.id, store.next_ticket()))
    else:
        cancel(store, task.id)


def supersede(store: Store, failed: TaskId, successor: Task) -> None:
    """Close the failure of a debounced task, which cannot be retried now that a newer one has its unique key."""
    if failed not in store.tasks.records:
        store.row_renewals.put(RowRenewal(failed, store.next_ticket(), successor_seq=successor.seq))


def cancel(store: Store, task: TaskId) -> None:
    if task in store.row_renewals.records:
        store.row_renewals.drop(task)


def next_due(store: Store, timer: tuple[int, TaskId]) -> int:
    """Return the cluster monotonic time at which the calls of an unfinished workflow must be renewed."""
    period_ms = retention.retention_ms(store, is_failure=True)
    written_at = retention.deletion_time(store, timer[0], is_failure=True) - period_ms
    return max(0, written_at + max(period_ms // 2, MIN_INTERVAL_MS))


def make_due(store: Store, timer: tuple[int, TaskId]) -> None:
    store.row_renewals.put(RowRenewal(timer[1], store.next_ticket()))
