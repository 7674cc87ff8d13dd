"""Whole peers that come and go: what they run, what they hold."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Done, Pause, Refused
from quorate.consensus.protocol.members import ConfChange, Role
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from tests.netsim.cluster import (
    ReplyRecorder,
    ended_everywhere,
    has_session,
    leader_id,
    running,
    submit,
    wait_for_reply,
)


def cluster_with_six_spares() -> World:
    world = World(5, conditions=Conditions(peers=9, spares=6))
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in world.initial_voters), 15.0)
    return world


def change(world: World, at: str, peer: str, role: Role | None) -> ReplyRecorder:
    asked = ReplyRecorder()
    running(world, at).membership.change(ConfChange(peer, role), running(world, at).now() + 10.0, asked)
    world.wake(at)
    assert wait_for_reply(world, asked)
    return asked


def test_peers_without_a_vote_run_tasks_and_answer_for_all_of_them() -> None:
    """Asked for at any peer, one that is outside and one that is not the leader among them."""
    world = cluster_with_six_spares()
    spares = world.ids[3:]
    for peer in spares:
        assert isinstance(change(world, "b", peer, "nonvoter").outcome, Done)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in spares), 20.0)
    tasks: list[TaskId] = []
    for _ in range(10):
        for peer in world.ids:
            asked = submit(world, peer)
            assert wait_for_reply(world, asked)
            tasks.append(asked.task)
    for task in tasks:
        assert world.run_until(ended_everywhere(world, task), 20.0)
    assert {ran.peer for ran in world.finished_attempts} & set(spares), "none of them ran anything"
    status = running(world, "i").status()
    assert {member.id: member.role for member in status.members} == {
        peer: "voter" if peer in world.initial_voters else "nonvoter" for peer in world.ids
    }
    assert set(status.voters) == set(world.initial_voters)


def test_a_peer_that_belongs_to_no_cluster_yet_tells_how_it_is() -> None:
    world = World(7)
    world.start("a")
    world.run(1.0)
    status = running(world, "a").status()
    assert (status.ready, status.voters) == (False, ())
    assert status.checks["quorum"].detail == "leader unknown, never heard"


def test_a_removed_peer_runs_nothing_more_and_what_it_ran_is_run_by_others() -> None:
    world = cluster_with_six_spares()
    world.run(2.0)
    gone = next(peer for peer in world.initial_voters if peer != leader_id(world))
    asked = submit(world, gone)
    assert wait_for_reply(world, asked)
    assert isinstance(change(world, gone, gone, None).outcome, Done)
    assert world.run_until(lambda: running(world, gone).raft.removed, 5.0)
    world.run(10.0)
    assert not has_session(world, gone)
    assert not running(world, gone).status().checks["member"].ok
    left = [peer for peer in world.initial_voters if peer != gone]
    found = running(world, left[0]).find(asked.task)
    assert found is not None
    assert str(found.state) == "succeeded"
    late, began = submit(world, gone, deadline_s=10.0), world.now
    assert wait_for_reply(world, late)
    assert isinstance(late.outcome, Refused)
    assert world.now - began < 0.5, "whoever asks a removed peer is told at once, and not when his time is up"
    began = world.now
    assert not isinstance(change(world, gone, gone, "voter").outcome, Done)
    assert world.now - began < 0.5, "nor does he wait who wants to take it back there"
    again = change(world, left[0], gone, None)
    assert isinstance(again.outcome, Refused)
    assert again.outcome.reason == "unknown_peer"
    leader, paused = leader_id(world), ReplyRecorder()
    staying = running(world, next(peer for peer in left if peer != leader))
    staying.propose(Pause("peer", leader), staying.now() + 5.0, paused)
    world.wake(staying.id)
    assert wait_for_reply(world, paused)
    assert isinstance(change(world, staying.id, leader, None).outcome, Done)
    assert world.run_until(lambda: not staying.machine.pauses, 10.0), "another of its id would be kept from work"


def test_without_a_majority_a_change_is_refused_or_unknown_and_never_said_to_be_done() -> None:
    world = cluster_with_six_spares()
    world.run(2.0)
    leader = leader_id(world)
    for peer in world.initial_voters:
        if peer != leader:
            world.kill(peer)
    asked = change(world, leader, "d", "nonvoter")
    assert not isinstance(asked.outcome, Done)


def test_a_voter_that_is_away_for_long_is_replaced_and_then_another_may_fail() -> None:
    """Off by default; who was away follows without a vote when it is back."""
    world = World(6, conditions=Conditions(peers=4, spares=1))
    settings = world.settings_of
    world.settings_of = lambda peer: replace(settings(peer), replace_voter_after_s=8.0)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in world.initial_voters), 15.0)
    assert isinstance(change(world, "b", "d", "nonvoter").outcome, Done)
    assert world.run_until(lambda: has_session(world, "d"), 10.0)
    away, other = [peer for peer in world.initial_voters if peer != leader_id(world)]
    world.kill(away)
    world.run(10.0)
    assert away in running(world, other).raft.voters, "its session has not been away for so long yet"
    voters = {*world.ids} - {away}
    assert world.run_until(lambda: set(running(world, other).raft.voters) == voters, 10.0)
    world.kill(other)
    asked = submit(world, "d")
    assert wait_for_reply(world, asked)
    assert isinstance(asked.outcome, Done)
    world.start(away)
    assert world.run_until(lambda: has_session(world, away), 15.0)
    assert running(world, away).raft.role == "learner"
    assert away not in running(world, "d").raft.voters
