"""Parsing and validation of fencing tokens."""

import os

from quorate.errors import LeaseLostError

MAX_FENCE_DIGITS = 18
"""The maximum length of a fencing token. Longer numbers may not fit in a 64-bit database integer."""


class FenceRejectedError(LeaseLostError):
    """A guarded resource rejected a stale or missing fencing token.

    Attributes:
        fence: The token that the caller presented, if any.
        highest: The highest token that the resource has seen, or None if it was not read.
    """

    def __init__(self, resource: str, fence: int | None, highest: int | None = None) -> None:
        self.fence = fence
        self.highest = highest
        problem = "missing fencing token" if fence is None else f"stale fencing token {fence}"
        seen = "" if highest is None else f"; the highest seen is {highest}"
        super().__init__(f"{resource}: {problem}{seen}")


def require_fence(resource: str, fence: object) -> int:
    """Validate a token, raising `FenceRejectedError` for None and `TypeError` unless it is a positive integer."""
    if fence is None:
        raise FenceRejectedError(resource, None)
    if not isinstance(fence, int) or isinstance(fence, bool) or fence < 1:
        raise TypeError(f"fence: got {fence!r}, expected a positive integer such as `grant.fence`")
    return fence


def parse_fence(text: str) -> int | None:
    """Parse a fencing token, or return None if the text is not one."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= MAX_FENCE_DIGITS else None


def fence_from_env() -> int | None:
    """Read the fencing token that a supervisor such as `quorate lock` or `quorate standby` passed to this process.

    Returns:
        The value of `QUORATE_FENCE`, or None if it is unset or invalid.
    """
    return parse_fence(os.environ.get("QUORATE_FENCE", ""))
