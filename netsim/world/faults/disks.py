"""Disk faults, including those that use a copy of a data directory, as a hypervisor's snapshots and clones do."""

from copy import deepcopy

from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.cluster import Rollback
from quorate.netsim.world.disk import SimDisk
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.history import SimHistory
from quorate.netsim.world.host import SimHost

POLL_S = 0.05
DIAL_INTERVAL_S = 0.2


def wipe(fault: ActiveFault) -> None:
    """Replace a peer's disk with an empty one, if the cluster can tolerate that, and restart the peer after `for_s`."""
    if fault.targets and fault.world.may_lose_disk(peer := fault.targets[0]):
        fault.keep_down(peer)
        fault.world.wipe(peer)


def flip_bits(fault: ActiveFault) -> None:
    """Kill a peer and flip `amount` bits (default 3) in one of its files, if the cluster can tolerate losing them."""
    if fault.targets and fault.world.may_lose_disk(peer := fault.targets[0]):
        fault.keep_down(peer)
        fault.world.kill(peer)
        fault.hosts[0].disk.flip_bits(fault.rng, int(fault.amount_or(3.0)))


def damage_blobs(fault: ActiveFault) -> None:
    """Corrupt, truncate or delete up to `amount` (default 3) of a peer's blobs that are intact on all peers."""
    hosts = fault.world.hosts.values()
    if not fault.hosts or len(hosts) < 3:
        return
    files = fault.hosts[0].blobs
    intact = [blob for blob in files.names() if all(host.blobs.verify(blob) for host in hosts)]
    for _ in range(min(len(intact), int(fault.amount_or(3.0)))):
        blob = intact.pop(fault.rng.below(len(intact)))
        data = files.flushed.pop(blob)
        remains = (bytes([data[0] ^ 1]) + data[1:], data[: len(data) // 2], None)[fault.rng.below(3)]
        if remains is not None:
            files.flushed[blob] = remains
        files.rotted.add(blob)
        fault.took_effect = True


def slow_down(fault: ActiveFault) -> None:
    """Add `amount` seconds (default 0.05) to every flush."""
    for host in fault.hosts:
        fault.add(host.disk.added_s, fault.amount_or(0.05))


def fail_over_slowly(fault: ActiveFault) -> None:
    """Add `amount` seconds (default 1) to every flush of all peers, kill the leader, and restart it after `for_s`."""
    for host in fault.hosts:
        fault.add(host.disk.added_s, fault.amount_or(1.0))
    if (leader := fault.world.leader()) is not None:
        fault.keep_down(leader.id)
        fault.world.kill(leader.id)


def hang(fault: ActiveFault) -> None:
    """Keep flushes from completing until the fault ends. With `amount: history`, only the task history hangs."""
    for host in fault.hosts:
        fault.add(host.history.hangs, fault)
        if fault.spec.amount != "history":
            fault.add(host.disk.hangs, fault)


def fail(fault: ActiveFault) -> None:
    """Fail the next flush with EIO, which stops the peer. It restarts with a healthy disk after `for_s`."""
    for peer in fault.live_peers():
        disk = fault.world.hosts[peer.id].disk
        disk.fail_next = "EIO"
        fault.on_end(setattr, disk, "fail_next", None)
        fault.keep_down(peer.id)


def fill(fault: ActiveFault) -> None:
    """Simulate a full disk in one of two modes, which `amount` selects.

    In the mode `floor` (the default), the disk reports less free space than the peer requires, so the peer rejects
    submissions but keeps running. In the mode `enospc`, creating a file also fails, which stops the peer.
    """
    for host in fault.hosts:
        fault.add(host.disk.shortages, fault.spec.amount or "floor")
        fault.keep_down(host.id)


def revert(fault: ActiveFault) -> None:
    """Copy a peer's data directory, and after `for_s` kill the peer and restart it from the copy.

    If `amount` is `stopped`, the peer is restarted when the copy is taken. The default is `running`.

    No protocol survives a rollback that loses data and that nobody can detect. The rollback therefore waits until the
    cluster can lose the disk, and every other peer either knows of a later process or has all of the peer's log.
    """
    if not fault.hosts or (host := fault.hosts[0]).peer is None:
        return
    copy = _Copy(fault, host, host.peer)
    fault.took_effect = True
    if fault.spec.amount == "stopped":
        fault.keep_down(host.id)
        fault.world.kill(host.id)
        fault.restart(host.id)
    copy.poll()


class _Copy:
    def __init__(self, fault: ActiveFault, host: SimHost, peer: Peer) -> None:
        self._fault = fault
        self._world = world = fault.world
        self._host = host
        self._others = [other for other in world.hosts.values() if other is not host]
        self._revert = world.take_image(host.id)
        self._boot_id = host.boot_id
        self._wipes = host.disk.wipes
        self._disk = peer.raft.disk_id
        self._config = peer.raft.config
        self._last_index = peer.raft.last_index
        self._installs = peer.raft.counters.snapshots_installed
        self._flushes: dict[tuple[PeerId, int], int] = {}
        """For each process of another peer, its disk's flush count when it was first seen connected to a later run."""
        self._informed: dict[PeerId, int] = {}
        """The wipe count of each disk that records a later run."""

    def poll(self) -> None:
        world = self._world
        host = self._host
        if world.healed_at <= world.now or host.disk.wipes != self._wipes:
            return
        for other in self._others:
            if self._has_stored_later_run(other):
                self._informed[other.id] = other.disk.wipes
        witnesses = self._find_witnesses() if self._fault.is_over and self._is_cluster_intact() else None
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
        if all(self._informed.get(other.id) == other.disk.wipes for other in self._others):
            return dict.fromkeys(other.id for other in self._others)
        raft = self._host.live_peer.raft
        leader = self._world.leader()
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


def clone(fault: ActiveFault) -> None:
    """Start a second process from a copy of a running peer's data directory, which dials the other peers for `for_s`.

    The clone dials only the peers that must reject it: those that are connected to the original, and those that have
    already called it a clone. To any other peer, it would be a rollback.
    """
    if not fault.hosts or (host := fault.hosts[0]).peer is None:
        return
    world = fault.world
    fault.took_effect = True
    disk = SimDisk(world.after, fault.rng)
    history = SimHistory(world.after)
    disk.files = deepcopy(host.disk.files)
    ports = replace(host.peer.ports, disk=disk, history=history, entropy=fault.rng, failpoints=NO_FAILPOINTS)
    second = Peer(world.settings_of(host.id), ports, bootstrap=False)
    second.open()
    _dial(fault, second.hello(), set())


def _dial(fault: ActiveFault, hello: Hello, informed: set[tuple[PeerId, int]]) -> None:
    if fault.is_over:
        return
    world = fault.world
    world.after(DIAL_INTERVAL_S, _dial, fault, hello, informed)
    for host in world.live():
        link = world.network.links.get((host.id, hello.peer))
        process = (host.id, host.boot_id)
        if link is not None and (link.connection or process in informed):
            world.wake(host.id)
            if (reason := host.live_peer.on_hello(hello)) is None:
                world.admitted_clones.append(f"peer {host.id} accepted a clone of {hello.peer}")
            elif "is a clone" in reason:
                informed.add(process)
