"""The task state transition table.

Invariant: a task changes state only as this table allows. The state diagram in the documentation is generated from it.
"""

from quorate.scheduling.model.task import State

HELD, SCHEDULED, BLOCKED, READY, RUNNING, SUCCEEDED, FAILED, CANCELLED = State

INITIAL_STATES = (HELD, SCHEDULED, BLOCKED, READY)
"""The states in which a task can start, depending on `held`, `not_before` and its dependencies."""

TRANSITIONS: dict[State | None, dict[str, tuple[State, ...]]] = {
    None: {
        "submitted": INITIAL_STATES,
    },
    HELD: {
        "reconciled": (RUNNING,),
        "released": (SCHEDULED, BLOCKED, READY),
        "parked": (HELD,),
        "failing": (READY,),
        "unquarantined": (READY,),
        "escalated": (HELD,),
        "prioritized": (HELD,),
        "restoring": (HELD,),
        "failed": (FAILED,),
        "cancelled": (CANCELLED,),
    },
    SCHEDULED: {
        "reconciled": (RUNNING,),
        "parked": (HELD,),
        "failing": (READY,),
        "ready": (READY,),
        "escalated": (SCHEDULED,),
        "prioritized": (SCHEDULED,),
        "restoring": (SCHEDULED,),
        "failed": (FAILED,),
        "cancelled": (CANCELLED,),
    },
    BLOCKED: {
        "reconciled": (RUNNING,),
        "parked": (HELD,),
        "failing": (READY,),
        "ready": (READY,),
        "scheduled": (SCHEDULED,),
        "escalated": (BLOCKED,),
        "prioritized": (BLOCKED,),
        "restoring": (BLOCKED,),
        "failed": (FAILED,),
        "cancelled": (CANCELLED,),
    },
    READY: {
        "reconciled": (RUNNING,),
        "parked": (HELD,),
        "failing": (READY,),
        "running": (RUNNING,),
        "escalated": (READY,),
        "prioritized": (READY,),
        "restoring": (READY,),
        "failed": (FAILED,),
        "cancelled": (CANCELLED,),
    },
    RUNNING: {
        "reconciled": (RUNNING,),
        "succeeded": (SUCCEEDED,),
        "escalated": (RUNNING,),
        "prioritized": (RUNNING,),
        "restoring": (RUNNING,),
        "event": (RUNNING,),
        "checkpoint_rejected": (RUNNING,),
        "retrying": (SCHEDULED,),
        "snoozed": (SCHEDULED,),
        "failing": (READY,),
        "parked": (HELD,),
        "failed": (FAILED,),
        "requeued": (READY, SCHEDULED),
        "handed_back": (READY,),
        "quarantined": (HELD,),
        "cancelled": (CANCELLED,),
    },
    SUCCEEDED: {
        "reconciled": (RUNNING,),
    },
    FAILED: {
        "reconciled": (RUNNING,),
        "retried": (SCHEDULED, BLOCKED, READY),
    },
    CANCELLED: {
        "reconciled": (RUNNING,),
        "retried": (SCHEDULED, BLOCKED, READY),  # A cancelled task can be retried only with its group.
    },
}
"""Maps the current state (None for a new task) and a timeline event to the possible next states."""

EVENT_DESCRIPTIONS: dict[str, str] = {
    "submitted": "accepted",
    "released": "set ready by a person or program",
    "unquarantined": "the death it was quarantined for was not one of a single peer after all",
    "scheduled": "its dependencies have ended, its earliest time is ahead",
    "ready": "nothing stands in its way any more",
    "running": "granted to a peer",
    "reconciled": "an island had run it while it was cut off; the attempt counts, and ends at once",
    "succeeded": "its result is committed",
    "retrying": "the attempt failed, another one will follow",
    "snoozed": "the handler asked to be run again later",
    "failing": "it has failed, and its failure handler is next",
    "parked": "a recovery strategy left it to a person",
    "escalated": "its deadline has come and given it the highest priority",
    "prioritized": "somebody gave it another priority",
    "restoring": "somebody chose the checkpoint that the next attempt begins from",
    "checkpoint_rejected": "the attempt could not begin from this checkpoint, and takes the one before",
    "event": "what its handler wanted told, with the result it was committed with",
    "failed": "the last attempt or a dependency failed, or its total timeout ran out",
    "requeued": "the attempt was lost with its peer",
    "handed_back": "its peer gave it back",
    "quarantined": "too many peers died while they ran it",
    "cancelled": "cancelled",
    "retried": "a fresh round of attempts was asked for: of a failed task, or of its group",
}


def is_valid_transition(before: State | None, event: str, after: State) -> bool:
    """Return whether `event` can move a task from `before` to `after`."""
    return after in TRANSITIONS[before].get(event, ())


def to_mermaid() -> str:
    """Render the transition table as a Mermaid state diagram."""
    lines = ["stateDiagram-v2"]
    for before, events in TRANSITIONS.items():
        arrows = [(after, event) for event, states in events.items() for after in states]
        lines += [f"    {before or '[*]'} --> {after}: {event}" for after, event in arrows]
        if before is not None and not events:
            lines.append(f"    {before} --> [*]")
    return "\n".join(lines) + "\n"
