"""Tests that large values are as durable as the log, are repaired, and are deleted when nothing needs them."""

from io import BytesIO

import pytest

from quorate.consensus.admin.backup import BackupStream
from quorate.consensus.protocol.commands import Cancel, Command, Done, Refused, SetNamespace
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.replica.blob_transfers import BlobTransfers
from quorate.consensus.replica.history import HistoryGatedSnapshot
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.storage.backup_format import find_failure
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.blobs import attach_blob
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import PartitionOptions
from quorate.scheduling.model.task import NewTask, Succeeded, TaskId, TaskOptions
from quorate.scheduling.model.ulid import derive
from tests.consensus.fsm.harness import purge_command
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    commit,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    wait_for_reply,
    workers_of,
)
from tests.netsim.integration.test_effects import start_attempt

DATA = bytes(range(256)) * 400


def arguments(blob: str) -> bytes:
    return b'{"data":{"$quorate":"blob","id":"%b"}}' % blob.encode()


def submit_large(world: World, peer: str, data: bytes = DATA) -> tuple[str, ReplyRecorder]:
    blob = world.hosts[peer].blobs.write("default", data)
    reply = submit(world, peer, held=True, args=arguments(blob))
    assert wait_for_reply(world, reply, 15.0)
    return blob, reply


def fetch(world: World, peer: str, blob: str) -> ReplyRecorder:
    running(world, peer).blobs.fetch(blob, running(world, peer).now() + 10.0, reply := ReplyRecorder(), verify=True)
    world.wake(peer)
    assert wait_for_reply(world, reply, 15.0)
    return reply


def holders(world: World, blob: str) -> set[str]:
    return {peer for peer, host in world.hosts.items() if blob in host.blobs.flushed}


def is_voter(world: World, peer: str) -> bool:
    leader = world.leader()
    return leader is not None and leader.raft.contacts.committed.is_voter(peer, running(world, peer).raft.disk_id)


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


@pytest.mark.parametrize("atomic_tasks", [1, 2], ids=["batches", "with-result"])
def test_attempt_runs_again_without_a_failure_if_a_value_of_its_staged_task_is_gone(atomic_tasks: int) -> None:
    world = start_peers(World(1, 1, conditions=Conditions(peers=1, atomic_tasks=atomic_tasks)))
    task, fence = start_attempt(world, "a")
    values = (b"{}", arguments(f"{'0' * 48}-100-default"))
    staged = tuple([NewTask(derive(task, number), "sim.work", args) for number, args in enumerate(values)])
    work = workers_of(world, "a")
    work.finish(work.running[task, fence], "succeeded", Succeeded(b"1", staged))
    world.run(30.0)
    (unfinished,) = running(world, "a").machine.tasks.values()
    assert (unfinished.id, unfinished.failures, unfinished.error) == (task, 0, None)
    assert unfinished.fence > fence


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
    peer.membership.change(ConfChange(spare, None), peer.now() + 60.0, reply := ReplyRecorder())
    world.wake(leader)
    assert wait_for_reply(world, reply)
    peer.membership.change(ConfChange(holder, None), peer.now() + 60.0, reply := ReplyRecorder())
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
    commit(world, leader, Cancel(reply.task))
    assert not world.run_until(lambda: len(holders(world, blob)) < 3, 30.0)
    machine = running(world, leader).machine
    commit(world, leader, purge_command(machine, reply.task))
    assert world.run_until(lambda: holders(world, blob) == {absent}, 5.0)
    world.start(absent)
    assert world.run_until(lambda: not holders(world, blob), 10.0)


def test_replaying_a_deletion_keeps_a_value_that_was_uploaded_again() -> None:
    world = cluster()
    blob, reply = submit_large(world, "a")
    commit(world, "a", Cancel(reply.task))
    machine = running(world, "a").machine
    commit(world, "a", purge_command(machine, reply.task))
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
    commit(world, "a", SetNamespace("default", blob_bytes=len(DATA) + 1))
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
    peer.outbox.accept([task], reply := ReplyRecorder())
    world.wake("a")
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    world.lose_power("a")
    for name in world.ids:
        world.start(name)
    assert world.run_until(lambda: task.id in running(world, "b").machine.tasks, 20.0)
    assert len(holders(world, blob)) >= 2


