"""The purge of ended tasks and archived records at an operator's request.

Invariant: an unfinished task, or one on which an unfinished task depends, is never purged.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.history.retention import delete_rows, is_purged, is_retained
from quorate.consensus.fsm.history.tombstones import drop
from quorate.consensus.fsm.records.core import NotifyState
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Done, PurgedTask, PurgeRecords, PurgeTasks
from quorate.scheduling.model.task import TaskId


def purge(store: Store, command: PurgeTasks) -> Done:
    """Delete ended tasks, and the copies of their outcomes in the settled conflicts of a reconciliation.

    For each task that was tried, the result has the reason why it stays, or "". With `stops_at_obstacle`, the tasks
    after the first one that exists but cannot be purged are not tried. The whole command is rejected if its proposer's
    search of the history is out of date.
    """
    store.check_lookup(command.lookup_index)
    reasons = []
    purged = set()
    for target in command.tasks:
        reason = _purge_one(store, target)
        reasons.append(reason)
        if not reason:
            purged.add(target.id)
        elif command.stops_at_obstacle and reason != "not_found":
            break
    _clear_conflicts(store, purged)
    return Done(reasons)


def _clear_conflicts(store: Store, purged: set[TaskId]) -> None:
    """Remove the results and errors of purged tasks from the settled conflicts about them.

    A conflict records a disagreement between a minority partition (the island) and the cluster, with copies of the
    task's outcomes. The record itself remains. An unsettled conflict is left unchanged.
    """
    conflicts = store.reconciliation.conflicts
    # Only a settled conflict has an expiry time (`until`).
    settled = [conflict for conflict in conflicts.records.values() if conflict.task in purged and conflict.until]
    for conflict in settled:
        with conflicts.edit(conflict):
            # `island` and `cluster` are the task's outcomes on the two sides of the partition.
            conflict.island = replace(conflict.island, result=None, error=None)
            conflict.cluster = None  # None means that the task was purged.
            conflict.detail = ""


def is_needed(store: Store, task: TaskId) -> bool:
    """Return whether an unfinished or staged task depends on an ended one, which therefore cannot be purged.

    A task whose dependents have not all been notified of its end is needed too. A task with dependents always has a
    tombstone, so one without a tombstone is not needed.
    """
    tombstone = store.history.tombstones.records.get(task)
    has_dependents = task in store.graph.dependents or task in store.staging.index.needed
    return tombstone is not None and (has_dependents or tombstone.notify_state is not NotifyState.COMPLETE)


def _purge_one(store: Store, target: PurgedTask) -> str:
    """Delete a task and its archive. Return why that is not possible, or "" if the task is now purged."""
    task = target.id
    row = target.rows[0]  # This is the task's own row. Its archive follows, if it has one.
    if task in store.tasks.records:
        return "not_ended"
    tombstone = store.history.tombstones.records.get(task)
    if tombstone is not None:
        if is_needed(store, task):
            return "needed"
        if tombstone.end_seq != row.last_seq:
            # The task has a newer row than the one that the operator saw, for example after a retry.
            return "changed"
        drop(store, tombstone)
    elif is_purged(store, row.last_seq):
        return ""  # An earlier command has deleted the row, so a repeated purge succeeds too.
    elif not is_retained(store, row):
        return "not_found"
    archive.drop_copy(store, task)
    for footprint in target.rows:
        delete_rows(store, footprint)
    return ""


def purge_records(store: Store, command: PurgeRecords) -> None:
    """Delete the archived records of purged tasks, such as replies to updates, unless a task is in use again."""
    for task, footprint in command.records:
        if task not in store.tasks.records and not is_needed(store, task):
            delete_rows(store, footprint)
