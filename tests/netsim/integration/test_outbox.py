"""Tests that a partitioned peer accepts tasks into its outbox and forwards them when the partition heals."""

import pytest

from quorate.consensus.islands.outbox import OutboxEntry, RemoteSubmission
from quorate.consensus.protocol.commands import Cancel, Done, Refused, SetNamespace
from quorate.consensus.protocol.commands.cluster import Limits
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.world import World
from quorate.scheduling.model.journal import Signalled
from quorate.scheduling.model.task import NewTask, StartSignal, State, TaskOptions
from tests.netsim.cluster import (
    ReplyRecorder,
    cluster,
    commit,
    leader_id,
    others,
    propose,
    running,
    start_peers,
    submit,
    submit_tasks,
    wait_for_reply,
)


def accept(world: World, peer_id: str, key: str = "", digest: bytes = b"", **fields: object) -> ReplyRecorder:
    peer = running(world, peer_id)
    reply = ReplyRecorder()
    task = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key=key, digest=digest, **fields)  # type: ignore[arg-type]  # arbitrary task fields
    peer.outbox.accept([task], reply)
    world.wake(peer_id)
    assert wait_for_reply(world, reply)
    return reply


def outbox_entry(world: World, peer_id: str, reply: ReplyRecorder) -> OutboxEntry:
    assert isinstance(reply.outcome, Done)
    return running(world, peer_id).outbox.entries[int(reply.outcome.value[0])]


def wait_until_drained(world: World, peer_id: str) -> bool:
    return world.run_until(lambda: not running(world, peer_id).outbox.waiting, 20.0)


def succeeds(world: World, peer_id: str, reply: ReplyRecorder) -> bool:
    (task,) = outbox_entry(world, peer_id, reply).task_ids

    def has_succeeded() -> bool:
        found = running(world, peer_id).find(task)
        return found is not None and found.state is State.SUCCEEDED

    return world.run_until(has_succeeded, 20.0)


def test_peer_forwards_tasks_from_its_outbox_even_after_a_power_loss() -> None:
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(5.0)
        first, second = accept(world, island), accept(world, island, key="order-1", digest=b"1")
        assert outbox_entry(world, island, first).state == "waiting"
        world.lose_power(island)
        world.run(1.0)
        world.start(island)
        world.run(3.0)
        assert running(world, island).outbox.waiting == 2
    assert wait_until_drained(world, island)
    for reply in (first, second):
        assert outbox_entry(world, island, reply).task_ids == outbox_entry(world, island, reply).ids
        assert succeeds(world, island, reply)


def test_same_idempotency_key_on_both_sides_of_network_partition_creates_one_task() -> None:
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    with world.fault("partition", island):
        world.run(5.0)
        local = accept(world, island, key="order-1", digest=b"1")
        again = accept(world, island, key="order-1", digest=b"1")
        assert again.outcome == local.outcome, "a duplicate request must return the same outbox entry"
        other = accept(world, island, key="order-2", digest=b"2")
        majority = ReplyRecorder()
        peer = running(world, leader)
        tasks = [
            NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key=key, digest=digest)
            for key, digest in (("order-1", b"1"), ("order-2", b"else"))
        ]
        peer.submit(tasks, peer.now() + 10.0, majority)
        world.wake(leader)
        assert wait_for_reply(world, majority)
    assert wait_until_drained(world, island)
    assert isinstance(majority.outcome, Done)
    assert list(outbox_entry(world, island, local).task_ids) == majority.outcome.value[:1]
    refused = outbox_entry(world, island, other)
    assert (refused.state, refused.reason.partition(":")[0]) == ("refused", "key_reused")


def test_tasks_already_forwarded_do_not_count_towards_outbox_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.consensus.islands.outbox.MAX_DELIVERED_BYTES", 300)
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(5.0)
        last = [accept(world, island) for _ in range(4)][-1]
    assert wait_until_drained(world, island)
    assert outbox_entry(world, island, last).state == "delivered"
    assert running(world, island).outbox.size_bytes <= 300


def test_outbox_retries_forwarding_tasks_that_hit_a_rate_limit() -> None:
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    commit(world, leader, SetNamespace("default", rate=1, burst=1))
    with world.fault("partition", island):
        world.run(5.0)
        replies = [accept(world, island) for _ in range(4)]
    assert wait_until_drained(world, island)
    assert [outbox_entry(world, island, reply).state for reply in replies] == ["delivered"] * 4


def test_outbox_tasks_for_full_namespace_wait_without_blocking_other_namespaces() -> None:
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    commit(world, leader, SetNamespace("default", live=1))
    blocker = submit(world, leader, held=True)
    assert wait_for_reply(world, blocker)
    with world.fault("partition", island):
        world.run(5.0)
        blocked, unblocked = accept(world, island), accept(world, island, namespace="other")
    assert world.run_until(lambda: outbox_entry(world, island, unblocked).state == "delivered", 20.0)
    world.run(3.0)
    assert outbox_entry(world, island, blocked).state == "waiting"
    propose(world, leader, Cancel(blocker.task, ""))
    assert wait_until_drained(world, island)
    assert outbox_entry(world, island, blocked).state == "delivered"


