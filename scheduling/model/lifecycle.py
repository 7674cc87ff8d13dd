"""The task state transition table.

Invariant: a task changes state only as this table allows. A test checks the documented state diagram against it.
"""

from typing import Final

from quorate.scheduling.model.task import State

HELD, SCHEDULED, BLOCKED, READY, RUNNING, SUCCEEDED, FAILED, CANCELLED = State

INITIAL_STATES = (HELD, SCHEDULED, BLOCKED, READY)
"""The states in which a task can start, depending on `held`, `not_before` and its dependencies."""


def _unfinished(state: State) -> dict[str, tuple[State, ...]]:
    """Return the transitions that every unfinished state has. Some events leave the state as it is."""
    return dict.fromkeys(("escalated", "prioritized", "cancel_requested", "restoring"), (state,)) | {
        "reconciled": (RUNNING,),
        "parked": (HELD,),
        "failing": (READY,),
        "failed": (FAILED,),
        "cancelled": (CANCELLED,),
    }


TRANSITIONS: dict[State | None, dict[str, tuple[State, ...]]] = {
    None: {"submitted": INITIAL_STATES},
    HELD: {
        **_unfinished(HELD),
        "made_ready": (SCHEDULED, BLOCKED, READY),
        "unquarantined": (READY,),
        "ready": (READY,),
    },
    SCHEDULED: {**_unfinished(SCHEDULED), "ready": (READY,), "debounced": (SCHEDULED, READY)},
    BLOCKED: {**_unfinished(BLOCKED), "ready": (READY,), "scheduled": (SCHEDULED,), "debounced": (BLOCKED,)},
    READY: {**_unfinished(READY), "running": (RUNNING,), "debounced": (SCHEDULED, READY)},
    RUNNING: {
        **_unfinished(RUNNING),
        "succeeded": (SUCCEEDED,),
        "event": (RUNNING,),
        "checkpoint_rejected": (RUNNING,),
        "retrying": (SCHEDULED,),
        "snoozed": (SCHEDULED,),
        "suspended": (HELD, SCHEDULED, BLOCKED, READY),
        "restarted": (READY,),
        "requeued": (READY, SCHEDULED),
        "handed_back": (READY,),
        "withdrawn": (READY,),
        "quarantined": (HELD,),
    },
    SUCCEEDED: {"reconciled": (RUNNING,)},
    FAILED: {"reconciled": (RUNNING,), "retried": (SCHEDULED, BLOCKED, READY)},
    CANCELLED: {"reconciled": (RUNNING,), "retried": (SCHEDULED, BLOCKED, READY)},
}
"""Maps the current state (None for a new task) and a timeline event to the possible next states."""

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
    "withdrawn": "the chosen peer could not start the task, so the next attempt has the same number",
    "quarantined": "too many peers failed while running the task",
    "cancelled": "cancelled",
    "retried": "a client retried the task",
}


RETRYING = "retrying"
"""The `reason` of a scheduled task that waits for a retry, as opposed to a start time or the end of a snooze."""
DIVERGED: Final = "diverged"
"""The `reason` of a workflow whose code no longer matches its journal."""
DEPENDENCY_FAILED = "dependency_failed: "
"""The start of the `reason` of a skipped task. The ID of the dependency follows."""


def is_skipped(state: State, reason: str | None) -> bool:
    """Return whether a task failed without running, only because a dependency failed or was cancelled."""
    return state is State.FAILED and reason is not None and reason.startswith(DEPENDENCY_FAILED)
