"""The life of a task: which moment leads from which state to which.

Law: this table is the whole truth; no state is changed otherwise, and the diagram in the docs is drawn from it.
"""

from quorate.scheduling.model.task import State

HELD, SCHEDULED, BLOCKED, READY, RUNNING, SUCCEEDED, FAILED, CANCELLED = State

INITIAL_STATES = (HELD, SCHEDULED, BLOCKED, READY)
"""Where a task may stand when a round of it begins: by its own choice, its earliest time and its dependencies."""

TRANSITIONS: dict[State | None, dict[str, tuple[State, ...]]] = {
    None: {
        "submitted": INITIAL_STATES,
    },
    HELD: {
        "reconciled": (RUNNING,),
        "released": (SCHEDULED, BLOCKED, READY),
        "parked": (HELD,),
        "failing": (READY,),
        "absolved": (READY,),
        "raised": (HELD,),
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
        "raised": (SCHEDULED,),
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
        "raised": (BLOCKED,),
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
        "raised": (READY,),
        "prioritized": (READY,),
        "restoring": (READY,),
        "failed": (FAILED,),
        "cancelled": (CANCELLED,),
    },
    RUNNING: {
        "reconciled": (RUNNING,),
        "succeeded": (SUCCEEDED,),
        "raised": (RUNNING,),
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
        "again": (SCHEDULED, BLOCKED, READY),
    },
    CANCELLED: {
        "reconciled": (RUNNING,),
        "again": (SCHEDULED, BLOCKED, READY),  # only with its group: a cancelled task by itself stays so
    },
}
"""From the state before (None: not there yet), by the moment, to the states it may lead to."""

EVENT_DESCRIPTIONS: dict[str, str] = {
    "submitted": "accepted",
    "released": "set ready by a person or program",
    "absolved": "the death it was quarantined for was not one of a single peer after all",
    "scheduled": "its dependencies have ended, its earliest time is ahead",
    "ready": "nothing stands in its way any more",
    "running": "granted to a peer",
    "reconciled": "an island had run it while it was cut off; the attempt counts, and ends at once",
    "succeeded": "its result is committed",
    "retrying": "the attempt failed, another one will follow",
    "snoozed": "the handler asked to be run again later",
    "failing": "it has failed, and its failure handler is next",
    "parked": "a recovery strategy left it to a person",
    "raised": "its deadline has come and given it the highest priority",
    "prioritized": "somebody gave it another priority",
    "restoring": "somebody chose the checkpoint that the next attempt begins from",
    "checkpoint_rejected": "the attempt could not begin from this checkpoint, and takes the one before",
    "event": "what its handler wanted told, with the result it was committed with",
    "failed": "the last attempt or a dependency failed, or its total timeout ran out",
    "requeued": "the attempt was lost with its peer",
    "handed_back": "its peer gave it back",
    "quarantined": "too many peers died while they ran it",
    "cancelled": "cancelled",
    "again": "a fresh round of attempts was asked for: of a failed task, or of its group",
}


def is_valid_transition(before: State | None, moment: str, after: State) -> bool:
    """Whether the table has it."""
    return after in TRANSITIONS[before].get(moment, ())


def to_mermaid() -> str:
    """The table as a Mermaid state diagram."""
    lines = ["stateDiagram-v2"]
    for before, moments in TRANSITIONS.items():
        arrows = [(after, moment) for moment, states in moments.items() for after in states]
        lines += [f"    {before or '[*]'} --> {after}: {moment}" for after, moment in arrows]
        if before is not None and not moments:
            lines.append(f"    {before} --> [*]")
    return "\n".join(lines) + "\n"
