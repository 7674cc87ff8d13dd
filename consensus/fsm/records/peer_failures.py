"""The stored record of a peer failure."""

from typing import Literal

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, TaskId

PeerFailureKind = Literal["silent", "restarted"]
"""How a peer failure was detected.

- `silent`: the peer's session expired, because the peer crashed, hung or was cut off by a network partition.
- `restarted`: the peer restarted before its session expired, which aborted its running attempts.
"""
FailoverPlan = Literal["none", "elsewhere", "await"]
"""What happens to the tasks that a failed peer was running.

- `none`: no tasks need to run again.
- `elsewhere`: other peers can run them.
- `await`: some tasks must wait until a peer with their handler is available.
"""


class PeerFailure(msgspec.Struct, array_like=True):
    """A report on a peer failure: which tasks it interrupted and how far they have recovered.

    Times and estimates are 0 while they are unknown.
    """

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
    """Number of the peer's running tasks that were put on hold because they may have crashed it."""
    dependents: Count
    """Number of unfinished tasks that depend on the tasks that the failed peer was running."""
    unserved: list[str]
    """Sorted names of the handlers that the interrupted tasks need and that no remaining peer provides."""
    plan: FailoverPlan
    expected_ms: Ms
    """Estimate, made at the time of failure, of how long it takes until all lost tasks run again."""
    open: list[TaskId]
    """Sorted IDs of the tasks that the failure interrupted and that are still waiting to run again."""
    recovered_elapsed: Instant = 0
    returned_elapsed: Instant = 0
    """Cluster monotonic time (ms) at which the peer opened a new session."""
