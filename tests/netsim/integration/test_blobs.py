"""Tests that large values are as durable as the log, are repaired, and are deleted when nothing needs them."""

import pytest

from quorate.consensus.protocol.commands import Cancel, Command, Done, PurgeTasks, Refused, SetNamespace
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.replica.blob_transfers import BlobTransfers
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask
from tests.netsim.cluster import ReplyRecorder, cluster, leader_id, others, running, submit, wait_for_reply

DATA = bytes(range(256)) * 400


def arguments(blob: str) -> bytes:
    return b'{"data":{"$quorate":"blob","id":"%b"}}' % blob.encode()


def submit_large(world: World, peer: str, data: bytes = DATA) -> tuple[str, ReplyRecorder]:
    blob = world.hosts[peer].blobs.write("default", data)
    reply = submit(world, peer, held=True, args=arguments(blob))
    assert wait_for_reply(world, reply, 15.0)
    return blob, reply


def propose(world: World, peer: str, command: Command) -> None:
    running(world, peer).propose(command, running(world, peer).now() + 10.0, reply := ReplyRecorder())
    world.wake(peer)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)


def fetch(world: World, peer: str, blob: str) -> ReplyRecorder:
    running(world, peer).blobs.fetch(blob, running(world, peer).now() + 10.0, reply := ReplyRecorder(), verify=True)
    world.wake(peer)
    assert wait_for_reply(world, reply, 15.0)
    return reply


def holders(world: World, blob: str) -> set[str]:
    return {peer for peer, host in world.hosts.items() if blob in host.blobs.flushed}


def is_voter(world: World, peer: str) -> bool:
    leader = world.leader()
    return leader is not None and leader.raft.committed_config.is_voter(peer, running(world, peer).raft.disk_id)


def drop_chunks_for(monkeypatch: pytest.MonkeyPatch, world: World, peers: set[str]) -> None:
    """Keep blobs from reaching some peers. Call this before they start."""
    receive = BlobTransfers.on_chunk

    def on_chunk(transfers: BlobTransfers, sender: str, chunk: BlobChunk) -> None:
        if not any(transfers._files is world.hosts[peer].blobs for peer in peers):
            receive(transfers, sender, chunk)

    monkeypatch.setattr(BlobTransfers, "on_chunk", on_chunk)


def restart(world: World, peer: str, *, wipe: bool = False) -> None:
    world.kill(peer)
    if wipe:
        world.wipe(peer)
    world.start(peer)


def test_acknowledged_value_is_flushed_on_a_majority_and_reaches_every_voter() -> None:
    world = cluster()
    blob, reply = submit_large(world, "a")
    assert isinstance(reply.outcome, Done)
    assert len(holders(world, blob)) >= 2
    assert world.run_until(lambda: len(holders(world, blob)) == 3, 5.0)


def test_submission_is_refused_while_a_majority_lacks_the_value(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    drop_chunks_for(monkeypatch, world, {"b", "c"})
    restart(world, "b")
    restart(world, "c")
    _, reply = submit_large(world, "a")
    assert isinstance(reply.outcome, Refused)
    assert reply.outcome.reason == "no_quorum"
    assert not running(world, "a").machine.tasks


def test_reference_to_a_value_that_was_never_uploaded_is_refused() -> None:
    world = cluster()
    reply = submit(world, "a", args=arguments(f"{'0' * 48}-100-default"))
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Refused)
    assert reply.outcome.reason == "unknown_blob"


