"""A peer cut off from the majority takes work in, and the cluster has it when the cut is over."""

import pytest

from quorate.consensus.islands.outbox import OutboxEntry
from quorate.consensus.protocol.commands import Cancel, Done, Refused, SetNamespace
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask, State
from tests.netsim.cluster import ReplyRecorder, cluster, leader_id, others, running, wait_for_reply


def accept(world: World, peer_id: str, key: str = "", digest: bytes = b"", **more: object) -> ReplyRecorder:
    peer = running(world, peer_id)
    asked = ReplyRecorder()
    task = NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key=key, digest=digest, **more)  # type: ignore[arg-type]  # fields by name
    peer.outbox.accept([task], asked)
    world.wake(peer_id)
    assert wait_for_reply(world, asked)
    return asked


def outbox_entry(world: World, peer_id: str, asked: ReplyRecorder) -> OutboxEntry:
    assert isinstance(asked.outcome, Done)
    return running(world, peer_id).outbox.entries[int(asked.outcome.value[0])]


def wait_until_drained(world: World, peer_id: str) -> bool:
    return world.run_until(lambda: not running(world, peer_id).outbox.waiting, 20.0)


def succeeds(world: World, peer_id: str, asked: ReplyRecorder) -> bool:
    (task,) = outbox_entry(world, peer_id, asked).task_ids

    def has() -> bool:
        found = running(world, peer_id).find(task)
        return found is not None and found.state is State.SUCCEEDED

    return world.run_until(has, 20.0)


def test_what_an_island_took_in_is_in_the_cluster_after_the_cut_through_a_power_loss_of_the_island() -> None:
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.partition(island):
        world.run(5.0)
        first, second = accept(world, island), accept(world, island, key="order-1", digest=b"1")
        assert outbox_entry(world, island, first).state == "waiting"
        world.lose_power(island)
        world.run(1.0)
        world.start(island)
        world.run(3.0)
        assert running(world, island).outbox.waiting == 2
    assert wait_until_drained(world, island)
    for asked in (first, second):
        assert outbox_entry(world, island, asked).task_ids == outbox_entry(world, island, asked).ids
        assert succeeds(world, island, asked)


def test_the_same_wish_on_both_sides_of_a_cut_is_one_task() -> None:
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    with world.partition(island):
        world.run(5.0)
        here = accept(world, island, key="order-1", digest=b"1")
        again = accept(world, island, key="order-1", digest=b"1")
        assert again.outcome == here.outcome, "the same request is the same letter"
        other = accept(world, island, key="order-2", digest=b"2")
        there = ReplyRecorder()
        peer = running(world, leader)
        tasks = [
            NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", key=key, digest=digest)
            for key, digest in (("order-1", b"1"), ("order-2", b"else"))
        ]
        peer.submit(tasks, peer.now() + 10.0, there)
        world.wake(leader)
        assert wait_for_reply(world, there)
    assert wait_until_drained(world, island)
    assert isinstance(there.outcome, Done)
    assert list(outbox_entry(world, island, here).task_ids) == there.outcome.value[:1]
    refused = outbox_entry(world, island, other)
    assert (refused.state, refused.reason.partition(":")[0]) == ("refused", "key_reused")


def test_what_the_cluster_has_taken_does_not_fill_the_outbox(monkeypatch: pytest.MonkeyPatch) -> None:
    """A letter of many tasks is as large when it is settled: a few hundred of them would refuse all new ones."""
    monkeypatch.setattr("quorate.consensus.islands.outbox.MAX_DELIVERED_BYTES", 300)
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.partition(island):
        world.run(5.0)
        last = [accept(world, island) for _ in range(4)][-1]
    assert wait_until_drained(world, island)
    assert outbox_entry(world, island, last).state == "taken"
    assert running(world, island).outbox.size_bytes <= 300


def test_what_comes_too_fast_after_a_cut_waits_for_its_turn_and_is_not_refused() -> None:
    """The site was cut off for hours, and its namespace may submit one task a second."""
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    limited, peer = ReplyRecorder(), running(world, leader)
    peer.propose(SetNamespace("default", rate=1, burst=1), peer.now() + 10.0, limited)
    world.wake(leader)
    assert wait_for_reply(world, limited)
    with world.partition(island):
        world.run(5.0)
        asked = [accept(world, island) for _ in range(4)]
    assert wait_until_drained(world, island)
    assert [outbox_entry(world, island, one).state for one in asked] == ["taken"] * 4


def test_a_namespace_that_is_full_after_a_cut_takes_its_letters_when_it_has_room_and_holds_up_no_others() -> None:
    world = cluster()
    leader = leader_id(world)
    island = others(world, leader)[0]
    limited, held, peer = ReplyRecorder(), ReplyRecorder(), running(world, leader)
    peer.propose(SetNamespace("default", live=1), peer.now() + 10.0, limited)
    peer.submit([blocker := NewTask(peer.new_id(), "sim.work", b"{}", held=True)], peer.now() + 10.0, held)
    world.wake(leader)
    assert wait_for_reply(world, limited)
    assert wait_for_reply(world, held)
    with world.partition(island):
        world.run(5.0)
        waits, goes = accept(world, island), accept(world, island, namespace="other")
    assert world.run_until(lambda: outbox_entry(world, island, goes).state == "taken", 20.0)
    world.run(3.0)
    assert outbox_entry(world, island, waits).state == "waiting"
    peer.propose(Cancel(blocker.id, ""), peer.now() + 10.0, ReplyRecorder())
    world.wake(leader)
    assert wait_until_drained(world, island)
    assert outbox_entry(world, island, waits).state == "taken"


def test_a_full_outbox_refuses_and_what_nobody_wants_any_more_can_be_taken_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.consensus.islands.outbox.MAX_WAITING", 2)
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.partition(island):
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


def test_no_number_is_given_twice() -> None:
    """Whoever asks for a letter that is gone is not told of another one, also after a restart."""
    world = cluster()
    island = others(world, leader_id(world))[0]
    with world.partition(island):
        world.run(5.0)
        number = outbox_entry(world, island, accept(world, island)).number
        assert running(world, island).outbox.delete(number)
        world.wake(island)
        world.run(1.0)
        world.lose_power(island)
        world.start(island)
        world.run(3.0)
        assert outbox_entry(world, island, accept(world, island)).number == number + 1
