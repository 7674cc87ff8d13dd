"""The operator's procedures after the loss of hosts: a restore, a recovery and the replacement of a peer.

Invariant: a restore or a recovery waits for a moment at which its backup or its survivor has everything that was ever
committed. It then loses only what a crash of all peers could lose, so every checker continues with what it has seen.
A new cluster depends only on the data from which it is created, and not on what the old one did afterwards.
"""

from collections.abc import Callable
from functools import partial

from quorate.consensus.fsm.recovery import LATEST_MS
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.backups import BackupDownload, recover_host, restore_host
from quorate.netsim.world.cluster import OPERATOR_POLL_S, ObservedBackup, SimCluster
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS

POLL_S = 0.03


def restore(fault: ActiveFault) -> None:
    """Take a backup, destroy all disks, and restore the backup on a peer."""
    if _has_plausible_clock(fault):
        fault.took_effect = True
        _try_restore(fault)


def _try_restore(fault: ActiveFault) -> None:
    if not fault.is_over and (live := fault.world.live()):
        BackupDownload(fault.world, fault.rng.choice(live), None, partial(_restore_if_current, fault))
    elif not fault.is_over:
        fault.world.after(POLL_S, _try_restore, fault)


def _restore_if_current(fault: ActiveFault, backup: ObservedBackup | None) -> None:
    world = fault.world
    if (
        fault.is_over
        or backup is None
        or backup.error
        or not _is_current(world, world.hosts[backup.peer], backup.index)
    ):
        world.after(POLL_S, _try_restore, fault)
        return

    def restore_on(peer: PeerId) -> None:
        _replace_disk(world, peer)
        restore_host(world, peer, backup.data)

    _found_cluster(fault, restore_on)


def recover(fault: ActiveFault) -> None:
    """Destroy the disks of all peers but one, and force a new cluster on the survivor."""
    if fault.is_over or not _has_plausible_clock(fault):
        return
    fault.took_effect = True
    world = fault.world
    host = fault.hosts[0]
    if host.peer is None or not _is_current(world, host, host.peer.raft.applied_index) or not _has_all_data(host):
        world.after(POLL_S, recover, fault)
        return

    def recover_on(peer: PeerId) -> None:
        world.kill(peer)
        host.history.flush()  # It may have rows from other peers, which its own log cannot produce again.
        recover_host(world, peer)

    _found_cluster(fault, recover_on)


def _replace_disk(world: SimCluster, peer: PeerId) -> None:
    world.wipe(peer)
    # A wipe resets the delay, but the new cluster's purged rows should await their deletion for just as long.
    world.hosts[peer].history.flush_s = world.conditions.history_flush_s


def _has_plausible_clock(fault: ActiveFault) -> bool:
    """Return whether there is a target, and the commands would accept its clock as the source of fencing tokens."""
    return bool(fault.hosts) and EARLIEST_PLAUSIBLE_MS <= fault.hosts[0].clock.wall_ms() < LATEST_MS


def _is_current(world: SimCluster, host: SimHost, index: int) -> bool:
    """Return whether a peer's log has every committed entry up to `index`, and no later term has begun."""
    log = host.live_peer.raft.log
    frontier = world.find_frontier()
    return index >= frontier.commit_index and log.has(index) and log.term_at(index) == frontier.term > 0


def _has_all_data(host: SimHost) -> bool:
    """Return whether a peer has an intact copy of the log that it has applied, the history and the blobs."""
    peer = host.live_peer
    has_log = peer.raft.flushed_index >= peer.raft.applied_index and not host.disk.corrupted
    has_blobs = host.blobs.flushed.keys() >= peer.machine.blobs.records.keys() and not host.blobs.rotted
    return has_log and has_blobs and peer.replica.history_complete


def _found_cluster(fault: ActiveFault, prepare: Callable[[PeerId], None]) -> None:
    """Start a new cluster on the target. The other peers join it within `amount` seconds (default 1)."""
    world = fault.world
    founder = fault.targets[0]
    world.injected[fault.spec.do] += 1
    for host in world.hosts.values():
        host.startup_error = None
        world.keep_down(host.id)
        if host.id != founder:
            _replace_disk(world, host.id)
            world.after(fault.rng.random() * fault.amount_or(1.0), world.allow_restart, host.id)
    prepare(founder)
    world.allow_restart(founder)


def replace_peer(fault: ActiveFault) -> None:
    """Destroy a peer's disk, remove the peer from the cluster, and add it again as a new member after `for_s`."""
    world = fault.world
    if fault.hosts and (host := fault.hosts[0]).peer is not None and world.may_lose_disk(host.id):
        old_disk = host.peer.raft.disk_id
        fault.keep_down(host.id)
        _replace_disk(world, host.id)
        _change_members(fault, host.id, old_disk)


def _change_members(fault: ActiveFault, peer: PeerId, old_disk: str) -> None:
    world = fault.world
    if (leader := world.leader()) is not None:
        member = leader.raft.config.members.get(peer)
        if member is None and fault.is_over:
            leader.raft.change(ConfChange(peer, "voter"))
        elif member is not None and member.disk == old_disk:
            leader.raft.change(ConfChange(peer, None))
        elif member is not None and leader.raft.config == leader.raft.contacts.committed:
            return
        world.wake(leader.id)
    world.after(OPERATOR_POLL_S, _change_members, fault, peer, old_disk)
