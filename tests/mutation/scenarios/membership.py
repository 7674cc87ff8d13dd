"""Moments in which who decides is itself about to change."""

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import AppendEntries, Message
from quorate.consensus.protocol.ports import PeerId
from tests.mutation.scenarios.harness import ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through


def two_leaders_change_one_thing_each() -> None:
    """Of four, a leader that is cut off takes one member out, and the next leader takes *it* out at once, before
    anything of its own term is committed: two of three and two of three would decide, with nobody in common (the case
    that Ongaro's thesis had overlooked, found in 2015).
    """
    stage = ScenarioCluster(71, peers=4)
    tap = MessageInterceptor(stage.world)
    old = stage.leader()
    term = stage.peer(old).raft.term
    stage.run(0.5)

    def quiet(_source: PeerId, _target: PeerId, message: Message) -> Message | None:
        return None if isinstance(message, AppendEntries) and message.term > term else message

    tap.rule = quiet
    removed, *_ = stage.others(old)
    links = stage.isolate(old)
    require(_try_remove(stage, old, removed), "directed", "the old leader could not change anything")
    stage.run_until(lambda: _has_newer_leader(stage, term), 30.0, "another one leads")
    new = stage.leader()
    deaf = next(peer for peer in stage.others(old, new) if peer != removed)

    def to_one_only(source: PeerId, target: PeerId, message: Message) -> Message | None:
        return None if target == deaf and source == new else message

    tap.rule = to_one_only
    for _ in range(20):
        _try_remove(stage, new, old)
        stage.run(0.05)
    stage.run(2.0)
    tap.rule = pass_through
    stage.world.unblock_links(links)
    stage.run(5.0)
    _restore_all_voters(stage)
    stage.finish()


def a_leader_is_removed() -> None:
    """It leads until its removal is committed, and then no more: the others have a leader of their own."""
    stage = ScenarioCluster(72)
    old = stage.leader()
    stage.run(0.5)
    require(_try_remove(stage, old, old), "directed", "the leader could not be removed")
    stage.run(0.7)
    leads = stage.peer(old).raft.leading
    require(not leads, "whoever leads has a vote", f"{old} still leads, 0.7 s after it was removed")
    stage.write(stage.leader(), 3)
    _restore_all_voters(stage)
    stage.finish()


def a_voter_is_away_for_long() -> None:
    """A peer that follows without a vote takes its place. In the very moment in which the voters change, another one is
    cut off as well, and meets the one that was away: those two may decide, or the others, but never both.
    """
    stage = ScenarioCluster(73, peers=4, replace_voter_after_s=6)
    leader = stage.leader()
    spare, away, *_ = stage.others(leader)
    stage.run(0.5)
    _demote(stage, leader, spare)
    before = set(stage.peer(leader).raft.voters)
    camp = {leader, spare}
    tap = MessageInterceptor(stage.world)

    def parted(source: PeerId, target: PeerId, message: Message) -> Message | None:
        changed = set(stage.peer(leader).raft.voters) != before
        return None if changed and (source in camp) != (target in camp) else message

    tap.rule = parted
    links = stage.isolate(away)
    stage.run_until(lambda: set(stage.peer(leader).raft.voters) != before, 30.0, "a voter that is away is replaced")
    stage.world.unblock_links(links)
    stage.run(4.0)
    tap.rule = pass_through
    stage.run(5.0)
    _restore_all_voters(stage)
    stage.finish()


def _demote(stage: ScenarioCluster, leader: PeerId, peer: PeerId) -> None:
    said = stage.peer(leader).raft.change(ConfChange(peer, "nonvoter"))
    stage.world.wake(leader)
    require(isinstance(said, int), "directed", f"{peer} could not give up its vote")
    stage.run_until(lambda: peer not in stage.peer(leader).raft.voters, 5.0, f"{peer} has no vote")


def _try_remove(stage: ScenarioCluster, leader: PeerId, removed: PeerId) -> bool:
    said = stage.peer(leader).raft.change(ConfChange(removed, None))
    stage.world.wake(leader)
    return isinstance(said, int)


def _has_newer_leader(stage: ScenarioCluster, term: int) -> bool:
    leader = stage.world.leader()
    return leader is not None and leader.raft.term > term


def _restore_all_voters(stage: ScenarioCluster) -> None:
    """Everybody is a member again, so that all end equal."""

    def all_vote() -> bool:
        leader = stage.world.leader()
        if leader is None:
            return False
        config = leader.raft.config
        return len(config.voters) == len(stage.ids) and config.index <= leader.raft.commit_index

    for _ in range(200):
        leader = stage.world.leader()
        if all_vote():
            return
        if leader is not None:
            for peer in stage.ids:
                leader.raft.change(ConfChange(peer, "voter"))
            stage.world.wake(leader.id)
        stage.run(0.1)
    require(all_vote(), "progress", "not everybody was taken back")
