"""The events in a task's timeline, and the reasons that other code recognizes in a task's state."""

from typing import Final

from quorate.scheduling.model.task import State, Task

EVENT_DESCRIPTIONS: dict[str, str] = {
    "submitted": "accepted",
    "made_ready": "a client made the held task ready",
    "unquarantined": "the quarantine ended, because several peers failed together and the task was not the cause",
    "scheduled": "the dependencies have finished, and the task is waiting for its start time",
    "ready": "the task is ready to run",
    "running": "a peer claimed the task",
    "reconciled": "an attempt that ran in a minority partition was recorded",
    "succeeded": "the result was committed",
    "retrying": "the attempt failed and will be retried",
    "snoozed": "the handler postponed the task",
    "suspended": "the workflow gave up its worker slot until it can continue",
    "restarted": "the workflow began a new journal",
    "cancel_requested": "the workflow was asked to clean up and end",
    "failing": "the task failed, and its failure handler runs next",
    "parked": "a recovery strategy held the task for manual intervention",
    "escalated": "the deadline passed, and the task now has the highest priority",
    "prioritized": "a client changed the priority",
    "debounced": "a later submission with the same unique key replaced the arguments and options",
    "restoring": "a client selected the checkpoint for the next attempt",
    "checkpoint_rejected": "the checkpoint was invalid, so the attempt uses the previous one",
    "event": "the handler emitted a custom event",
    "failed": "the last attempt or a dependency failed, or its total timeout ran out",
    "requeued": "the attempt was lost with its peer",
    "handed_back": "the peer returned the task to the queue",
    "withdrawn": "the peer could not start the task, so the next attempt has the same number",
    "quarantined": "too many peers failed while running the task",
    "cancelled": "cancelled",
    "retried": "a client retried the task",
}


WAITING: Final = "waiting"
"""What lists and filters call a `scheduled` or `blocked` workflow that waits for a timer, a signal or a child."""
RETRYING = "retrying"
"""The `reason` of a scheduled task that waits for a retry, as opposed to a start time or the end of a snooze."""
DIVERGED: Final = "diverged"
"""The `reason` of a workflow whose code no longer matches its journal, or of a child that cannot take its call."""
VALUE_LOST: Final = "value_lost"
"""The `reason` of a workflow or its child that needs a large value which no reachable peer has."""
RETRIED_HOLDS: Final = (DIVERGED, VALUE_LOST)
"""The reasons for which a task is tried again for some time before it is held."""
DEPENDENCY_FAILED = "dependency_failed: "
"""The start of the `reason` of a skipped task. The ID of the dependency follows."""
DEPENDENCY_ERROR: Final = "DependencyFailed"
"""The type of the error of a task whose dependency has failed or was cancelled."""


def is_held(task: Task) -> bool:
    """Return whether an operator can make a task ready. That includes one which is tried again before it is held."""
    return task.state is State.HELD or (task.state is not State.RUNNING and task.reason in RETRIED_HOLDS)


def is_skipped(state: State, reason: str | None) -> bool:
    """Return whether a task failed without running, only because a dependency failed or was cancelled."""
    return state is State.FAILED and reason is not None and reason.startswith(DEPENDENCY_FAILED)


def describe_hold(task: Task) -> str:
    """Return the predicate of a sentence about a task that is held, or that needs an operator and is tried again."""
    if task.state is not State.HELD:
        return f"cannot continue ({task.reason}) and is being tried again"
    return f"is held ({task.reason})" if task.reason else "was submitted as held"
