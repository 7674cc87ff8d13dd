"""Inject faults at a scheduled time, at a failpoint or for the duration of a `with` block."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.faults.registry import ActiveFault, inject_fault

if TYPE_CHECKING:
    from quorate.netsim.world.network import SimNetwork
    from quorate.netsim.world.world import World


class FaultInjector:
    """The mixin that gives `World` its fault injection methods."""

    now: float
    network: "SimNetwork"

    def __init__(self) -> None:
        self._active: list[ActiveFault] = []
        self._fault_count = 0
        self.aimed_faults: dict[str, list[Fault]] = {}
        """The faults that are waiting for a peer to pass a failpoint, by failpoint."""

    @property
    def active_faults(self) -> list[ActiveFault]:
        return [active for active in self._active if active.is_active]

    def inject(self, fault: Fault) -> ActiveFault | None:
        """Inject a fault now, and return a handle that ends it, or None if no peer matches the fault's target.

        If `fault.for_s` is set, the fault ends automatically after that many seconds.
        """
        world = cast("World", self)  # Only `World` uses this mixin.
        self._fault_count += 1
        active = inject_fault(world, fault, self._fault_count)
        if active is not None:
            self._active = [other for other in self._active if other.is_active]
            self._active.append(active)
            if fault.for_s is not None:
                world.after(fault.for_s, active.end)
        return active

    def schedule_fault(self, fault: Fault) -> None:
        """Schedule a fault for injection at `fault.at`, or at the first `fault.when` after that time."""
        cast("World", self).after(fault.at - self.now, self._aim if fault.when else self._inject_now, fault)

    def _aim(self, fault: Fault) -> None:
        self.aimed_faults.setdefault(fault.when, []).append(fault)

    def trigger_faults(self, point: str, trigger: PeerId) -> None:
        """Inject the faults that are aimed at a failpoint, once the peer that is passing it has returned."""
        world = cast("World", self)
        roles = {"trigger": [trigger], "others": [peer for peer in world.ids if peer != trigger]}
        for fault in self.aimed_faults.pop(point):
            on = tuple(peer for name in fault.on for peer in roles.get(name, [name]))
            to = tuple(trigger if name == "trigger" else name for name in fault.to)
            world.after(0.0, self._inject_now, replace(fault, on=on, to=to))

    def _inject_now(self, fault: Fault) -> None:
        self.inject(fault)

    def end_faults(self) -> None:
        """End all active faults, and discard those that are still waiting for a failpoint."""
        self.aimed_faults.clear()
        faults, self._active = self._active, []
        for active in faults:
            active.end()

    @contextmanager
    def with_fault(self, fault: Fault) -> Iterator[None]:
        """Keep a fault active for the duration of the block."""
        active = self.inject(fault)
        assert active is not None, f"cannot inject the fault, because it applies to no peer right now: {fault}"
        try:
            yield
        finally:
            active.end()

    @contextmanager
    def partition(self, *side: PeerId) -> Iterator[None]:
        """Partition the given peers from all other peers, in both directions."""
        with self.with_fault(Fault(at=self.now, do="partition", on=side)):
            yield

    @contextmanager
    def one_way(self, source: PeerId, target: PeerId) -> Iterator[None]:
        """Block traffic from `source` to `target`."""
        with self.with_fault(Fault(at=self.now, do="one_way", on=(source,), to=(target,))):
            yield

    @contextmanager
    def partial(self, peer: PeerId, other: PeerId) -> Iterator[None]:
        """Block traffic between two peers, while the other peers can still reach both."""
        with self.with_fault(Fault(at=self.now, do="partial", on=(peer,), to=(other,))):
            yield

    @contextmanager
    def stalled(self, source: PeerId, target: PeerId) -> Iterator[None]:
        """Buffer traffic from `source` to `target` and deliver it when the block exits."""
        with self.with_fault(Fault(at=self.now, do="stall", on=(source,), to=(target,))):
            yield

    @contextmanager
    def slow_link(self, peer: PeerId, other: PeerId, added_s: float) -> Iterator[None]:
        """Add `added_s` seconds of latency in each direction between two peers."""
        with self.with_fault(Fault(at=self.now, do="slow_link", on=(peer,), to=(other,), amount=added_s)):
            yield

    @contextmanager
    def slow_disk(self, peer: PeerId, added_s: float) -> Iterator[None]:
        """Add `added_s` seconds to every flush of a peer's disk."""
        with self.with_fault(Fault(at=self.now, do="disk_slow", on=(peer,), amount=added_s)):
            yield

    @contextmanager
    def frozen(self, *peers: PeerId) -> Iterator[None]:
        """Suspend the given peers and resume them when the block exits."""
        with self.with_fault(Fault(at=self.now, do="freeze", on=peers)):
            yield

    @contextmanager
    def down(self, *peers: PeerId) -> Iterator[None]:
        """Kill the given peers and restart them when the block exits."""
        with self.with_fault(Fault(at=self.now, do="kill", on=peers)):
            yield

    def block_links(self, links: Sequence[tuple[PeerId, PeerId]]) -> None:
        """Block the given links in both directions until `unblock_links` is called."""
        for a, b in links:
            self.network.block(a, b)
            self.network.block(b, a)

    def unblock_links(self, links: Sequence[tuple[PeerId, PeerId]]) -> None:
        for a, b in links:
            self.network.unblock(a, b)
            self.network.unblock(b, a)