def test_full_outbox_rejects_entries_until_one_is_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.consensus.islands.outbox.MAX_WAITING", 2)
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(5.0)
        first, _ = accept(world, island), accept(world, island)
        third = accept(world, island)
        assert isinstance(third.outcome, Refused)
        assert third.outcome.reason == "outbox_full"
        number = outbox_entry(world, island, first).number
        assert running(world, island).outbox.delete(number)
        assert not running(world, island).outbox.delete(number)
        accept(world, island)
        assert running(world, island).outbox.waiting == 2


def test_entry_that_may_have_been_delivered_cannot_be_withdrawn() -> None:
    world = cluster()
    leader = leader_id(world)
    site = others(world, leader)[0]
    world.run(1.0)
    world.network.stall(leader, site)
    sent = outbox_entry(world, site, accept(world, site))
    task = sent.ids[0]
    assert world.run_until(lambda: running(world, leader).find(task) is not None, 1.0)
    world.run(15.0)
    unsent = outbox_entry(world, site, accept(world, site))
    assert not running(world, site).outbox.delete(sent.number)
    with world.fault("partition", site):
        world.lose_power(site)
        world.start(site)
        world.run(3.0)
        assert not running(world, site).outbox.delete(sent.number)
        assert running(world, site).outbox.delete(unsent.number)
    world.network.unstall(leader, site)
    assert wait_until_drained(world, site)
    assert not running(world, site).outbox.delete(sent.number)


def test_wait_of_an_entry_ignores_a_change_of_the_clock() -> None:
    world = cluster()
    site = others(world, leader_id(world))[0]
    peer, reply = running(world, site), ReplyRecorder()
    with world.fault("partition", site):
        task = NewTask(peer.new_id(), "sim.work", b"{}")
        peer.outbox.accept([task], reply, RemoteSubmission(b"{}", "", task.id))
        entries = [outbox_entry(world, site, each) for each in (accept(world, site), reply)]
        with world.fault("clock_jump", site, amount=3_600.0):
            world.run(2.0)
            assert [peer.outbox.measure_wait_ms(entry) // 1_000 for entry in entries] == [2, 2]


def start_forgetful_cluster() -> tuple[World, str, str]:
    """Return a cluster that keeps its keys for a minute, its leader, and a follower."""
    world = World(1)
    limits = Limits(history_ms=60_000)
    world.settings_of = lambda peer: PeerSettings(me=peer, voters=world.ids, cluster="sim", limits=limits)
    leader = leader_id(start_peers(world))
    world.run(1.0)
    return world, leader, others(world, leader)[0]


def expire_keys(world: World, leader: str) -> None:
    world.run(120.0)
    assert wait_for_reply(world, submit(world, leader))  # An idle cluster keeps its recently ended tasks.
    world.run(1.0)


@pytest.mark.parametrize("restarts", [False, True])
def test_entry_that_the_cluster_may_have_run_and_forgotten_is_not_sent_again(restarts: bool) -> None:
    world, leader, site = start_forgetful_cluster()
    peer = running(world, leader)
    world.network.stall(leader, site)
    sent = accept(world, site, key="order-1")
    (task,) = outbox_entry(world, site, sent).ids
    assert world.run_until(lambda: peer.find(task) is not None, 1.0)
    with world.fault("partition", site):
        world.run(15.0)
        unsent = accept(world, site)
        assert outbox_entry(world, site, sent).state == "waiting"
        if restarts:
            world.lose_power(site)
        expire_keys(world, leader)
        assert peer.find(task) is None
        if restarts:
            world.start(site)
    world.network.unstall(leader, site)
    assert wait_until_drained(world, site)
    assert succeeds(world, site, unsent)
    assert peer.find(task) is None

    world.lose_power(site)
    world.start(site)
    entry = outbox_entry(world, site, sent)
    assert entry.state == "unknown"
    assert "sim.work with the key 'order-1'" in entry.reason
    assert running(world, site).outbox.delete(entry.number)


def test_signal_with_start_whose_key_has_expired_takes_effect_once() -> None:
    world, leader, site = start_forgetful_cluster()
    peer = running(world, leader)
    options = TaskOptions(unique_key="cart")
    run = NewTask(peer.new_id(), "sim.work", b"{}", held=True, options=options)
    assert wait_for_reply(world, submit_tasks(world, leader, [run]))
    world.run(1.0)

    def count_signals() -> int:
        entries = peer.machine.workflows.read(run.id, 0).entries
        return sum(isinstance(entry.event, Signalled) for entry in entries)

    world.network.stall(leader, site)
    sent = accept(world, site, options=options, signal=StartSignal("add", b"1"))
    assert world.run_until(lambda: count_signals() == 1, 1.0)
    with world.fault("partition", site):
        expire_keys(world, leader)
    world.network.unstall(leader, site)
    assert wait_until_drained(world, site)
    world.run(5.0)
    assert (count_signals(), outbox_entry(world, site, sent).state) == (1, "unknown")


def test_outbox_sequence_numbers_are_not_reused_after_restart() -> None:
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.fault("partition", island):
        world.run(5.0)
        number = outbox_entry(world, island, accept(world, island)).number
        assert running(world, island).outbox.delete(number)
        world.wake(island)
        world.run(1.0)
        world.lose_power(island)
        world.start(island)
        world.run(3.0)
        assert outbox_entry(world, island, accept(world, island)).number == number + 1