def purge_only_task(world: World, task: TaskId) -> None:
    leader = leader_id(world)
    commit(world, leader, Cancel(task))
    machine = running(world, leader).machine
    commit(world, leader, purge_command(machine, task))


def upload(world: World, peer: str) -> ReplyRecorder:
    blob = world.hosts[peer].blobs.write("default", DATA)
    running(world, peer).blobs.store([blob], running(world, peer).now() + 30.0, reply := ReplyRecorder())
    world.wake(peer)
    return reply


def test_value_that_is_deleted_while_its_submission_is_in_flight_is_stored_again() -> None:
    world = cluster()
    leader = leader_id(world)
    blob, first = submit_large(world, leader)
    world.run(0.5)
    with world.fault("stall", sender := others(world, leader)[0], to=(leader,)):
        reply = submit(world, sender, held=True, args=arguments(blob))
        world.run(0.1)
        purge_only_task(world, first.task)
        world.run(2.0)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    assert len(holders(world, blob)) >= 2


def test_delayed_submission_waits_for_the_copies_of_a_value_that_was_deleted_and_uploaded_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, starved = World(1, 5), set[str]()
    drop_chunks_for(monkeypatch, world, starved)
    leader = leader_id(start_peers(world))
    blob, first = submit_large(world, leader)
    world.run(0.5)
    with world.fault("stall", sender := others(world, leader)[0], to=(leader,)):
        reply = submit(world, sender, held=True, args=arguments(blob), deadline_s=30.0)
        world.run(0.1)
        purge_only_task(world, first.task)
        world.run(2.0)
        starved.update(world.ids)
        upload(world, leader)
        world.run(0.1)
    assert not wait_for_reply(world, reply, 3.0)
    starved.clear()
    assert wait_for_reply(world, reply, 15.0)
    assert isinstance(reply.outcome, Done)
    assert len(holders(world, blob)) >= 3


def test_removing_a_corrupt_copy_keeps_an_upload_that_has_just_replaced_it() -> None:
    world = cluster(peers=1)
    blob, _ = submit_large(world, "a")
    world.hosts["a"].blobs.flushed[blob] = DATA[::-1]
    peer = running(world, "a")
    peer.blobs.fetch(blob, peer.now() + 10.0, ReplyRecorder(), verify=True)
    assert wait_for_reply(world, reply := upload(world, "a"))
    assert isinstance(reply.outcome, Done)
    world.run(1.0)
    assert world.hosts["a"].blobs.flushed == {blob: DATA}


def test_wiped_peer_is_not_promoted_while_the_only_holder_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    world, starved = World(1, 3), set[str]()
    drop_chunks_for(monkeypatch, world, starved)
    leader = leader_id(start_peers(world))
    wiped, holder = others(world, leader)
    starved.add(leader)
    blob, _ = submit_large(world, holder)
    starved.add(wiped)
    restart(world, wiped, wipe=True)
    assert world.run_until(lambda: wiped not in running(world, leader).raft.contacts.committed.voters, 10.0)
    world.run(2.0)
    assert (leader_id(world), holders(world, blob)) == (leader, {holder})
    restart(world, holder)
    with world.fault("partition", holder):
        assert not world.run_until(lambda: is_voter(world, wiped), 3.0)
    starved.clear()
    assert world.run_until(lambda: is_voter(world, wiped), 20.0)


def test_acknowledged_upload_is_copied_before_a_wiped_holder_votes_again(monkeypatch: pytest.MonkeyPatch) -> None:
    world, starved = World(1, 3), set[str]()
    drop_chunks_for(monkeypatch, world, starved)
    leader = leader_id(start_peers(world))
    wiped, lagging = others(world, leader)
    starved.add(lagging)
    assert wait_for_reply(world, upload(world, leader))
    starved.add(wiped)
    restart(world, wiped, wipe=True)
    assert not world.run_until(lambda: is_voter(world, wiped), 10.0)
    starved.clear()
    assert world.run_until(lambda: is_voter(world, wiped), 20.0)


