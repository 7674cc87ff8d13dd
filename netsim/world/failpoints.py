"""The failpoints of a simulation, at which a process can be killed.

Invariants:
- Every failpoint and disk operation is counted by name. A soak test fails if one is never reached.
- An armed failpoint fires once. `Killed` unwinds the peer's stack, so none of its code continues.
"""

from collections.abc import Mapping

from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write
from quorate.netsim.scenario.streams import FAILPOINT_ORDER

DISK_FAILPOINTS: Mapping[type[DiskOp], str] = {
    Create: "disk.create",
    Write: "disk.write",
    Sync: "disk.sync",
    Rename: "disk.rename",
    Remove: "disk.remove",
}
"""The failpoint that is hit just before each kind of disk operation."""

ALL_FAILPOINTS = frozenset(FAILPOINTS) | frozenset(DISK_FAILPOINTS.values())


ISLAND_FAILPOINTS = tuple(point for point in FAILPOINT_ORDER if point.startswith(("outbox.", "offline.")))
"""Failpoints that are reached only if the workload submits tasks to a peer's local outbox."""


class Killed(BaseException):
    """Raised to kill a process at a failpoint. It is a `BaseException`, so `except Exception` cannot catch it."""

    def __init__(self, peer: str, point: str) -> None:
        super().__init__(f"{peer} was killed at {point}")
        self.peer = peer
        self.point = point
