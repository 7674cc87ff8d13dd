"""How an attempt that an island made becomes one of the log.

Law: it gets a fence of its own, as every attempt has, and ends in the same breath; so whatever follows from the end of
an attempt (retries, dependants, groups, staged operations) follows here as well. Who ran the task meanwhile finds his
fence stale.
"""

import msgspec

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import attempts, effects, failures, transitions
from quorate.consensus.fsm.tasks.group_members import validate_members as refusal_of_groups
from quorate.consensus.fsm.tasks.submit import NO_GROUP, SubmissionPlan, apply_submission, revive_task
from quorate.consensus.protocol.commands import Finish, Refused, SetError, SetResult, StageTasks
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.model.hlc import format_rfc3339, wall_ms_of
from quorate.scheduling.model.task import NewTask, State, Task, TaskError, TaskOptions, TaskRuntime

RUNNING = State.RUNNING


def outcome_of(deed: OfflineResult) -> SetResult | SetError | None:
    """How it ended; None: it says nothing that could be the end of an attempt."""
    endings = [op for op in deed.ops if isinstance(op, SetResult | SetError)]
    if len(endings) != 1 or not deed.attempts:
        return None
    others = [op for op in deed.ops if op is not endings[0]]
    if any(not isinstance(op, effects.Operation) for op in others):
        return None
    return None if others and isinstance(endings[0], SetError) else endings[0]


def admit(store: Store, new: NewTask) -> Task:
    """What nobody here knew: accepted, though its end is known already. What it waited for has been seen to there."""
    if new.options is not None and (new.options.group or new.options.throttle is not None):
        new = _without_rejected_options(store, new, new.options)
    held = msgspec.structs.replace(new, held=True)  # it has no place in the order of what is to be run
    apply_submission(store, SubmissionPlan(ids=[new.id], new={new.id: held}))
    return store.tasks.records[new.id]


def _without_rejected_options(store: Store, new: NewTask, terms: TaskOptions) -> NewTask:
    """A group that takes nobody any more, and a throttle too many, cannot undo what has been done."""
    if terms.group and refusal_of_groups(store, (new,), NO_GROUP) is not None:
        terms = msgspec.structs.replace(terms, group="", stage="", ref="", compensate=None)
    if terms.throttle is not None and store.throttle_index.check_capacity((new,)) is not None:
        terms = msgspec.structs.replace(terms, throttle=None)
    return msgspec.structs.replace(new, options=terms)


def adopt(store: Store, task: Task, deed: OfflineResult) -> None:
    """A live task, in whatever state, has the attempt of that deed, and its end."""
    ending = outcome_of(deed)
    if ending is None:
        return
    if task.state is RUNNING and deed.fence == task.fence and deed.attempts == 1:
        attempts.finish(store, Finish(task.id, task.fence, deed.ops))  # nobody has given it to another
        return
    _begin(store, task, deed)
    staged = [op for op in deed.ops if isinstance(op, effects.Operation)]
    why_not = effects.commit(store, task, staged) if staged else None
    if why_not is not None:
        failures.fail_by_policy(store, task, _error_of(why_not))
    elif isinstance(ending, SetResult):
        failures.succeed(store, task, ending.result)
    else:
        failures.fail_attempt(store, task, ending.error, ending.retry_ms, ending.plan)
    if task.runtime is not None and task.id in store.tasks.records:
        task.runtime.island_stamp = 0


def check_effects(store: Store, deed: OfflineResult) -> str:
    """Why it could not end a task that has an end already; "": it could. What it staged has to be possible still."""
    staged = [op for op in deed.ops if isinstance(op, effects.Operation)]
    refused = effects.validate_all(store, "", staged) if staged else None
    return effects.error_of(refused).message if isinstance(refused, effects.RejectedEffect) else ""


def revive(store: Store, task: Task) -> None:
    """An ended task lives for the moment that it takes to give it another end."""
    revive_task(store, task, store.tombstones.records.get(task.id))
    task.state = State.HELD
    store.tasks.put(task.id, task)
    store.attach(task)
    store.enter(task)


def _begin(store: Store, task: Task, deed: OfflineResult) -> None:
    transitions.stop(store, task)
    if failures.is_in_failure_handler(task):
        failures.reset_for_retry(task)
    now = store.now
    now.fence += deed.attempts  # one for each, as if the log had granted them: no task has more attempts than fences
    # The log has counted the first of them if it had granted it.
    task.attempt += deed.attempts - (1 if deed.fence else 0)
    task.failures += deed.attempts - 1
    task.state, task.reason, task.pending_dependencies = RUNNING, "", 0
    task.peer, task.incarnation, task.fence, task.started_stamp = deed.peer, 0, now.fence, deed.started_stamp
    task.runtime = task.runtime if task.runtime is not None else TaskRuntime()
    task.runtime.island_stamp = max(1, deed.ended_stamp)
    store.enter(task)
    transitions.adjust_running(store, task.peer, 1)
    transitions.record_event(store, task, "reconciled", f"it ended there at {_format_stamp(deed.ended_stamp)}")


def _format_stamp(stamp: int) -> str:
    """Whatever a peer's clock may have said."""
    try:
        return format_rfc3339(wall_ms_of(stamp))
    except OverflowError:
        return "an unknown time"


def _error_of(why_not: Refused | TaskError) -> TaskError:
    if isinstance(why_not, TaskError):
        return why_not
    return effects.error_of(effects.RejectedEffect("submission", why_not))


def has_stale_submission(store: Store, deed: OfflineResult) -> bool:
    """Whether the tasks it submitted have to be looked up anew."""
    return any(isinstance(op, StageTasks) and op.lookup_index < store.now.lookup_floor for op in deed.ops)
