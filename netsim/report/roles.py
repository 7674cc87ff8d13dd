"""Determine which peers a recorded fault affected when it named its targets by role, such as `leader`."""

from collections.abc import Iterable
from typing import NamedTuple

from quorate.netsim.scenario.trace import TraceEvent

DOWN_EVENTS = ("kill", "power", "wipe", "freeze")
UP_EVENTS = ("start", "thaw")
LINK_FAULTS = (
    "partition",
    "partial",
    "one_way",
    "drop",
    "half_open",
    "stall",
    "slow_link",
    "stale_frames",
    "bandwidth_limit",
)
"""Fault kinds that affect the links between peers."""
INSTANT_FAULTS = (
    "drop",
    "stale_frames",
    "torn_write",
    "kill_all",
    "power_all",
    "rolling_restart",
    "kill_twice",
    "transfer",
    "member",
    "revoke",
    "impostor",
    "overload",
    "kill_at",
    "power_at",
    "revert",
    "bit_rot",
    "disk_error",
)
"""Fault kinds for which reports show only the start.

The end of such a fault either changes nothing or is already shown as the restart of a peer.
"""


class FaultTargets(NamedTuple):
    """The peers that a fault affected. `to` is set only for link faults."""

    on: tuple[str, ...]
    to: tuple[str, ...]


class RoleTracker:
    """Tracks the live peers and the leader from trace events, which must be observed in order."""

    def __init__(self, peers: Iterable[str]) -> None:
        self._peers = tuple(peers)
        self._live: set[str] = set()
        self._leader_terms: dict[str, int] = {}
        """The term of each peer that considers itself the leader."""

    def observe(self, event: TraceEvent) -> None:
        if event.kind in DOWN_EVENTS:
            self._live.discard(event.peer)
        elif event.kind in UP_EVENTS:
            self._live.add(event.peer)
        if event.kind in (*DOWN_EVENTS[:-1], "start"):
            self._leader_terms.pop(event.peer, None)
        elif event.kind == "role":
            self._leader_terms.pop(event.peer, None)
            if event.fields.get("role") == "leader":
                self._leader_terms[event.peer] = int(event.fields.get("term", 0))

    def targets_of(self, fault: TraceEvent) -> FaultTargets:
        on = self._resolve(str(fault.fields.get("on", "")), ()) or self._peers
        if fault.fields.get("do") not in LINK_FAULTS:
            return FaultTargets(on, ())
        to = self._resolve(str(fault.fields.get("to", "others")), on)
        return FaultTargets(on, tuple(peer for peer in to if peer not in on))

    def _resolve(self, names: str, targets: tuple[str, ...]) -> tuple[str, ...]:
        found: set[str] = set()
        for name in names.replace(",", " ").split():
            match name:
                case "leader":
                    found.add(self._leader())
                case "follower":
                    leader = self._leader()
                    found.update([peer for peer in self._peers if peer in self._live and peer != leader][:1])
                case "all":
                    found.update(self._peers)
                case "others":
                    found.update(peer for peer in self._peers if peer not in targets)
                case _:
                    found.add(name)
        return tuple(peer for peer in self._peers if peer in found)

    def _leader(self) -> str:
        """Return the live leader with the highest term, or an empty string."""
        leaders = [peer for peer in self._leader_terms if peer in self._live]
        return max(leaders, key=lambda peer: self._leader_terms[peer], default="")


def peers_of(events: Iterable[TraceEvent]) -> tuple[str, ...]:
    """Return all peers that started during the run."""
    return tuple(sorted({event.peer for event in events if event.kind == "start"}))
