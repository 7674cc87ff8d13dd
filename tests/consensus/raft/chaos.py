"""Seeded fault injection for a `LabCluster`."""

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId
from tests.consensus.raft.lab import LabCluster


class LabChaos:
    """Generates writes and faults at random times until `quiet` is set."""

    def __init__(self, world: LabCluster, *, faults: tuple[str, ...], every_s: float, client_s: float) -> None:
        self.world = world
        self.faults = faults
        self.every_s = every_s
        self.client_s = client_s
        self.quiet = False
        self.done: dict[str, int] = {}
        self._number = 0
        world.after(1.0, self._client)
        world.after(1.5, self._fault)

    def _client(self) -> None:
        if self.quiet:
            return
        world = self.world
        for _ in range(world.rng.choice((1, 1, 2, 5, 20))):
            self._number += 1
            leaders = [node for node in world.up() if node.r.role == "leader"]
            if leaders:
                size = world.rng.choice((0, 10, 100, 700))
                world.propose_at(world.rng.choice(leaders), b"%d" % self._number + b"." * size)
        world.after(world.rng.expovariate(1 / self.client_s), self._client)

    def _fault(self) -> None:
        if self.quiet:
            return
        world, rng = self.world, self.world.rng
        fault = rng.choice(self.faults)
        self.done[fault] = self.done.get(fault, 0) + 1
        peer = rng.choice(world.ids)
        leader = world.leader()
        if leader is not None and rng.random() < 0.5:
            peer = leader.peer
        getattr(self, f"_{fault}")(peer)
        world.after(rng.expovariate(1 / self.every_s), self._fault)

    def _crash_and_restart(self, peer: PeerId, *, power: bool) -> None:
        world = self.world
        if not world.nodes[peer].up:
            return
        world.kill(peer, power=power)
        world.after(world.rng.uniform(0.05, 3.0), lambda: self._up(peer))

    def _up(self, peer: PeerId) -> None:
        if not self.world.nodes[peer].up:
            self.world.restart(peer)

    def _kill(self, peer: PeerId) -> None:
        self._crash_and_restart(peer, power=False)

    def _power(self, peer: PeerId) -> None:
        self._crash_and_restart(peer, power=True)

    def _blackout(self, peer: PeerId) -> None:
        for member in self.world.ids:
            self._crash_and_restart(member, power=True)

    def _drop(self, peer: PeerId) -> None:
        self.world.drop(peer, self.world.rng.choice([other for other in self.world.ids if other != peer]))

    def _isolate(self, peer: PeerId) -> None:
        self.world.partition((peer,), [other for other in self.world.ids if other != peer])
        self.world.after(self.world.rng.uniform(0.3, 4.0), self.world.heal)

    def _one_way(self, peer: PeerId) -> None:
        """Drop a peer's inbound or outbound messages while its connections stay open."""
        inbound = self.world.rng.random() < 0.5
        for other in self.world.ids:
            if other != peer:
                self.world.blocked.add((other, peer) if inbound else (peer, other))
        self.world.after(self.world.rng.uniform(0.3, 3.0), self.world.heal)

    def _slow_disk(self, peer: PeerId) -> None:
        node = self.world.nodes[peer]
        node.flush_s = (0.05, 0.3)

        def restore() -> None:
            node.flush_s = (0.0002, 0.002)

        self.world.after(self.world.rng.uniform(0.5, 3.0), restore)

    def _slow_net(self, peer: PeerId) -> None:
        self.world.delay_s = (0.05, 0.3)

        def restore() -> None:
            self.world.delay_s = (0.0005, 0.005)

        self.world.after(self.world.rng.uniform(0.5, 3.0), restore)

    def _compact(self, peer: PeerId) -> None:
        node = self.world.nodes[peer]
        if node.up:
            node.r.compaction.request_snapshot()
            node.schedule_step()

    def _transfer(self, peer: PeerId) -> None:
        node = self.world.nodes[peer]
        if node.up:
            node.r.transfer(None)
            node.schedule_step()

    def _wipe(self, peer: PeerId) -> None:
        """Wipe a disk, but only if all peers are voters, so that a majority of the disks survives."""
        world = self.world
        settled = all(node.up and node.r.is_voter(node.peer) for node in world.nodes.values())
        leader = world.leader()
        if not settled or leader is None or leader.r.config.index > leader.r.commit_index:
            return
        world.wipe(peer)
        world.after(world.rng.uniform(0.05, 2.0), lambda: self._up(peer))

    def _member(self, peer: PeerId) -> None:
        """Request a random membership change for the peer."""
        for node in self.world.up():
            if node.r.leading:
                node.r.change(ConfChange(peer, self.world.rng.choice(("voter", "voter", "nonvoter", None))))
                node.schedule_step()

    def heal(self) -> None:
        """Stop injecting faults, restart all peers and restore normal latencies."""
        self.quiet = True
        world = self.world
        world.heal()
        world.delay_s = (0.0005, 0.005)
        for node in world.nodes.values():
            node.flush_s = (0.0002, 0.002)
            if not node.up:
                world.restart(node.peer)
        world.run(4.0)
        self._add_all_members()

    def _add_all_members(self) -> None:
        """Add removed peers back, so that all logs can be compared at the end."""
        world = self.world
        until = world.now + 60.0
        while outside := sorted(set(world.ids) - world.wait_for_leader(60.0).r.config.members.keys()):
            assert world.now < until, f"{outside} did not become members"
            world.wait_for_leader().r.change(ConfChange(outside[0], "voter"))
            world.run(0.2)

    def converge(self) -> None:
        """Heal the cluster, and check that all peers apply a new entry within a minute and have equal logs."""
        world = self.world
        self.heal()
        world.wait_for_leader(60.0)
        self._number += 1
        last = b"last %d" % self._number
        world.until(lambda: world.propose(last), 30.0, "a leader accepts an entry")
        world.until(
            lambda: all(node.toy.items and node.toy.items[-1][2] == last for node in world.up()),
            60.0,
            f"all peers apply the entry: {[(node.peer, node.r.role, node.r.applied_index) for node in world.up()]}",
        )
        world.check_all()
