"""The stored record of a peer failure."""

from typing import Literal

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, TaskId

PeerFailureKind = Literal["silent", "restarted"]
"""`silent`: the session expired because the peer crashed, hung or was partitioned.

`restarted`: the peer restarted, losing its attempts, before its session expired.
"""
FailoverPlan = Literal["none", "elsewhere", "await"]
"""`none`: no tasks need to run again.

`elsewhere`: other peers can run them. `await`: some tasks must wait for a peer that has their handler.
"""


class PeerFailure(msgspec.Struct, array_like=True):
    """The impact of a peer failure, the failover plan and its progress. Unknown values are 0."""

    number: Count
    peer: str
    incarnation: Count
    kind: PeerFailureKind
    stamp: HlcTimestamp
    at_elapsed: Instant
    correlated: bool
    """Whether the peer probably failed together with another peer."""
    lost: Count
    """Number of attempts that the peer was running."""
    quarantined: Count
    """Number of the lost tasks that are held because they may have crashed the peer."""
    dependents: Count
    """Number of unfinished tasks that depend on the lost tasks."""
    unserved: list[str]
    """Sorted names of the lost tasks' handlers that no other peer provides."""
    plan: FailoverPlan
    expected_ms: Ms
    """Estimate, made at the time of failure, of how long it takes until all lost tasks run again."""
    open: list[TaskId]
    """Sorted IDs of the lost tasks that have neither restarted nor ended."""
    recovered_elapsed: Instant = 0
    returned_elapsed: Instant = 0
    """Cluster time (ms) at which the peer opened a new session."""
