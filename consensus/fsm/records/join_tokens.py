"""The stored record of a join token."""

from typing import Literal

import msgspec

from quorate.scheduling.model.task import Count


class JoinTokenRecord(msgspec.Struct, frozen=True, array_like=True):
    name: str
    secret: bytes
    """SHA-256 digest of the token's secret."""
    uses: Count
    """Total number of peers that may join with this token."""
    until_age: Count
    """The age of the cluster (ms) at which the token expires, so that a clock correction cannot extend it."""
    role: Literal["voter", "nonvoter"]
    by: str
    joined: dict[str, bytes] = {}
    """For each peer that joined with this token, the SHA-256 digest of that peer's own secret."""
