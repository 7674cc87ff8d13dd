"""Network faults.

Each fault affects the links between the peers in `Fault.on` and the peers in `Fault.to`. `Fault.amount` is in seconds.
"""

from abc import abstractmethod

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.faults.base import EndFault, FaultKind, nothing_to_undo
from quorate.netsim.world.network import SimConnection, SimLink

Pairs = list[tuple[PeerId, PeerId]]
MAX_LINK_DELAY_S = 600.0


class LinkFault(FaultKind):
    """A fault on the links between two sets of peers."""

    has_other_side = True

    def links(self, world: SimCluster) -> list[SimLink]:
        return [world.network.links[a, b] for a in self.targets(world) for b in self.other_side(world)]


class _BlockedLinks(LinkFault):
    @abstractmethod
    def pairs(self, world: SimCluster) -> Pairs:
        """Return the (source, target) links to block."""

    def inject(self, world: SimCluster) -> EndFault | None:
        pairs = self.pairs(world)
        for source, target in pairs:
            world.network.block(source, target)

        def heal() -> None:
            for source, target in pairs:
                world.network.unblock(source, target)

        return heal if pairs else None


class Partition(_BlockedLinks):
    """Blocks all traffic between the peers in `Fault.on` and those in `Fault.to` (by default, all other peers)."""

    def pairs(self, world: SimCluster) -> Pairs:
        return [pair for a in self.targets(world) for b in self.other_side(world) for pair in ((a, b), (b, a))]


class PartialPartition(_BlockedLinks):
    """Blocks traffic between two peers, while the other peers can still reach both."""

    def pairs(self, world: SimCluster) -> Pairs:
        a, b = self.targets(world)[:1], self.other_side(world)[:1]
        return [(x, y) for x, y in ((*a, *b), (*b, *a))] if a and b else []


class OneWayPartition(_BlockedLinks):
    """Blocks traffic from the peers in `Fault.on` to those in `Fault.to`, but not in the opposite direction."""

    def pairs(self, world: SimCluster) -> Pairs:
        return [(a, b) for a in self.targets(world) for b in self.other_side(world)]


class ConnectionReset(LinkFault):
    """Resets the connections from the peers in `Fault.on` to those in `Fault.to`, losing the frames in flight."""

    has_duration = False

    def inject(self, world: SimCluster) -> EndFault | None:
        up = [link for link in self.links(world) if link.connection is not None]
        for link in up:
            world.network.drop(link.source, link.target)
        return nothing_to_undo if up else None


class HalfOpen(LinkFault):
    """Silently discards the frames that the peers in `Fault.on` send to those in `Fault.to`.

    The connections are reset when the fault ends.
    """

    def inject(self, world: SimCluster) -> EndFault | None:
        affected: list[tuple[SimLink, SimConnection]] = []
        for link in self.links(world):
            if link.connection is not None:
                link.connection.make_half_open()
                affected.append((link, link.connection))

        def reset() -> None:
            for link, connection in affected:
                if link.connection is connection:
                    world.network.drop(link.source, link.target)

        return reset if affected else None


class Stall(LinkFault):
    """Buffers frames until the fault ends, without dropping the connection."""

    def inject(self, world: SimCluster) -> EndFault | None:
        links = self.links(world)
        for link in links:
            world.network.stall(link.source, link.target)

        def resume() -> None:
            for link in links:
                world.network.unstall(link.source, link.target)

        return resume if links else None


class SlowLink(LinkFault):
    """Adds `amount` seconds (default 0.1) of latency each way between the peers in `Fault.on` and in `Fault.to`."""

    bounds = (0.0, MAX_LINK_DELAY_S)

    def inject(self, world: SimCluster) -> EndFault | None:
        added = self.amount_or(0.1)
        links = self.links(world)
        links += [world.network.links[link.target, link.source] for link in links]
        for link in links:
            link.added_s.append(added)

        def restore() -> None:
            for link in links:
                link.added_s.remove(added)

        return restore if links else None


class StaleFrames(LinkFault):
    """Stalls and resets a connection, then delivers its buffered frames `amount` seconds later (default 0.3).

    The stale frames interleave with the frames of the new connection.
    """

    bounds = (0.0, MAX_LINK_DELAY_S)
    has_duration = False

    STALL_S = 0.3

    def inject(self, world: SimCluster) -> EndFault | None:
        links = [link for link in self.links(world) if link.connection is not None]
        after = self.amount_or(0.3)
        for link in links:
            world.network.stall(link.source, link.target)
            world.after(self.rng.between(0.05, self.STALL_S), self._reconnect, world, link, link.connection, after)
        return nothing_to_undo if links else None

    @staticmethod
    def _reconnect(world: SimCluster, link: SimLink, connection: SimConnection, after_s: float) -> None:
        if link.connection is connection:
            world.network.drop(link.source, link.target, deliver_after_s=after_s)
        world.network.unstall(link.source, link.target)
