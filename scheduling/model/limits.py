"""Bounds and enumerations that API requests and log commands share, so that both accept the same values."""

from typing import Annotated, Literal

from msgspec import Meta

MIN_TTL_MS = 1_000
"""Shortest time to live of a client session."""
MAX_TTL_MS = 24 * 3600 * 1000
"""Longest time to live of a client session."""
MAX_LOCK_NAMES = 16
"""Maximum number of locks that one request can acquire together."""
MAX_VOTERS = 1_000
MAX_VOTER_WEIGHT = 1_000_000
MAX_WEIGHT = 1_000
"""Maximum fair-share weight of a namespace or queue."""
MAX_QUEUE_WEIGHTS = 1_000
"""Maximum number of weighted queues in a namespace."""
MAX_ROLLOUT_TARGETS = 100
"""Maximum number of namespaces, and of peers, that a rollout can list."""

PrimitiveKind = Literal["lock", "semaphore", "election", "membership", "ring"]
ConflictResolution = Literal["cluster", "island", "merge", "compensate"]
"""An operator's decision on the conflicting results of a task after a network partition.

`cluster` keeps the majority's result, `island` keeps the minority's, `merge` combines both, and `compensate` undoes the
minority's run.
"""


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
