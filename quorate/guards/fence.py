"""The number that tells a holder from those who held before."""

import os

from quorate.errors import LeaseLostError

MAX_FENCE_DIGITS = 18
"""Digits. What is longer does not fit into the integers of databases."""


class FenceRejectedError(LeaseLostError):
    """Refused: somebody with a higher fence was there already, or it came without one.

    `fence`: what it came with. `highest`: what the resource has seen, None if that was not looked at.
    """

    def __init__(self, resource: str, fence: int | None, highest: int | None = None) -> None:
        self.fence = fence
        self.highest = highest
        came_with = "no fence" if fence is None else f"fence {fence}"
        seen = "" if highest is None else f"; {highest} was here already"
        super().__init__(f"{resource}: refused, it came with {came_with}{seen}")


def require_fence(resource: str, fence: object) -> int:
    """The fence, if there is one. Raises Stale for None; TypeError for what would be compared as something else."""
    if fence is None:
        raise FenceRejectedError(resource, None)
    if not isinstance(fence, int) or isinstance(fence, bool) or fence < 1:
        raise TypeError(f"fence: got {fence!r}, expected a whole number above 0, as `grant.fence` is")
    return fence


def parse_fence(text: str) -> int | None:
    """None if that is no fence."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= MAX_FENCE_DIGITS else None


def fence_from_env() -> int | None:
    """What `quorate lock`, `elect` or `standby` gave to the command it runs; None if none of them did."""
    return parse_fence(os.environ.get("QUORATE_FENCE", ""))
