"""Operator actions on tasks: purging ended tasks and changing the priority of unfinished ones.

Invariant: each task in a purge is handled independently. An unfinished task, or one on which an unfinished task
depends, is never purged.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.records.core import NotifyState
from quorate.consensus.fsm.resources.priority import propagate_urgency, update_boost
from quorate.consensus.fsm.store import journals
from quorate.consensus.fsm.store.retention import is_purged, is_retained, mark_purged
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import checkpoint_retention
from quorate.consensus.fsm.tasks.submit import STALE_LOOKUP
from quorate.consensus.fsm.tasks.tombstones import drop
from quorate.consensus.fsm.tasks.transitions import record_event
from quorate.consensus.protocol.commands import Applied, Done, PurgeTasks, reject
from quorate.consensus.protocol.commands.resources import SetPriority
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import State, TaskId


def purge(store: Store, command: PurgeTasks) -> Applied:
    if command.lookup_index < store.now.lookup_floor:
        return STALE_LOOKUP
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
    if (checkpoints := store.checkpoints.records.get(task)) is not None:
        checkpoint_retention.drop(store, checkpoints)
    mark_purged(store, end_seq)
    return ""


DONE = Done()


def set_priority(store: Store, command: SetPriority) -> Applied:
    """Change the priority of an unfinished task. For a running task, the new priority applies to later attempts."""
    task = store.tasks.records.get(command.task)
    if task is None:
        tombstone = store.tombstones.records.get(command.task)
        if tombstone is None:
            return reject("not_found.task", task=command.task)
        return reject("already_ended.task", task=command.task, state=tombstone.state)
    store.tasks.touch(task.id)
    is_ready = task.state is State.READY
    if is_ready:
        store.leave(task)
    task.priority = command.priority
    if task.options is not None and task.options.priority_offset_ms != command.priority_offset_ms:
        task.options = replace(task.options, priority_offset_ms=command.priority_offset_ms)
    elif task.options is None and command.priority_offset_ms is not None:
        task.options = TaskOptions(priority_offset_ms=command.priority_offset_ms)
    update_boost(store, task)
    if is_ready:
        store.enter(task)
    record_event(store, task, "prioritized", str(command.priority))
    propagate_urgency(store, [task], store.now.seq + 1)
    store.stale_priorities.update(dict.fromkeys((*task.after, task.id)))
    return DONE
