"""What is kept of the failure of a peer."""

from typing import Literal

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, TaskId

PeerFailureKind = Literal["silent", "restarted"]
"""`silent`: no sign of life for a session's time. It died, hangs, or is cut off; the log cannot tell these apart.
`restarted`: it was back, without what it had held, before that time was over."""
FailoverPlan = Literal["none", "elsewhere", "await"]
"""`none`: it held nothing. `elsewhere`: other peers run what it held. `await`: some of that can run nowhere until a
peer comes that serves it."""


class PeerFailure(msgspec.Struct, array_like=True):
    """Assessment, plan and result. What has not been reckoned is 0."""

    number: Count
    peer: str
    incarnation: Count
    kind: PeerFailureKind
    stamp: HlcTimestamp
    at_elapsed: Instant
    correlated: bool
    """Another peer was lost that had shown no life since: one calamity."""
    lost: Count
    """Attempts it was running."""
    quarantined: Count
    """... of which so many are held, as suspected of killing peers."""
    dependants: Count
    """Live tasks that wait for what it was running."""
    unserved: list[str]
    """Handlers of these that no other peer serves, in order."""
    plan: FailoverPlan
    expected_ms: Ms
    """Until all of it runs again, as reckoned when it failed."""
    open: list[TaskId]
    """What does not run again yet, and has not ended; in order."""
    recovered_elapsed: Instant = 0
    returned_elapsed: Instant = 0
    """When a session of this peer was opened again."""
