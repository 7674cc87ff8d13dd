"""Decide which calls must wait for a step that the code has cancelled, but that is still running.

The wait for a cancelled step ends at once, so the code may request a rollback while a thread of that step still works.
The calls that *follow* the step wait for it, and those of unrelated branches do not.

Invariant: the decision only delays a call, so no replay depends on it.
"""

from dataclasses import dataclass
from typing import Literal


@dataclass(eq=False, slots=True)
class Origin:
    """The branch of an async function that requests a call."""

    creator: "Origin | None"
    created_at: int
    """How many calls the code had requested when the branch was created."""
    state: Literal["running", "returned", "raised"] = "running"


def follows(origin: Origin | None, step_origin: Origin | None, step_number: int) -> bool:
    """Return whether a later call from `origin` may be a reaction to the cancellation of a step.

    That is true for the step's branch and for the branches that it has created since. A branch that has ended passes
    this on to its creator. If it has returned, the creator's new branches are exempt, because they are usually the
    handlers of other requests.
    """
    includes_new_branches, owner = True, step_origin
    while owner is not None:
        if origin is owner or (includes_new_branches and _descends_from(origin, owner, step_number)):
            return True
        if owner.state == "running":
            return False
        includes_new_branches &= owner.state == "raised"
        owner = owner.creator
    return False


def _descends_from(origin: Origin | None, ancestor: Origin, since: int) -> bool:
    while origin is not None and origin.created_at >= since:
        if origin.creator is ancestor:
            return True
        origin = origin.creator
    return False
