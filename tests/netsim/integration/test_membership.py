"""Tests of adding, removing and replacing cluster members."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Done, Pause, Refused
from quorate.consensus.protocol.members import ConfChange, Role
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from tests.netsim.cluster import (
    ReplyRecorder,
    commit,
    ended_everywhere,
    has_session,
    leader_id,
    running,
    start_peers,
    submit,
    wait_for_reply,
)


def cluster_with_six_spares() -> World:
    return start_peers(World(5, conditions=Conditions(peers=9, spares=6)))


def change(world: World, via: str, peer: str, role: Role | None) -> ReplyRecorder:
    reply = ReplyRecorder()
    running(world, via).membership.change(ConfChange(peer, role), running(world, via).now() + 10.0, reply)
    world.wake(via)
    assert wait_for_reply(world, reply)
    return reply


def test_nonvoters_accept_and_run_tasks() -> None:
    world = cluster_with_six_spares()
    spares = world.ids[3:]
    for peer in spares:
        assert isinstance(change(world, "b", peer, "nonvoter").outcome, Done)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in spares), 20.0)
    tasks: list[TaskId] = []
    for _ in range(10):
        for peer in world.ids:
            reply = submit(world, peer)
            assert wait_for_reply(world, reply)
            tasks.append(reply.task)
    for task in tasks:
        assert world.run_until(ended_everywhere(world, task), 20.0)
    assert {finished.peer for finished in world.finished_attempts} & set(spares), "no non-voter ran a task"
    status = running(world, "i").status()
    assert {member.id: member.role for member in status.members} == {
        peer: "voter" if peer in world.initial_voters else "nonvoter" for peer in world.ids
    }
    assert set(status.voters) == set(world.initial_voters)


def test_peer_reports_status_before_cluster_forms() -> None:
    world = World(7)
    world.start("a")
    world.run(1.0)
    status = running(world, "a").status()
    assert (status.ready, status.voters) == (False, ())
    assert status.checks["quorum"].detail == "leader unknown, no contact yet"


def test_removed_peer_rejects_requests_while_the_cluster_finishes_its_tasks() -> None:
    world = cluster_with_six_spares()
    world.run(2.0)
    removed = next(peer for peer in world.initial_voters if peer != leader_id(world))
    reply = submit(world, removed)
    assert wait_for_reply(world, reply)
    assert isinstance(change(world, removed, removed, None).outcome, Done)
    assert world.run_until(lambda: running(world, removed).raft.removed, 5.0)
    world.run(10.0)
    assert not has_session(world, removed)
    assert not running(world, removed).status().checks["member"].ok
    remaining = [peer for peer in world.initial_voters if peer != removed]
    found = running(world, remaining[0]).find(reply.task)
    assert found is not None
    assert str(found.state) == "succeeded"
    late, started_at = submit(world, removed, deadline_s=10.0), world.now
    assert wait_for_reply(world, late)
    assert isinstance(late.outcome, Refused)
    assert world.now - started_at < 0.5, "a removed peer must reject submissions immediately"
    started_at = world.now
    assert not isinstance(change(world, removed, removed, "voter").outcome, Done)
    assert world.now - started_at < 0.5, "a removed peer must reject membership changes immediately"
    again = change(world, remaining[0], removed, None)
    assert isinstance(again.outcome, Refused)
    assert again.outcome.reason == "unknown_peer"
    leader = leader_id(world)
    survivor = running(world, next(peer for peer in remaining if peer != leader))
    commit(world, survivor.id, Pause("peer", leader))
    assert isinstance(change(world, survivor.id, leader, None).outcome, Done)
    assert world.run_until(lambda: not survivor.machine.pauses, 10.0), "removing a peer must also remove its pause"


def test_membership_change_without_quorum_never_succeeds() -> None:
    world = cluster_with_six_spares()
    world.run(2.0)
    leader = leader_id(world)
    for peer in world.initial_voters:
        if peer != leader:
            world.kill(peer)
    reply = change(world, leader, "d", "nonvoter")
    assert not isinstance(reply.outcome, Done)


def test_offline_voter_is_replaced_and_returns_as_learner() -> None:
    world = World(6, conditions=Conditions(peers=4, spares=1))
    settings = world.settings_of
    world.settings_of = lambda peer: replace(settings(peer), replace_voter_after_s=8.0)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in world.initial_voters), 15.0)
    assert isinstance(change(world, "b", "d", "nonvoter").outcome, Done)
    assert world.run_until(lambda: has_session(world, "d"), 10.0)
    offline, other = [peer for peer in world.initial_voters if peer != leader_id(world)]
    world.kill(offline)
    world.run(10.0)
    assert offline in running(world, other).raft.voters, "the voter was replaced too early"
    voters = {*world.ids} - {offline}
    assert world.run_until(lambda: set(running(world, other).raft.voters) == voters, 10.0)
    world.kill(other)
    reply = submit(world, "d")
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    world.start(offline)
    assert world.run_until(lambda: has_session(world, offline), 15.0)
    assert running(world, offline).raft.role == "learner"
    assert offline not in running(world, "d").raft.voters
