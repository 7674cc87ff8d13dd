"""Scenarios for `quorate recover` and restore, and for the peers of the old cluster that return afterwards."""

from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.backups import BackupDownload, recover_host, restore_host
from quorate.scheduling.model.options import PartitionOptions, TaskOptions
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require
from tests.mutation.scenarios.recovery_checkers import FencesAcrossRecoveries, SupersededPeersIdle

OLD_CLUSTER_CHECK = "old_cluster_isolation"
SUPERSEDED_CHECK = "old_cluster_stops"
HEALTHY_CHECK = "healthy_cluster_continues"


class DivergingCluster(ScenarioCluster):
    """A cluster with only the checkers that hold while its peers have different logs."""

    def _install_checkers(self) -> None:
        self.world.watchers += [FencesAcrossRecoveries(self.world).step, SupersededPeersIdle().step]


def _save_backup(cluster: ScenarioCluster) -> bytes:
    world = cluster.world
    BackupDownload(world, cluster.host(cluster.leader()), None, lambda _backup: None)
    cluster.run_until(lambda: bool(world.backups), 11.0, "the backup is complete")
    return world.backups[0].data


def _start_new_cluster(cluster: ScenarioCluster, peer: PeerId, backup: bytes = b"") -> None:
    """Stop a peer, recover it or restore a backup on it, and start it again."""
    cluster.world.kill(peer)
    if backup:
        cluster.world.wipe(peer)
        restore_host(cluster.world, peer, backup)
    else:
        recover_host(cluster.world, peer)
    cluster.world.start(peer)


def _run_task(cluster: ScenarioCluster, peer: PeerId) -> None:
    """Run a task to completion, so that the peer's cluster issues a fencing token."""
    reply = cluster.submit(peer, [cluster.new_task(peer)])
    cluster.run_until(reply.answered, 15.0, f"{peer} answers a submission")
    require(reply.done, HEALTHY_CHECK, f"{peer} rejected a task: {reply.outcome}")
    cluster.run_until(lambda: reply.task not in cluster.peer(peer).machine.tasks, 30.0, "the task ends")


def _require_superseded(cluster: ScenarioCluster, *peers: PeerId) -> None:
    cluster.run(3.0)
    for peer in peers:
        reply = cluster.submit(peer, deadline_s=2.0)
        cluster.run_until(reply.answered, 5.0, f"{peer} answers a submission")
        reason = getattr(reply.outcome, "reason", "")
        require(reason == "cluster_superseded", SUPERSEDED_CHECK, f"{peer} answered {reply.outcome}")


def permanent_quorum_loss() -> None:
    """Force a new cluster from the only surviving peer.

    The survivor must keep its data, and must reject former members that return with data from the old cluster.
    """
    cluster = ScenarioCluster(138)
    survivor = cluster.leader()
    gone, returning = cluster.others(survivor)
    written = cluster.write(survivor, 20)
    cluster.run(1.0)
    for peer in cluster.ids:
        cluster.world.kill(peer)
    recover_host(cluster.world, survivor)
    old_files = dict(cluster.host(returning).disk.files)
    cluster.world.start(survivor)
    cluster.run_until(lambda: cluster.has_session(survivor), 10.0, f"{survivor} opens a session in the new cluster")
    lost = [task for task in written if cluster.find(survivor, task) is None]
    require(not lost, "survivor_durability", f"{len(lost)} tasks are lost")
    cluster.world.start(returning)
    cluster.run(5.0)
    require(
        not cluster.has_session(returning),
        OLD_CLUSTER_CHECK,
        f"{returning} joined the new cluster with its old disk",
    )
    require(
        old_files.keys() <= cluster.host(returning).disk.files.keys(),
        OLD_CLUSTER_CHECK,
        f"the old disk of {returning} changed",
    )
    for peer in (returning, gone):
        cluster.world.kill(peer)
        cluster.world.wipe(peer)
        cluster.world.start(peer)
    cluster.run_until(
        lambda: all(cluster.peer(survivor).raft.is_voter(peer) for peer in cluster.ids), 30.0, "all peers are voters"
    )
    cluster.finish()


