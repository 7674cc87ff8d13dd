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
    """The request count when the branch was created."""
    state: Literal["running", "returned", "raised"] = "running"


def follows(origin: Origin | None, step_origin: Origin | None, step_number: int) -> bool:
    """Return whether a later call from `origin` may be a reaction to the cancellation of a step.

    Such a call, for example a rollback, must wait until the cancelled step has stopped. `step_origin` is the branch
    that requested the step, and `step_number` is the request count at that time.

    The step's branch may react, and so may the branches that it has created since it requested the step. If the step's
    branch has ended, the same rule applies to its creator, and so on up to the first branch that is still running.
    Above a branch that has returned without an error, only the creators themselves count, and not their new branches.
    """
    owner = step_origin
    includes_new_branches = True
    while owner is not None:
        if origin is owner or (includes_new_branches and _descends_from(origin, owner, step_number)):
            return True
        if owner.state == "running":
            return False
        if owner.state == "returned":  # No error has reached the creator, so its new branches usually do other work.
            includes_new_branches = False
        owner = owner.creator
    return False


def _descends_from(origin: Origin | None, ancestor: Origin, since: int) -> bool:
    """Return whether the branch `origin` is, or descends from, one that the branch `ancestor` has created.

    Only the branches that were created at the request count `since` or later are considered.
    """
    while origin is not None and origin.created_at >= since:
        if origin.creator is ancestor:
            return True
        origin = origin.creator
    return False
