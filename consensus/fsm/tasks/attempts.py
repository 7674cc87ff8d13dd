"""Attempts: granted by compare-and-set, ended once.

Law: a grant needs a ready task, the number of attempts the claimant saw, and a living session with a free slot; every
grant has a fence of its own, greater than all before. Only the current fence can end an attempt, so at most one end
counts.
"""

from quorate.consensus.fsm.coordination.sessions import release_attempt_locks
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import effects, failures, transitions
from quorate.consensus.fsm.tasks.deadlines import restart_total_timeout
from quorate.consensus.fsm.tasks.eligibility import blocking_reason
from quorate.consensus.protocol.commands import (
    Applied,
    Cancel,
    Claim,
    Done,
    Finish,
    MakeReady,
    OutcomeOp,
    Refused,
    SetError,
    SetResult,
    SnoozeAttempt,
)
from quorate.scheduling.model.task import State, Task, TaskError, TaskId

CANCELLED = State.CANCELLED
HELD = State.HELD
READY = State.READY
RUNNING = State.RUNNING

DONE = Done()


def claim(store: Store, command: Claim) -> Applied:
    session = store.sessions.records.get(command.peer)
    if session is None or session.incarnation != command.incarnation or session.expires_elapsed <= store.now.elapsed:
        return Refused("no_session", f"peer {command.peer} has no session of incarnation {command.incarnation}")
    tasks = store.tasks.records
    fences = []
    for wanted, attempts in command.tasks:
        task = tasks.get(wanted)
        if task is None or task.state is not READY or task.attempt != attempts or session.running >= session.slots:
            fences.append("")
            continue
        if blocking_reason(store, task, session):
            fences.append("")
            continue
        transitions.start(store, task, session.peer, session.incarnation)
        fences.append(str(task.fence))
    return Done(fences)


def finish(store: Store, command: Finish) -> Applied:
    task = store.tasks.records.get(command.task)
    if task is None or task.state is not RUNNING or task.fence != command.fence:
        return Refused(
            "stale_fence", f"fence {command.fence} is not that of a running attempt of {command.task}", "fence"
        )
    endings = [op for op in command.ops if isinstance(op, OutcomeOp)]
    if len(endings) != 1:
        return Refused("malformed", f"an attempt has one ending, got {len(endings)}", "ops")
    ending = endings[0]
    if len(command.ops) > 1:
        return _finish_staged(store, task, ending, [op for op in command.ops if not isinstance(op, OutcomeOp)])
    if store.lock_index.by_lease:
        release_attempt_locks(store, task)
    if isinstance(ending, SetResult):
        failures.succeed(store, task, ending.result)
    elif isinstance(ending, SetError):
        failures.fail_attempt(store, task, ending.error, ending.retry_ms, ending.plan)
    elif isinstance(ending, SnoozeAttempt):
        failures.snooze(store, task, ending)
    else:
        transitions.requeue(store, task, "handed_back", ending.reason)
    return DONE


def _finish_staged(store: Store, task: Task, ending: OutcomeOp, staged: list[effects.Operation]) -> Applied:
    """The result and what was staged with it, or neither."""
    if not isinstance(ending, SetResult):
        return Refused("malformed", "only a result is committed together with what was staged", "ops")
    why_not = effects.commit(store, task, staged)
    if isinstance(why_not, Refused):
        return why_not
    if store.lock_index.by_lease:
        release_attempt_locks(store, task)
    if isinstance(why_not, TaskError):
        failures.fail_by_policy(store, task, why_not)
        return Done(["staged_refused", why_not.code])
    failures.succeed(store, task, ending.result)
    return DONE


def cancel(store: Store, command: Cancel) -> Applied:
    task = store.tasks.records.get(command.task)
    if task is not None:
        transitions.cancel(store, task, command.reason)
        return DONE
    stub = store.tombstones.records.get(command.task)
    if stub is not None and stub.state is CANCELLED:
        return DONE
    return _reject_not_live(store, command.task)


def release(store: Store, command: MakeReady) -> Applied:
    """A held task may go on. A quarantined one gets a clean slate: somebody has looked at it."""
    task = store.tasks.records.get(command.task)
    if task is None:
        return _reject_not_live(store, command.task)
    if task.state is not HELD:
        return Refused("not_held", f"task {task.id} is {task.state}, not held")
    store.tasks.touch(task.id)
    store.leave(task)
    task.peer_failures = 0
    if task.reason == transitions.NEEDS_INTERVENTION:
        task.failures = 0
        restart_total_timeout(store, task)
    if command.not_before_ms is not None:
        task.not_before_ms = command.not_before_ms
    transitions.enqueue(store, task, "released")
    return DONE


def _reject_not_live(store: Store, task: TaskId) -> Refused:
    stub = store.tombstones.records.get(task)
    if stub is None:
        return Refused("not_found", f"there is no task {task}")
    return Refused("already_ended", f"task {task} has ended; its state is {stub.state}")