def old_majority_meets_recovered_peer() -> None:
    """Only one old peer can reach the recovered peer. All must stop, also after a restart in isolation."""
    cluster = DivergingCluster(140, peers=5)
    _run_task(cluster, "a")
    cluster.isolate("a")
    _start_new_cluster(cluster, "a")
    _run_task(cluster, "b")
    _run_task(cluster, "a")
    cluster.world.kill("e")
    cluster.reconnect([("a", "b")])
    _require_superseded(cluster, "b", "c", "d")
    cluster.world.kill("a")
    cluster.world.start("e")
    _require_superseded(cluster, "e")
    cluster.isolate("c")
    cluster.world.kill("c")
    cluster.world.start("c")
    _require_superseded(cluster, "c")
    cluster.run(30.0)  # Long enough to enter island mode.


def attempt_runs_when_cluster_is_superseded() -> None:
    """An attempt that may continue during a partition must still lose its lease and stop."""
    cluster = DivergingCluster(144)
    cluster.isolate("a")
    _start_new_cluster(cluster, "a")
    workers = [cluster.workers(peer) for peer in "bc"]
    for each in workers:
        each.run_s = (200.0, 200.0)
    options = TaskOptions(partition=PartitionOptions(on_partition="continue"))
    cluster.submit("b", [replace(cluster.new_task("b"), options=options)])
    cluster.run_until(lambda: any(each.running for each in workers), 15.0, "the attempt starts")
    losses = [each.lease_losses for each in workers]
    cluster.reconnect([("a", "b"), ("a", "c")])
    _require_superseded(cluster, "b", "c")
    for each, before in zip(workers, losses, strict=True):
        require(each.lease_losses > before, SUPERSEDED_CHECK, "the handlers were not notified that the lease is lost")
        require(not each.running, SUPERSEDED_CHECK, "an attempt is still running")


def repeated_recoveries_and_restores() -> None:
    """Create one cluster after another from outdated data. The newest must always win, with the highest tokens."""
    cluster = DivergingCluster(141)
    _run_task(cluster, "a")
    backup = _save_backup(cluster)
    cluster.world.kill("b")
    cluster.world.kill("c")
    for source in (b"", b"", backup, backup):
        _start_new_cluster(cluster, "a", source)
        _run_task(cluster, "a")
    cluster.world.start("c")
    _require_superseded(cluster, "c")
    recover_host(cluster.world, "b")
    cluster.world.start("b")
    _require_superseded(cluster, "a")
    _run_task(cluster, "b")
    _start_new_cluster(cluster, "c")  # An operator can still choose the data of a superseded peer.
    _require_superseded(cluster, "b")
    _run_task(cluster, "c")


def removed_peer_recovers_its_data() -> None:
    """A removed peer creates a cluster of its own and stops a stale member. The real cluster must not stop."""
    cluster = DivergingCluster(142, peers=5)
    leader = cluster.leader()
    removed, stale, *_ = cluster.others(leader)
    cluster.world.kill(stale)
    cluster.peer(leader).raft.change(ConfChange(removed, None))
    cluster.world.wake(leader)
    cluster.run(1.0)
    require(removed not in cluster.peer(leader).raft.config.members, SETUP, f"{removed} is still a member")
    links = [link for link in cluster.isolate(stale) if link != tuple(sorted((stale, removed)))]
    cluster.reconnect([(min(stale, removed), max(stale, removed))])
    _start_new_cluster(cluster, removed)
    cluster.world.start(stale)
    _require_superseded(cluster, stale)
    cluster.reconnect(links)
    cluster.run(5.0)
    cluster.peer(leader).raft.change(ConfChange(removed, "voter"))  # The operator forgets to empty its directory.
    cluster.world.wake(leader)
    cluster.run(5.0)
    for peer in cluster.others(removed, stale):
        require(not cluster.peer(peer).replica.superseded, HEALTHY_CHECK, f"{peer} believed the removed peer {removed}")
