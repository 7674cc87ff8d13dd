"""Tests of how peers treat removed, revoked and unknown peers."""

from typing import get_args

import pytest
from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec, revocations
from quorate.consensus.protocol.commands import Done, Outcome, Refused
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import AppendEntries, Hello, Message
from quorate.consensus.protocol.revocations import Certificate, Revocation, RevocationChange
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from tests.netsim.cluster import ReplyRecorder, leader_id, running, start_peers, submit, wait_for_reply


def start(peers: int = 3, spares: int = 0) -> World:
    conditions = Conditions(peers=peers, spares=spares, snapshot_entries=50_000, keep_entries=0)
    return start_peers(World(5, conditions=conditions))


def followers(world: World) -> list[str]:
    return [peer for peer in world.initial_voters if peer != leader_id(world)]


def change(world: World, request: ConfChange | RevocationChange) -> Outcome | None:
    leader, reply = running(world, leader_id(world)), ReplyRecorder()
    leader.membership.change(request, leader.now() + 10.0, reply)
    world.wake(leader.id)
    assert wait_for_reply(world, reply)
    return reply.outcome


def revoke_serial(serial: str) -> RevocationChange:
    return RevocationChange((Revocation("certificate", serial, "", 0),))


def forged_hello(victim: Peer, name: str) -> Hello:
    return replace(victim.hello(), peer=name, disk="stolen", config=10**9)


def old_key(name: str) -> Certificate:
    return Certificate("peer", name, "a1", issued_ms=0)


def is_deposed_by(victim: Peer, sender: str) -> bool:
    term = victim.raft.term
    victim.on_frame(sender, codec.encode_message(AppendEntries(term + 1_000, 0, 0, 0, 0, 0, [])))
    return victim.raft.term != term


@pytest.mark.exhaustive
@pytest.mark.parametrize("after_s", [0.05, 10.0])
@pytest.mark.parametrize("removes_leader", [False, True])
def test_removed_peer_cannot_connect_or_depose_the_leader(after_s: float, removes_leader: bool) -> None:
    world = start()
    removed = leader_id(world) if removes_leader else followers(world)[0]
    assert isinstance(change(world, ConfChange(removed, None)), Done)
    world.run(after_s)
    assert running(world, removed).raft.removed
    for victim in [running(world, peer) for peer in world.ids if peer != removed]:
        assert "was removed" in (victim.on_hello(forged_hello(victim, removed)) or "")
        assert not is_deposed_by(victim, removed)


def test_unknown_peer_cannot_join_a_cluster_that_has_a_leader() -> None:
    world = start()
    world.run(10.0)
    for victim in [running(world, peer) for peer in world.ids]:
        assert "is not a member" in (victim.on_hello(forged_hello(victim, "z"), old_key("z")) or "")
        assert not is_deposed_by(victim, "z")
        assert "z" not in victim.upgrades.peer_levels


@pytest.mark.exhaustive(fast=3)
@pytest.mark.parametrize("kind", get_args(Message))
def test_no_kind_of_message_from_a_removed_peer_reaches_a_handler(kind: type, monkeypatch: pytest.MonkeyPatch) -> None:
    world = removed_world()
    victim = running(world, leader_id(world))
    (removed,) = set(world.ids) - victim.raft.config.members.keys()
    message = kind(*[victim.raft.term + 1] * len(kind.__struct_fields__))  # type: ignore[attr-defined]  # A struct.
    monkeypatch.setattr(codec, "decode_message", lambda _frame: message)
    monkeypatch.setattr(victim.replica, "handlers", {kind: lambda *_: pytest.fail("the message was handled")})
    victim.on_frame(removed, b"")
    assert victim.raft.counters.unknown_senders


def removed_world() -> World:
    """Return a cluster that has just removed a follower and is still connected to it."""
    world = start()
    assert isinstance(change(world, ConfChange(followers(world)[0], None)), Done)
    return world


def test_removed_key_is_rejected_by_a_restarted_peer_that_has_no_leader() -> None:
    world = removed_world()
    world.run(1.0)
    survivor = leader_id(world)
    (removed,) = set(world.ids) - running(world, survivor).raft.config.members.keys()
    for peer in world.ids:
        world.kill(peer)
    world.start(survivor)
    for wait_s in (0.0, 20.0):
        world.run(wait_s)
        victim = running(world, survivor)
        assert "was removed" in (victim.on_hello(forged_hello(victim, removed), old_key(removed)) or "")
        assert not is_deposed_by(victim, removed)


def test_adding_a_removed_id_again_accepts_only_newer_certificates() -> None:
    world = start()
    removed = followers(world)[0]
    hello = running(world, removed).hello()
    assert isinstance(change(world, ConfChange(removed, None)), Done)
    world.run(2.0)
    assert isinstance(change(world, ConfChange(removed, "voter")), Done)
    leader = running(world, leader_id(world))
    assert "is revoked" in (leader.on_hello(hello, old_key(removed)) or "")
    assert leader.on_hello(hello, Certificate("peer", removed, "b2", issued_ms=leader.wall_ms())) is None


def test_lagging_member_follows_a_leader_that_it_has_never_heard_of() -> None:
    world = start(peers=4, spares=1)
    lagging, other = followers(world)
    first_leader = leader_id(world)
    world.kill(lagging)
    assert isinstance(change(world, ConfChange("d", "voter")), Done)
    assert world.run_until(lambda: running(world, first_leader).raft.is_voter("d"), 10.0)
    assert isinstance(change(world, ConfChange(other, None)), Done)
    world.run(1.0)
    world.kill(first_leader)
    world.kill(other)
    world.start(lagging)  # Only this peer's vote can elect d.
    assert world.run_until(lambda: running(world, lagging).raft.leader == "d", 15.0)
    reply = submit(world, lagging)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)


