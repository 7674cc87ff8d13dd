"""The simulated world: a cluster into which faults are injected at a time, at a failpoint or for a `with` block."""

import functools
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager

from msgspec.structs import replace

from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.cluster import OPERATOR_POLL_S, SimCluster
from quorate.netsim.world.faults.registry import ActiveFault, inject_fault


class World(SimCluster):
    """A simulated cluster and its faults."""

    _active: Sequence[ActiveFault] = ()
    _fault_count = 0

    @property
    def active_faults(self) -> list[ActiveFault]:
        return [active for active in self._active if active.is_active]

    def inject(self, fault: Fault) -> ActiveFault | None:
        """Inject a fault now, and return a handle that ends it, or None if no peer matches the fault's target.

        If `fault.for_s` is set, the fault ends automatically after that many seconds.
        """
        self._fault_count += 1
        active = inject_fault(self, fault, self._fault_count)
        if active is not None:
            self._active = [*self.active_faults, active]
            if fault.for_s is not None:
                self.after(fault.for_s, active.end)
        return active

    def schedule_fault(self, fault: Fault) -> None:
        """Schedule a fault for injection at `fault.at`, or at the first `fault.when` after that time."""
        self.after(fault.at - self.now, self._aim if fault.when else self.inject, fault)

    def _aim(self, fault: Fault) -> None:
        self.failpoint_watchers.setdefault(fault.when, []).append(functools.partial(self._trigger, fault))

    def _trigger(self, fault: Fault, trigger: PeerId) -> None:
        """Inject a fault that is aimed at a failpoint, once the peer that is passing it has returned."""
        roles = {"trigger": [trigger], "others": [peer for peer in self.ids if peer != trigger]}
        on = tuple(peer for name in fault.on for peer in roles.get(name, [name]))
        to = tuple(trigger if name == "trigger" else name for name in fault.to)
        self.after(0.0, self.inject, replace(fault, on=on, to=to))

    def end_faults(self) -> None:
        """End all active faults, and discard those that are still waiting for a failpoint."""
        self.failpoint_watchers.clear()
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

    def partition(self, *side: PeerId) -> AbstractContextManager[None]:
        """Partition the given peers from all other peers, in both directions."""
        return self.with_fault(Fault(at=self.now, do="partition", on=side))

    def one_way(self, source: PeerId, target: PeerId) -> AbstractContextManager[None]:
        """Block traffic from `source` to `target`."""
        return self.with_fault(Fault(at=self.now, do="one_way", on=(source,), to=(target,)))

    def partial(self, peer: PeerId, other: PeerId) -> AbstractContextManager[None]:
        """Block traffic between two peers, while the other peers can still reach both."""
        return self.with_fault(Fault(at=self.now, do="partial", on=(peer,), to=(other,)))

    def stalled(self, source: PeerId, target: PeerId) -> AbstractContextManager[None]:
        """Buffer traffic from `source` to `target` and deliver it when the block exits."""
        return self.with_fault(Fault(at=self.now, do="stall", on=(source,), to=(target,)))

    def slow_link(self, peer: PeerId, other: PeerId, added_s: float) -> AbstractContextManager[None]:
        """Add `added_s` seconds of latency in each direction between two peers."""
        return self.with_fault(Fault(at=self.now, do="slow_link", on=(peer,), to=(other,), amount=added_s))

    def slow_disk(self, peer: PeerId, added_s: float) -> AbstractContextManager[None]:
        """Add `added_s` seconds to every flush of a peer's disk."""
        return self.with_fault(Fault(at=self.now, do="disk_slow", on=(peer,), amount=added_s))

    def frozen(self, *peers: PeerId) -> AbstractContextManager[None]:
        """Suspend the given peers and resume them when the block exits."""
        return self.with_fault(Fault(at=self.now, do="freeze", on=peers))

    def down(self, *peers: PeerId) -> AbstractContextManager[None]:
        """Kill the given peers and restart them when the block exits."""
        return self.with_fault(Fault(at=self.now, do="kill", on=peers))

    def block_links(self, links: Sequence[tuple[PeerId, PeerId]]) -> None:
        """Block the given links in both directions until `unblock_links` is called."""
        for a, b in links:
            self.network.block(a, b)
            self.network.block(b, a)

    def unblock_links(self, links: Sequence[tuple[PeerId, PeerId]]) -> None:
        for a, b in links:
            self.network.unblock(a, b)
            self.network.unblock(b, a)

    # --- Healing

    def heal_everything(self) -> None:
        """End all faults and start all peers. Corrupted disks are replaced once the other peers are running."""
        self.trace.record(self.now, "heal")
        self.healed_at = self.now
        self.end_faults()
        for peer_id in self.ids:
            host = self.hosts[peer_id]
            host.armed, host.kept_down, host.disk.fail_next = None, 0, None
            host.freezes = min(host.freezes, 1)
            self.thaw(peer_id)
            host.clock.wall_offset_ms = 0
        for source, target in self.network.links:
            link = self.network.links[source, target]
            link.blocked = min(link.blocked, 1)
            self.network.unblock(source, target)
        for peer_id in self.ids:
            host = self.hosts[peer_id]
            if host.newest_level < NEWEST:
                self.install(peer_id, NEWEST)
            if host.peer is None and host.startup_error is None:
                self.try_start(peer_id)
        if self.conditions.spares or self.conditions.raft_only:
            self._add_missing_members()

    def _add_missing_members(self) -> None:
        """Add each host that is not yet a cluster member to the cluster as a voter, one host at a time."""
        leader = self.leader()
        outside = [peer for peer in self.ids if leader is None or peer not in leader.raft.config.members]
        if leader is not None and outside:
            leader.raft.change(ConfChange(outside[0], "voter"))
            self.wake(leader.id)
        # Aimed faults often leave a removal in flight, of which this leader may not know.
        if outside or self.conditions.raft_only:
            self.after(OPERATOR_POLL_S, self._add_missing_members)
