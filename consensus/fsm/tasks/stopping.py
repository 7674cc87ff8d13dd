"""The end of stopping attempts, whose handlers may still be running although the cluster has revoked them.

A cancellation or a timeout changes the task at once, but only the attempt's peer knows when the handler has stopped.
`transitions.keep_until_stopped` creates the record, and this module removes it.

Invariants:
- A stopping attempt keeps its locks and resources, and counts against its throttle and its namespace's quota.
- Neither its task nor another task with the same unique key can start.
- It ends when its peer reports that the handler has stopped, or with the peer's session.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.coordination.sessions import release_attempt_locks
from quorate.consensus.fsm.records.core import StoppingAttempt
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.transitions import amend_ended, end_call
from quorate.consensus.protocol.commands import Applied, Done, ReportStop, reject
from quorate.scheduling.model.task import State, TaskError, attempt_owner_id


def report_stop(store: Store, command: ReportStop) -> Applied:
    attempt = store.stopping.records.get(command.task)
    if attempt is None or attempt.fence != command.fence:
        return reject("stale_fence", field="fence", fence=command.fence, task=command.task)
    if attempt.needs_stack:
        store.stopping.touch(attempt.task)
        attempt.needs_stack = False
        if command.stack:
            _record_stack(store, attempt, command.stack)
    if command.has_stopped:
        release_attempt_locks(store, attempt_owner_id(attempt.task, attempt.fence))
        _end(store, attempt)
    return Done()


def _record_stack(store: Store, attempt: StoppingAttempt, stack: str) -> None:
    task = store.tasks.records.get(attempt.task)
    if task is not None:
        if task.error is not None and not task.error.traceback:
            store.tasks.touch(task.id)
            task.error = replace(task.error, traceback=stack)
        return
    tombstone = store.tombstones.records.get(attempt.task)
    if tombstone is None or (task := tombstone.record) is None or task.fence != attempt.fence:
        return
    if task.state is State.CANCELLED:
        task.error = TaskError("Cancelled", task.reason or "the task was cancelled", traceback=stack)
    elif task.error is not None:
        task.error = replace(task.error, traceback=stack)
    amend_ended(store, task, tombstone)


def end_all_on(store: Store, peer: str) -> None:
    """End the stopping attempts of a peer whose session has ended."""
    for task in sorted(store.stopping.records):
        if store.stopping.records[task].peer == peer:
            _end(store, store.stopping.records[task])


def _end(store: Store, attempt: StoppingAttempt) -> None:
    store.stopping.drop(attempt.task)
    store.count_stopping(attempt, -1)
    store.orphan(attempt_owner_id(attempt.task, attempt.fence))
    if attempt.call is not None:
        end_call(store, *attempt.call)