def test_revoking_a_members_certificate_closes_its_connections_and_drops_its_frames() -> None:
    world = start()
    leader, member = running(world, leader_id(world)), followers(world)[0]
    hello = running(world, member).hello()
    assert leader.on_hello(hello, old_key(member)) is None
    world.network.block(member, leader.id)  # The member cannot reconnect.
    connection = world.network.links[leader.id, member].connection
    assert change(world, revoke_serial("a1")) == Done([member])
    assert world.network.links[leader.id, member].connection is not connection
    assert not is_deposed_by(leader, member)
    assert "is revoked" in (leader.on_hello(hello, old_key(member)) or "")
    assert leader.on_hello(hello, Certificate("peer", member, "b2", issued_ms=0)) is None
    assert is_deposed_by(leader, member)


def test_revoked_certificate_cannot_report_that_the_cluster_was_superseded() -> None:
    world = start()
    leader, member = running(world, leader_id(world)), followers(world)[0]
    disk = running(world, member).raft.disk_id
    world.kill(member)
    assert change(world, revoke_serial("a1")) == Done([member])
    lineage = leader.raft.lineage.descendant(leader.wall_ms(), member, disk)
    for serial, is_believed in (("a1", False), ("b2", True)):
        leader.on_lineage(member, lineage, Certificate("peer", member, serial, issued_ms=0))
        world.wake(leader.id)
        world.run(1.0)
        assert bool(leader.replica.superseded) == is_believed


def test_revocation_reaches_an_offline_peer_through_a_snapshot_and_survives_its_restart() -> None:
    world = start()
    offline = followers(world)[0]
    world.kill(offline)
    assert change(world, revoke_serial("a1")) == Done([offline])
    world.run(2.0)
    running(world, leader_id(world)).raft.compaction.request_snapshot()
    world.run(5.0)
    world.start(offline)
    assert world.run_until(lambda: running(world, offline).raft.counters.snapshots_installed > 0, 10.0)
    assert change(world, revoke_serial("a1")) == Done([])
    world.kill(offline)
    world.start(offline)
    assert list(running(world, offline).raft.config.revocations) == ["certificate:a1"]


def test_full_revocation_list_rejects_credentials_but_not_removals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocations, "MAX_CREDENTIALS", 1)
    monkeypatch.setattr(revocations, "MAX_REMOVED_PEERS", 1)
    world = start()
    assert change(world, revoke_serial("1")) == Done([])
    rejected = change(world, revoke_serial("2"))
    assert isinstance(rejected, Refused)
    assert rejected.reason == "too_many_revocations"
    for peer in "xy":
        assert isinstance(change(world, ConfChange(peer, "nonvoter")), Done)
        assert isinstance(change(world, ConfChange(peer, None)), Done)
    assert change(world, RevocationChange(delete=("certificate:1",))) == Done([])
    assert change(world, revoke_serial("2")) == Done([])
    assert list(running(world, "a").raft.config.revocations) == ["peer:y", "certificate:2"]


def test_removed_id_is_rejected_without_tls_by_a_peer_that_has_no_leader() -> None:
    world = removed_world()
    world.run(1.0)
    victim = running(world, leader_id(world))
    (removed,) = set(world.ids) - victim.raft.config.members.keys()
    for peer in set(world.ids) - {victim.id}:
        world.kill(peer)
    world.run(20.0)
    reissued = Certificate("peer", removed, "b2", issued_ms=victim.wall_ms())
    for certificate in (None, reissued):
        assert "was removed" in (victim.on_hello(forged_hello(victim, removed), certificate) or "")
        assert not is_deposed_by(victim, removed)


def test_lagging_member_follows_a_leader_that_was_removed_and_added_again() -> None:
    world = start(peers=5)
    returning, lagging, *_ = followers(world)
    assert isinstance(change(world, ConfChange(returning, None)), Done)
    world.run(5.0)
    world.kill(lagging)
    assert isinstance(change(world, ConfChange(returning, "voter")), Done)
    leader = running(world, leader_id(world))
    assert world.run_until(lambda: leader.raft.is_voter(returning), 15.0)
    world.run(1.0)
    leader.raft.transfer(returning)
    world.wake(leader.id)
    assert world.run_until(lambda: running(world, returning).raft.leading, 10.0)
    world.start(lagging)
    assert world.run_until(lambda: running(world, lagging).raft.leader == returning, 15.0)


def test_removed_peer_cannot_stop_the_cluster_through_a_member_that_missed_the_removal() -> None:
    world = start(peers=5)
    removed, stale, *_ = followers(world)
    hello = running(world, removed).hello()
    world.kill(stale)
    assert isinstance(change(world, ConfChange(removed, None)), Done)
    world.kill(removed)
    world.run(5.0)
    world.start(stale)
    victim = running(world, stale)
    # The other members would ignore a recovery by the removed peer, so it blames the stale member.
    victim.on_hello(replace(hello, lineage=hello.lineage.descendant(victim.wall_ms(), stale, "")), old_key(removed))
    world.wake(stale)
    world.run(10.0)
    assert [
        peer for peer in world.ids if peer not in (removed, stale) and running(world, peer).replica.superseded
    ] == []
