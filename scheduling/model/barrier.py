"""Types and limits of barriers, shared by the HTTP API, the Raft log and handlers."""

from typing import Annotated, Literal

from msgspec import Meta

PARTIES_MAX = 100_000
MAX_BARRIER_TIMEOUT_MS = 7 * 24 * 3600 * 1000
DEFAULT_RETENTION_MS = 10 * 60 * 1000
"""How long a barrier's outcome remains readable by default."""
MAX_RETENTION_MS = 30 * 24 * 3600 * 1000

OnDeath = Literal["break", "shrink"]
"""What happens when a party fails: `break` fails all waiters, and `shrink` lets them pass without that party."""
BarrierStyle = Literal["cyclic", "once", "double"]
"""How a barrier behaves once all participants have arrived.

A `cyclic` barrier resets for another round. A `once` barrier lets all later arrivals pass immediately. At a `double`
barrier, the participants wait for each other again before they leave.
"""
Party = Annotated[str, Meta(min_length=1, max_length=128)]
Parties = Annotated[int, Meta(ge=1, le=PARTIES_MAX)]
BarrierTimeoutMs = Annotated[int, Meta(ge=1, le=MAX_BARRIER_TIMEOUT_MS)]
RetentionMs = Annotated[int, Meta(ge=0, le=MAX_RETENTION_MS)]
