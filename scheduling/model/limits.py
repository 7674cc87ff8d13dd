"""Bounds and enumerations that API requests and log commands share, so that both accept the same values."""

from typing import Literal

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
