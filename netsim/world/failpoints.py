"""Count failpoint hits, and kill a process when it reaches an armed failpoint.

Invariants:
- Every failpoint and disk operation is counted by name. A soak test fails if one is never reached.
- An armed failpoint fires once. `Killed` unwinds the peer's stack, so none of its code continues.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Protocol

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


class FailpointHost(Protocol):
    """A host. `armed` is the failpoint at which its process will be killed, or None."""

    id: str
    armed: str | None


class FailpointCounter(Protocol):
    """Counts the hits of each failpoint across all hosts."""

    reached: Counter[str]


class SimFailpoints:
    """Implements the failpoint interface for one peer and its disk."""

    def __init__(self, world: FailpointCounter, host: FailpointHost) -> None:
        self._reached = world.reached
        self._host = host

    def hit(self, point: str) -> None:
        self._reached[point] += 1
        if self._host.armed == point:
            self._host.armed = None
            raise Killed(self._host.id, point)

    def before_disk_op(self, op: DiskOp) -> None:
        self.hit(DISK_FAILPOINTS[type(op)])