def test_rejected_report_is_not_repeated_in_a_busy_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    leader = leader_id(world)
    rejected: list[Command] = []

    def reject(command: Command, _deadline: float, reply: Reply) -> None:
        rejected.append(command)
        assert len(rejected) < 100
        reply(Refused("overloaded", "too many commands are pending"), 0)

    with monkeypatch.context() as patch:
        patch.setattr(running(world, others(world, leader)[0]).replica, "propose_reserved", reject)
        blob, _ = submit_large(world, leader)
        world.run(2.0)
    assert rejected
    assert world.run_until(lambda: len(running(world, leader).machine.blobs.records[blob].holders) == 3, 5.0)


def test_abandoned_upload_is_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.consensus.fsm.resources.blobs.UPLOAD_MS", 5_000)
    world = cluster()
    assert wait_for_reply(world, upload(world, "a"))
    assert not world.run_until(lambda: not world.hosts["a"].blobs.flushed, 4.0)
    assert world.run_until(lambda: not any(host.blobs.flushed for host in world.hosts.values()), 10.0)


def run_offline(world: World, label: str) -> TaskId:
    """Run a task with a large argument and a large result on peer a, which has no quorum."""
    peer = running(world, "a")
    args = attach_blob(b'{"run_s":0.1,"failures":0}', world.hosts["a"].blobs, "default", label)
    task = NewTask(peer.new_id(), "sim.work", args, options=TaskOptions(partition=PartitionOptions(run=True)))
    peer.outbox.accept([task], ReplyRecorder())
    world.wake("a")
    assert world.run_until(lambda: task.id in peer.island.offline_log.results, 15.0)
    return task.id


def wait_for_upload(world: World, *tasks: TaskId) -> list[str]:
    peer = running(world, "a")
    assert world.run_until(lambda: not peer.island.offline_log.episodes, 30.0)
    return [str(found and found.state) for found in map(peer.find, tasks)]


def test_lost_argument_of_an_offline_task_does_not_hold_up_the_other_results() -> None:
    world = start_peers(World(1, conditions=Conditions(large_share=1.0)))
    with world.fault("partition", "a"):
        tasks = run_offline(world, "lost"), run_offline(world, "intact")
        files = world.hosts["a"].blobs.flushed
        (blob,) = [blob for blob, data in files.items() if data.startswith(b"lost")]
        files[blob] = b"corrupt"
    assert wait_for_upload(world, *tasks) == ["succeeded", "succeeded"]


def test_offline_result_above_the_quota_fails_instead_of_holding_up_the_upload() -> None:
    world = start_peers(World(1, conditions=Conditions(large_share=1.0)))
    commit(world, "a", SetNamespace("default", blob_bytes=1))
    with world.fault("partition", "a"):
        task = run_offline(world, "argument")
    assert wait_for_upload(world, task) == ["failed"]


@pytest.mark.parametrize("is_snapshot_pending", [False, True])
def test_backup_fails_if_a_value_of_its_snapshot_is_deleted_before_it_is_fetched(
    monkeypatch: pytest.MonkeyPatch, is_snapshot_pending: bool
) -> None:
    world = cluster()
    drop_chunks_for(monkeypatch, world, {"c"})
    restart(world, "c")
    blob, _ = submit_large(world, "a")
    peer = running(world, "c")
    assert world.run_until(lambda: bool(peer.machine.tasks), 5.0)
    (task,) = peer.machine.tasks
    backups: list[BackupStream | Refused] = []
    with monkeypatch.context() as patch:
        if is_snapshot_pending:
            patch.setattr(HistoryGatedSnapshot, "chunk", lambda _snapshot, _size: b"")
        peer.backups.request(peer.now() + 60.0, backups.append)
        world.wake("c")
        assert world.run_until(lambda: bool(backups), 2.0) != is_snapshot_pending
        purge_only_task(world, task)
        assert world.run_until(lambda: blob not in peer.machine.blobs.records, 5.0)
    assert world.run_until(lambda: bool(backups), 5.0)
    assert isinstance(backups[0], BackupStream)
    assert f"could not fetch the large value {blob}" in find_failure(BytesIO(b"".join(backups[0].chunks())))
