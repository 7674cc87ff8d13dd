"""Tests for keepalives and for the data that status reports distribute instead of the log."""

import pytest

from quorate.consensus.protocol.codec import decode_message, encode_message
from quorate.consensus.protocol.commands import Limits, OpenClientSession
from quorate.consensus.protocol.commands.entry import MAX_EXPIRED_CLIENTS
from quorate.consensus.protocol.messages import AppendEntries, Keepalive, KeepaliveReply, Message, ReadIndexRequest
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.runner.play import run_until_tombstones_deleted
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.world import World
from tests.mutation.scenarios.harness import ScenarioCluster
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    ended_everywhere,
    leader_id,
    others,
    propose,
    running,
    start_peers,
    submit,
    wait_for_reply,
)


def test_load_of_a_follower_reaches_every_peer_without_a_log_entry() -> None:
    world = cluster()
    leader = leader_id(world)
    busy = others(world, leader)[0]
    world.run(2.0)
    index = running(world, leader).raft.last_index
    running(world, busy).meter.record_host_usage(0.75, 0.5)
    world.run(2.5)
    assert [running(world, peer).replica.peer_loads[busy].cpu for peer in world.ids] == [750] * 3
    assert running(world, leader).raft.last_index == index


def test_every_peer_knows_the_remaining_ttl_of_a_client_session() -> None:
    world = cluster()
    via = others(world, leader_id(world))[0]
    assert wait_for_reply(world, propose(world, via, OpenClientSession("s", 60_000)))
    world.run(40.0)
    reply, peer = ReplyRecorder(), running(world, via)
    peer.client_keepalives.renew("s", peer.now() + 5.0, reply)
    world.wake(via)
    assert wait_for_reply(world, reply)
    world.run(10.0)
    for name in world.ids:
        replica = running(world, name).replica
        expires_at = replica.renewals.expires_at(replica.machine.coordination.sessions["s"])
        assert expires_at - replica.cluster_time.elapsed() == pytest.approx(50_000, abs=200)


def test_mass_expiry_is_spread_over_log_entries() -> None:
    world = cluster()
    leader = leader_id(world)
    count = 2 * MAX_EXPIRED_CLIENTS + 1
    replies = [
        propose(world, leader, OpenClientSession(f"s{number}", 2_000, renew_ms=1_900)) for number in range(count)
    ]
    assert wait_for_reply(world, replies[-1])
    peer = running(world, leader)
    index = peer.raft.last_index
    assert world.run_until(lambda: not peer.machine.coordination.sessions, 3.0)
    assert peer.raft.last_index == index + 3


def test_keepalive_from_an_earlier_incarnation_does_not_renew_the_session() -> None:
    world = cluster()
    leader = leader_id(world)
    dead = others(world, leader)[0]
    peer = running(world, leader)
    stale = encode_message(Keepalive(peer.machine.sessions[dead].incarnation - 1, 1))
    world.kill(dead)
    for _ in range(7):
        peer.on_frame(dead, stale)
        world.run(1.0)
    assert dead not in peer.machine.sessions


@pytest.mark.slow
def test_finished_task_expires_from_the_history_of_an_idle_cluster() -> None:
    world = World(1)
    limits = Limits(history_ms=60_000)
    world.settings_of = lambda peer: PeerSettings(me=peer, voters=world.ids, cluster="sim", limits=limits)
    peer = running(start_peers(world), "a")
    reply = submit(world, "a")
    assert wait_for_reply(world, reply)
    assert world.run_until(ended_everywhere(world, reply.task), 30.0)
    run_until_tombstones_deleted(world)
    index = peer.raft.last_index
    assert peer.find(reply.task) is not None
    world.run(45.0)
    # One entry expires the block, because peers delete only what had expired at the last entry.
    assert (peer.find(reply.task), peer.raft.last_index) == (None, index + 1)


def test_peer_that_cannot_hear_the_leader_expires_after_one_ttl() -> None:
    scenario = ScenarioCluster(5)
    leader = scenario.peer(scenario.leader())
    follower = scenario.others(leader.id)[0]
    scenario.run(2.0)
    scenario.world.network.stall(leader.id, follower)
    scenario.run(leader.settings.session_renew_s + leader.settings.session_ttl_s + 0.5)
    assert follower not in leader.machine.sessions
    scenario.world.network.unstall(leader.id, follower)
    scenario.finish()


def test_keepalive_is_not_confirmed_by_a_leader_that_was_replaced_before_it_asked_the_quorum() -> None:
    """The old leader passes its pending read to the new one, whose timers have not seen the keepalive."""
    world = cluster(peers=5)
    old = leader_id(world)
    holder, *majority = others(world, old)
    sent: list[Message] = []
    world.network.send_watchers.append(lambda source, _, frame: sent.extend([decode_message(frame)] * (source == old)))
    for peer in world.ids:
        if peer != old:
            world.network.stall(peer, old)
    world.inject(Fault(at=world.now, do="campaign", on=tuple(majority)))
    assert world.run_until(lambda: leader_id(world) != old, 0.1)
    world.run(0.1)
    deposed, successor = running(world, old), running(world, leader_id(world)).raft
    assert deposed.raft.leading
    sent.clear()
    deposed.on_frame(holder, encode_message(Keepalive(deposed.machine.sessions[holder].incarnation, 10**6)))
    deposed.on_frame(successor.me, encode_message(AppendEntries(successor.term, 1, 0, 0, 0, 0, [])))
    for peer in world.ids:
        if peer != old:
            world.network.unstall(peer, old)
    world.run(1.0)
    assert any(isinstance(message, ReadIndexRequest) for message in sent)
    assert not any(isinstance(message, KeepaliveReply) for message in sent)
