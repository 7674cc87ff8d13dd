"""The task state transition table, against which the state machine and the documented diagram are checked."""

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
    SCHEDULED: {
        **_unfinished(SCHEDULED),
        "ready": (READY,),
        "debounced": (SCHEDULED, READY),
        "made_ready": (SCHEDULED, READY),
    },
    BLOCKED: {**_unfinished(BLOCKED), "ready": (READY,), "scheduled": (SCHEDULED,), "debounced": (BLOCKED,)},
    READY: {
        **_unfinished(READY),
        "running": (RUNNING,),
        "debounced": (SCHEDULED, READY),
        "made_ready": (SCHEDULED, READY),
    },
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
