"""Record a task attempt that ran in a minority partition as a regular attempt in the replicated state.

Invariant: a single log entry both starts the attempt, with a new fencing token, and ends it with the uploaded outcome.
Retries, dependent tasks and staged side effects therefore behave as for any other attempt. If another peer is
still running the task, that peer's fencing token becomes stale.
"""

import msgspec

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.store.store import RUNNING, Store
from quorate.consensus.fsm.tasks import attempts, effects, failures
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, revive_task
from quorate.consensus.protocol.commands import Finish, Refused, Rejection, SetError, SetResult
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.messages import Message, coded
from quorate.scheduling.model.hlc import format_rfc3339, wall_ms_of
from quorate.scheduling.model.task import NewTask, Task


def outcome_of(offline_result: OfflineResult) -> SetResult | SetError | None:
    """Return the result or error of an attempt that ran in a minority partition, or None if the upload is malformed."""
    outcomes = [op for op in offline_result.ops if isinstance(op, SetResult | SetError)]
    if len(outcomes) != 1 or not offline_result.attempts:
        return None
    (outcome,) = outcomes
    others = [op for op in offline_result.ops if op is not outcome]
    if isinstance(outcome, SetError):
        return None if others else outcome  # A failed attempt commits no side effects.
    return outcome if all(isinstance(op, effects.Operation) for op in others) else None


def admit(store: Store, new: NewTask) -> Task:
    """Create the record of a task that was submitted and run in a minority partition, and return it.

    The task has already run, so no limit or quota can reject it. It has no dependencies. It is created as held, and the
    caller must pass it to `adopt` in the same log entry.
    """
    if new.options is not None and new.options.throttle and rejection_of(store.throttle_index.check_capacity, (new,)):
        # The cluster has no room for another throttle, so the task is stored without its own.
        new = msgspec.structs.replace(new, options=msgspec.structs.replace(new.options, throttle=None))
    held = msgspec.structs.replace(new, held=True)  # Keep the task out of the ready queue.
    apply_submission(store, SubmissionPlan(ids=[new.id], new={new.id: held}))
    return store.tasks.records[new.id]


def adopt(store: Store, task: Task, offline_result: OfflineResult) -> None:
    """Apply a result from a minority partition to an unfinished task in any state.

    The result ends the running attempt if it is that attempt's own. Otherwise, a new attempt is started and ended here,
    and any running one is revoked. A failure follows the task's retry policy, so the task may be unfinished afterwards.
    """
    outcome = outcome_of(offline_result)
    if outcome is None:  # `reconcile` has already rejected such a malformed result.
        return
    began_with_running_attempt = task.state is RUNNING and offline_result.fence == task.fence
    was_retried_offline = offline_result.attempts != 1
    if began_with_running_attempt and not was_retried_offline:
        # The result is that of the running attempt, which therefore finishes in the ordinary way. A rejection is
        # ignored, because the calling command may already have changed the state, and so cannot be rejected any more.
        rejection_of(attempts.finish, store, Finish(task.id, task.fence, offline_result.ops))
        return
    transitions.start_offline(store, task, offline_result, _describe_end(offline_result.ended_stamp))
    # `commit` applies the staged effects, or returns the error with which the attempt fails. It raises only if the
    # peer's search of its history for the keys and dependencies of the staged tasks is outdated.
    try:
        failure = effects.commit(store, task, _staged_in(offline_result))
    except Rejection as rejection:  # No peer can repeat that search now, so the attempt fails.
        failure = effects.error_of("submission", rejection.outcome)
    if failure is not None:
        failures.fail_by_policy(store, task, failure)
    elif isinstance(outcome, SetResult):
        failures.succeed(store, task, outcome.result)
    else:
        failures.fail_attempt(store, task, outcome.error, outcome.retry_ms, outcome.plan)
    if task.runtime is not None and task.id in store.tasks.records:
        # The task is still unfinished, so undo the mark that records its outcome as an offline result.
        task.runtime.island_stamp = 0


def check_effects(store: Store, offline_result: OfflineResult) -> Refused | None:
    """Return why the side effects that an attempt staged in a minority partition cannot be committed, or None."""
    return rejection_of(effects.StagedEffects(store, "").validate, _staged_in(offline_result))


def _staged_in(offline_result: OfflineResult) -> list[effects.Operation]:
    return [op for op in offline_result.ops if isinstance(op, effects.Operation)]


def revive(store: Store, ended: Task) -> Task:
    """Move an ended task back to the unfinished tasks, so that a minority partition's result can replace its own.

    Return its new record, which is held and fully indexed. In the same log entry, the caller must pass it to `adopt`,
    which records the partition's attempt.
    """
    task = revive_task(store, ended)
    transitions.reinstate(store, task, ended)
    return task


def _describe_end(stamp: int) -> Message:
    """Say when an offline attempt ended, unless a faulty peer clock produced an invalid date."""
    try:
        return coded("attempt.offline", time=format_rfc3339(wall_ms_of(stamp)))
    except OverflowError:
        return coded("attempt.offline_at_unknown_time")
