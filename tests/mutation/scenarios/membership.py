"""Scenarios for changes to the set of voters."""

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import AppendEntries, Message
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Fault
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through


def concurrent_membership_changes_across_terms() -> None:
    """Let two successive leaders of a four-peer cluster each remove a different member.

    If the new leader does so before committing an entry of its own term, the two configurations have disjoint
    majorities. This is the bug in Ongaro's thesis that was found in 2015.
    """
    cluster = ScenarioCluster(71, peers=4)
    interceptor = MessageInterceptor(cluster.world)
    old = cluster.leader()
    term = cluster.peer(old).raft.term
    cluster.run(0.5)

    def quiet(_source: PeerId, _target: PeerId, message: Message) -> Message | None:
        return None if isinstance(message, AppendEntries) and message.term > term else message

    interceptor.rule = quiet
    removed, *_ = cluster.others(old)
    links = cluster.isolate(old)
    require(_try_remove(cluster, old, removed), SETUP, "the old leader rejected the membership change")
    cluster.run_until(lambda: _has_newer_leader(cluster, term), 30.0, "a new leader is elected")
    new = cluster.leader()
    unreachable = next(peer for peer in cluster.others(old, new) if peer != removed)

    def to_one_only(source: PeerId, target: PeerId, message: Message) -> Message | None:
        return None if target == unreachable and source == new else message

    interceptor.rule = to_one_only
    for _ in range(20):
        _try_remove(cluster, new, old)
        cluster.run(0.05)
    cluster.run(2.0)
    interceptor.rule = pass_through
    cluster.reconnect(links)
    cluster.run(5.0)
    _restore_all_voters(cluster)
    cluster.finish()


def even_split_after_adding_fourth_voter() -> None:
    """Grow from three voters to four, then split them in half. The leader's half must not commit."""
    cluster = ScenarioCluster(74, peers=4)
    leader = cluster.leader()
    added, follower, _ = cluster.others(leader)
    cluster.run(0.5)
    _demote(cluster, leader, added)
    _restore_all_voters(cluster)
    with cluster.partition(leader, follower):
        cluster.write_without_waiting(leader, 3, deadline_s=1.0)
        cluster.run(2.0)
    cluster.finish()


def impostor_after_removal() -> None:
    """Attack all peers with a removed peer's key, before and after its ID is added again."""
    cluster = ScenarioCluster(74)
    leader = cluster.leader()
    cluster.run(0.5)
    require(_try_remove(cluster, leader, cluster.others(leader)[0]), SETUP, "the follower could not be removed")
    cluster.run(3.0)
    cluster.world.inject(Fault(at=cluster.world.now, do="impostor"))
    _restore_all_voters(cluster)
    cluster.run(0.5)
    cluster.world.inject(Fault(at=cluster.world.now, do="impostor"))
    cluster.finish()


def partition_during_voter_replacement() -> None:
    """Split the cluster just as a non-voter replaces an offline voter. At most one side may have a quorum."""
    cluster = ScenarioCluster(73, peers=4, replace_voter_after_s=6)
    leader = cluster.leader()
    spare, offline, *_ = cluster.others(leader)
    cluster.run(0.5)
    _demote(cluster, leader, spare)
    before = set(cluster.peer(leader).raft.voters)
    leader_side = {leader, spare}
    interceptor = MessageInterceptor(cluster.world)

    def split_on_change(source: PeerId, target: PeerId, message: Message) -> Message | None:
        changed = set(cluster.peer(leader).raft.voters) != before
        return None if changed and (source in leader_side) != (target in leader_side) else message

    interceptor.rule = split_on_change
    links = cluster.isolate(offline)
    cluster.run_until(lambda: set(cluster.peer(leader).raft.voters) != before, 30.0, "the offline voter is replaced")
    cluster.reconnect(links)
    cluster.run(4.0)
    interceptor.rule = pass_through
    cluster.run(5.0)
    _restore_all_voters(cluster)
    cluster.finish()


def _demote(cluster: ScenarioCluster, leader: PeerId, peer: PeerId) -> None:
    result = cluster.peer(leader).raft.change(ConfChange(peer, "nonvoter"))
    cluster.world.wake(leader)
    require(isinstance(result, int), SETUP, f"{peer} could not be demoted")
    cluster.run_until(lambda: peer not in cluster.peer(leader).raft.voters, 5.0, f"{peer} is a non-voter")


def _try_remove(cluster: ScenarioCluster, leader: PeerId, removed: PeerId) -> bool:
    result = cluster.peer(leader).raft.change(ConfChange(removed, None))
    cluster.world.wake(leader)
    return isinstance(result, int)


def _has_newer_leader(cluster: ScenarioCluster, term: int) -> bool:
    leader = cluster.world.leader()
    return leader is not None and leader.raft.term > term


def _restore_all_voters(cluster: ScenarioCluster) -> None:
    """Make every peer a voter again, so that the final convergence check covers all of them."""

    def all_vote() -> bool:
        leader = cluster.world.leader()
        if leader is None:
            return False
        config = leader.raft.config
        return len(config.voters) == len(cluster.ids) and config.index <= leader.raft.commit_index

    for _ in range(200):
        leader = cluster.world.leader()
        if all_vote():
            return
        if leader is not None:
            for peer in cluster.ids:
                leader.raft.change(ConfChange(peer, "voter"))
            cluster.world.wake(leader.id)
        cluster.run(0.1)
    require(all_vote(), "progress", "some peers did not become voters again")
