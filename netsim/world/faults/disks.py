"""Disk faults, including those that use a copy of a data directory, as a hypervisor's snapshots and clones do."""

from collections.abc import Callable
from copy import deepcopy

from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.cluster import Rollback, SimCluster
from quorate.netsim.world.disk import SimDisk
from quorate.netsim.world.faults.base import EndFault, FaultKind
from quorate.netsim.world.history import SimHistory
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.peer_config import create_peer

MAX_BITS = 10_000.0
MAX_FLUSH_DELAY_S = 600.0


class Wipe(FaultKind):
    """Replaces a peer's disk with an empty one and restarts it after `for_s`.

    The fault is skipped unless the cluster can tolerate losing the disk (`SimCluster.may_lose_disk`).
    """

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = self.targets(world)[:1]
        if not peers or not world.may_lose_disk(peers[0]):
            return None
        world.keep_down(peers[0])
        world.wipe(peers[0])
        return lambda: world.allow_restart(peers[0])


class BitRot(FaultKind):
    """Kills a peer, flips `amount` bits (default 3) in one of its files, and restarts it after `for_s` seconds.

    The fault is skipped unless the cluster can tolerate losing that peer's data (`SimCluster.may_lose_disk`).
    """

    bounds = (1.0, MAX_BITS)

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = self.targets(world)[:1]
        if not peers or not world.may_lose_disk(peers[0]):
            return None
        host = world.hosts[peers[0]]
        world.keep_down(host.id)
        world.kill(host.id)
        host.disk.flip_bits(self.rng, int(self.amount_or(3.0)))
        return lambda: world.allow_restart(host.id)


class DiskSlow(FaultKind):
    """Adds `amount` seconds (default 0.05) to every flush."""

    bounds = (0.0, MAX_FLUSH_DELAY_S)

    def inject(self, world: SimCluster) -> EndFault | None:
        added = self.amount_or(0.05)
        disks = [world.hosts[peer].disk for peer in self.targets(world)]
        for disk in disks:
            disk.added_s.append(added)

        def restore() -> None:
            for disk in disks:
                disk.added_s.remove(added)

        return restore if disks else None


class DiskHang(FaultKind):
    """Keeps flushes from completing until the fault ends. With `amount: history`, only the task history hangs."""

    choices = frozenset(("all", "history"))

    def inject(self, world: SimCluster) -> EndFault | None:
        hosts = [world.hosts[peer] for peer in self.targets(world)]

        def add_hangs(count: int) -> None:
            for host in hosts:
                host.history.hangs += count
                host.disk.hangs += 0 if self.fault.amount == "history" else count

        add_hangs(1)
        return (lambda: add_hangs(-1)) if hosts else None


class DiskError(FaultKind):
    """Fails the next flush with EIO, which stops the peer. It restarts with a healthy disk after `for_s`."""

    def inject(self, world: SimCluster) -> EndFault | None:
        live = {host.id for host in world.live()}
        hosts = [world.hosts[peer] for peer in self.targets(world) if peer in live]
        for host in hosts:
            world.keep_down(host.id)
            host.disk.fail_next = "EIO"

        def restore() -> None:
            for host in hosts:
                host.disk.fail_next = None
                world.allow_restart(host.id)

        return restore if hosts else None


class DiskFull(FaultKind):
    """Simulates a full disk in one of two modes, which the fault's `amount` field selects.

    In the mode `floor` (the default), the disk reports less free space than the peer requires, so the peer rejects
    submissions but keeps running. In the mode `enospc`, creating a file also fails, which stops the peer.
    """

    choices = frozenset(("floor", "enospc"))

    def inject(self, world: SimCluster) -> EndFault | None:
        peers = self.targets(world)
        is_enospc = self.fault.amount == "enospc"
        for peer in peers:
            disk = world.hosts[peer].disk
            disk.full += is_enospc
            disk.low_space += 1
            world.keep_down(peer)

        def restore() -> None:
            for peer in peers:
                disk = world.hosts[peer].disk
                disk.full -= is_enospc
                disk.low_space -= 1
                world.allow_restart(peer)

        return restore if peers else None


POLL_S = 0.05
DIAL_INTERVAL_S = 0.2


class Revert(FaultKind):
    """Copies a peer's data directory, and after `for_s` kills the peer and restarts it from the copy.

    If `amount` is `stopped`, the peer is restarted when the copy is taken. The default is `running`.

    No protocol survives a rollback that loses data and that nobody can detect. The rollback therefore waits until the
    cluster can lose the disk, and every other peer either knows of a later process or has all of the peer's log.
    """

    choices = frozenset(("running", "stopped"))
    counted_when_triggered = True

    def inject(self, world: SimCluster) -> EndFault | None:
        host = next((world.hosts[peer] for peer in self.targets(world)), None)
        if host is None or host.peer is None:
            return None
        copy = _Copy(world, host, host.peer)
        if self.fault.amount == "stopped":
            world.keep_down(host.id)
            world.kill(host.id)
            world.allow_restart(host.id)
        copy.poll()
        return copy.request_rollback


