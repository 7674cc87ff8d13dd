"""What is kept of invitations to join."""

from typing import Literal

import msgspec

from quorate.scheduling.model.task import Count


class JoinTokenRecord(msgspec.Struct, frozen=True, array_like=True):
    name: str
    secret: bytes
    """SHA-256 of it."""
    uses: Count
    """As many newcomers may come with it, those that have come included."""
    until_ms: Count
    """Unix ms by the stamps of the log."""
    role: Literal["voter", "nonvoter"]
    by: str
    joined: dict[str, bytes] = {}
    """Who came with it: peer id -> SHA-256 of that newcomer's secret."""
