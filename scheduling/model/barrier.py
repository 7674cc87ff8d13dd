"""What is said of a gathering: of a barrier, or of a latch.

Law: every number has bounds here, and so wherever it is said: over HTTP, in the log, by an attempt.
"""

from typing import Annotated, Literal

from msgspec import Meta

PARTIES_MAX = 100_000
MAX_BARRIER_TIMEOUT_MS = 7 * 24 * 3600 * 1000
DEFAULT_RETENTION_MS = 10 * 60 * 1000
"""How long an outcome is told to those who ask again, unless another time is asked for."""
MAX_RETENTION_MS = 30 * 24 * 3600 * 1000

BarrierKind = Literal["barrier", "latch"]
OnDeath = Literal["break", "shrink"]
"""What becomes of a round when one of its parties dies: none passes, or the others pass without it."""
BarrierStyle = Literal["again", "once", "double"]
"""`again`: after each round the next. `once`: having passed, it stays open. `double`: who has passed together leaves
together, too."""
Party = Annotated[str, Meta(min_length=1, max_length=128)]
Parties = Annotated[int, Meta(ge=1, le=PARTIES_MAX)]
BarrierTimeoutMs = Annotated[int, Meta(ge=1, le=MAX_BARRIER_TIMEOUT_MS)]
RetentionMs = Annotated[int, Meta(ge=0, le=MAX_RETENTION_MS)]