def test_wiped_peer_votes_only_after_it_has_copied_the_values(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    blob, _ = submit_large(world, "a")
    starved = {others(world, leader_id(world))[0]}
    (peer,) = starved
    drop_chunks_for(monkeypatch, world, starved)
    restart(world, peer, wipe=True)
    assert not world.run_until(lambda: is_voter(world, peer), 20.0)
    starved.clear()
    assert world.run_until(lambda: is_voter(world, peer), 20.0)
    assert peer in holders(world, blob)


def test_value_survives_the_replacement_of_every_peer() -> None:
    world = cluster()
    blob, _ = submit_large(world, "a")
    for peer in world.ids:
        restart(world, peer, wipe=True)
        assert world.run_until(lambda: is_voter(world, peer), 30.0)  # noqa: B023
    assert [host.blobs.flushed[blob] for host in world.hosts.values()] == [DATA] * 3


def test_holder_is_not_removed_while_the_others_lack_its_value(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster(peers=5)
    leader = leader_id(world)
    first, second, holder, spare = others(world, leader)
    drop_chunks_for(monkeypatch, world, starved := {first, second})
    restart(world, first)
    restart(world, second)
    submit_large(world, leader)
    peer = running(world, leader)
    peer.admin.membership.change(ConfChange(spare, None), peer.now() + 60.0, reply := ReplyRecorder())
    world.wake(leader)
    assert wait_for_reply(world, reply)
    peer.admin.membership.change(ConfChange(holder, None), peer.now() + 60.0, reply := ReplyRecorder())
    world.wake(leader)
    assert not wait_for_reply(world, reply, 10.0)
    starved.clear()
    assert wait_for_reply(world, reply, 20.0)
    assert isinstance(reply.outcome, Done)


def test_corrupt_copies_are_replaced_from_the_only_intact_one() -> None:
    world = cluster()
    blob, _ = submit_large(world, "a")
    assert world.run_until(lambda: len(running(world, "a").machine.blobs.records[blob].holders) == 3, 5.0)
    intact = leader_id(world)  # The others ask the leader last.
    for peer in others(world, intact):
        world.hosts[peer].blobs.flushed[blob] = DATA[::-1]
    assert isinstance(fetch(world, others(world, intact)[0], blob).outcome, Done)
    assert world.run_until(lambda: all(host.blobs.flushed.get(blob) == DATA for host in world.hosts.values()), 10.0)


def test_value_without_an_intact_copy_is_reported_as_lost_until_it_is_uploaded_again() -> None:
    world = cluster()
    blob, _ = submit_large(world, "a")
    assert world.run_until(lambda: len(holders(world, blob)) == 3, 5.0)
    for host in world.hosts.values():
        host.blobs.flushed[blob] = DATA[:-1]
    outcome = fetch(world, "b", blob).outcome
    assert isinstance(outcome, Refused)
    assert outcome.reason == "blob_lost"
    assert isinstance(submit_large(world, "c")[1].outcome, Done)
    assert isinstance(fetch(world, "b", blob).outcome, Done)


def test_purge_deletes_the_files_even_on_a_peer_that_was_down() -> None:
    world = cluster()
    leader = leader_id(world)
    blob, reply = submit_large(world, leader)
    assert world.run_until(lambda: len(holders(world, blob)) == 3, 5.0)
    world.kill(absent := others(world, leader)[0])
    propose(world, leader, Cancel(reply.task))
    assert not world.run_until(lambda: len(holders(world, blob)) < 3, 30.0)
    machine = running(world, leader).machine
    propose(world, leader, PurgeTasks(((reply.task, machine.end_seq),), machine.index))
    assert world.run_until(lambda: holders(world, blob) == {absent}, 5.0)
    world.start(absent)
    assert world.run_until(lambda: not holders(world, blob), 10.0)


def test_replaying_a_deletion_keeps_a_value_that_was_uploaded_again() -> None:
    world = cluster()
    blob, reply = submit_large(world, "a")
    propose(world, "a", Cancel(reply.task))
    machine = running(world, "a").machine
    propose(world, "a", PurgeTasks(((reply.task, machine.end_seq),), machine.index))
    assert isinstance(submit_large(world, "b")[1].outcome, Done)
    assert world.run_until(lambda: len(holders(world, blob)) == 3, 5.0)
    for peer in world.ids:
        world.lose_power(peer)
    world.start("a")
    assert not world.run_until(lambda: len(holders(world, blob)) < 3, 10.0)
    world.start("b")
    assert not world.run_until(lambda: len(holders(world, blob)) < 3, 10.0)


def test_value_above_the_quota_is_refused_and_deleted() -> None:
    world = cluster()
    propose(world, "a", SetNamespace("default", blob_bytes=len(DATA) + 1))
    assert isinstance(submit_large(world, "a")[1].outcome, Done)
    blob, reply = submit_large(world, "a", DATA[1:])
    assert isinstance(reply.outcome, Refused)
    assert reply.outcome.reason == "quota"
    assert world.run_until(lambda: not holders(world, blob), 5.0)


def test_outbox_keeps_a_value_across_a_power_loss_and_delivers_it() -> None:
    world = cluster()
    world.kill("b")
    world.kill("c")
    blob, peer = world.hosts["a"].blobs.write("default", DATA), running(world, "a")
    task = NewTask(peer.new_id(), "sim.work", arguments(blob), held=True)
    peer.islands.outbox.accept([task], reply := ReplyRecorder())
    world.wake("a")
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    world.lose_power("a")
    for name in world.ids:
        world.start(name)
    assert world.run_until(lambda: task.id in running(world, "b").machine.tasks, 20.0)
    assert len(holders(world, blob)) >= 2
