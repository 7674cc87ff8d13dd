"""Operator actions on tasks: purging ended tasks and changing the priority of unfinished ones.

Invariant: each task in a purge is handled independently. An unfinished task, or one on which an unfinished task
depends, is never purged.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.records.core import NotifyState
from quorate.consensus.fsm.resources.priority import propagate_urgency, update_boost
from quorate.consensus.fsm.store import journals, updates
from quorate.consensus.fsm.store.retention import is_purged, is_retained, mark_purged
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.tombstones import drop
from quorate.consensus.fsm.tasks.transitions import live_task, record_event
from quorate.consensus.protocol.commands import Done, PurgeTasks
from quorate.consensus.protocol.commands.resources import SetPriority
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import TaskId


def purge(store: Store, command: PurgeTasks) -> Done:
    store.check_lookup(command.lookup_index)
    return Done([_purge_one(store, task, end_seq) for task, end_seq in command.tasks])


def _purge_one(store: Store, task: TaskId, end_seq: int) -> str:
    if task in store.tasks.records:
        return "not_ended"
    tombstone = store.tombstones.records.get(task)
    if tombstone is not None:
        if task in store.dependents or tombstone.notify_state is not NotifyState.COMPLETE:
            return "needed"
        if tombstone.end_seq != end_seq:
            return "changed"
        drop(store, tombstone)
    elif is_purged(store, end_seq):
        return ""
    elif not is_retained(store, end_seq):
        return "not_found"
    journals.drop(store, task)
    updates.purge(store, task)
    if task in store.checkpoints.records:
        store.checkpoints.drop(task)
    mark_purged(store, end_seq)
    return ""


def set_priority(store: Store, command: SetPriority) -> None:
    """Change the priority of an unfinished task. For a running task, the new priority applies to later attempts."""
    task, offset_ms = live_task(store, command.task), command.priority_offset_ms
    with store.reorder(task):
        task.priority = command.priority
        if task.options is not None or offset_ms is not None:
            task.options = replace(task.options or TaskOptions(), priority_offset_ms=offset_ms)
        update_boost(store, task)
    record_event(store, task, "prioritized", str(command.priority))
    propagate_urgency(store, [task], store.now.seq + 1)
    store.stale_priorities.update(dict.fromkeys((*task.after, task.id)))