class _Copy:
    def __init__(self, world: SimCluster, host: SimHost, peer: Peer) -> None:
        self._world = world
        self._host = host
        self._others = [other for other in world.hosts.values() if other is not host]
        self._revert = world.take_image(host.id)
        self._boot_id, self._wipes = host.boot_id, host.disk.wipes
        self._disk, self._config, self._last_index = peer.raft.disk_id, peer.raft.config, peer.raft.last_index
        self._installs = peer.raft.counters.snapshots_installed
        self._flushes: dict[tuple[PeerId, int], int] = {}
        """For each process of another peer, its disk's flush count when it was first seen connected to a later run."""
        self._informed: dict[PeerId, int] = {}
        """The wipe count of each disk that records a later run."""
        self._is_due = False

    def request_rollback(self) -> None:
        self._is_due = True

    def poll(self) -> None:
        world, host = self._world, self._host
        if world.healed_at <= world.now or host.disk.wipes != self._wipes:
            return
        for other in self._others:
            if self._has_stored_later_run(other):
                self._informed[other.id] = other.disk.wipes
        witnesses = self._find_witnesses() if self._is_due and self._is_cluster_intact() else None
        if witnesses is None:
            world.after(POLL_S, self.poll)
            return
        world.injected["revert"] += 1
        world.keep_down(host.id)
        self._revert()
        world.rollbacks[host.id] = Rollback(self._disk, witnesses)
        world.allow_restart(host.id)

    def _is_cluster_intact(self) -> bool:
        """Return whether all peers are running, and their membership has not changed since the copy."""
        return self._world.may_lose_disk(self._host.id) and all(
            host.peer is not None and host.peer.raft.contacts.committed == host.peer.raft.config == self._config
            for host in self._world.hosts.values()
        )

    def _find_witnesses(self) -> dict[PeerId, int | None] | None:
        """Return the peers that must detect a rollback at this instant, or None if it could do undetectable harm."""
        assert self._host.peer is not None
        if all(self._informed.get(other.id) == other.disk.wipes for other in self._others):
            return dict.fromkeys(other.id for other in self._others)
        raft, leader = self._host.peer.raft, self._world.leader()
        if leader is None or not all(_follows(host.peer, leader, raft.last_index) for host in self._others):
            return None
        if raft.term != leader.raft.term:
            return None
        progress = leader.raft.follower_progress(self._host.id)
        has_appended = self._host.boot_id == self._boot_id and raft.counters.snapshots_installed == self._installs
        if has_appended and progress is not None and progress.match > self._last_index:
            return {leader.id: self._world.hosts[leader.id].boot_id}
        return {}

    def _has_stored_later_run(self, other: SimHost) -> bool:
        if self._host.boot_id == self._boot_id or not self._world.network.links[other.id, self._host.id].connection:
            return False
        # The first flush may have begun before the connection was established.
        return other.disk.flushes >= self._flushes.setdefault((other.id, other.boot_id), other.disk.flushes) + 2


def _follows(peer: Peer | None, leader: Peer, index: int) -> bool:
    """Return whether a peer has flushed the log of `leader` up to `index`, and an entry of its term."""
    if peer is None:
        return False
    raft = peer.raft
    is_current = raft.term == raft.log.last_term == leader.raft.term
    return is_current and raft.flushed_index >= max(index, leader.raft.first_of_term)


class Clone(FaultKind):
    """Starts a second process from a copy of a running peer's data directory, which dials the other peers for `for_s`.

    The clone dials only the peers that must reject it: those that are connected to the original, and those that have
    already called it a clone. To any other peer, it would be a rollback.
    """

    def inject(self, world: SimCluster) -> EndFault | None:
        host = next((world.hosts[peer] for peer in self.targets(world)), None)
        if host is None or host.peer is None:
            return None
        disk = SimDisk(world.after, self.rng)
        disk.files = deepcopy(host.disk.files)
        ports = replace(
            host.peer.ports, disk=disk, history=SimHistory(world.after), entropy=self.rng, failpoints=NO_FAILPOINTS
        )
        clone = create_peer(world.settings_of(host.id), ports, bootstrap=False)
        clone.open()
        return _dial_until_stopped(world, clone.hello())


def _dial_until_stopped(world: SimCluster, hello: Hello) -> Callable[[], None]:
    is_running = True
    certain: set[tuple[PeerId, int]] = set()

    def dial() -> None:
        if not is_running:
            return
        world.after(DIAL_INTERVAL_S, dial)
        for host in world.live():
            link, process = world.network.links.get((host.id, hello.peer)), (host.id, host.boot_id)
            if host.peer is None or link is None or not (link.connection or process in certain):
                continue
            world.wake(host.id)
            reason = host.peer.on_hello(hello)
            if reason is None:
                world.admitted_clones.append(f"peer {host.id} accepted a clone of {hello.peer}")
            elif "is a clone" in reason:
                certain.add(process)

    def stop() -> None:
        nonlocal is_running
        is_running = False

    dial()
    return stop
