"""Tests for the order of disk writes and of the callbacks that wait for them."""

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.ports import Create, Remove, Rename, Sync, Write
from quorate.consensus.storage.wal_recovery import CorruptWalError
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.scripted import acknowledge, follower, leader, restart
from tests.consensus.raft.solo import SoloRaft


def write(solo: SoloRaft, name: str, durable: list[str]) -> None:
    solo.raft.write_durably([Write(name, 0, b"data")], lambda: durable.append(name))


def test_callback_waits_for_the_flush_that_contains_its_write() -> None:
    solo = follower()
    durable: list[str] = []
    solo.raft.write_durably([], lambda: durable.append("nothing"))
    write(solo, "first", durable)
    solo.step()
    solo.raft.write_durably([], lambda: durable.append("after first"))
    write(solo, "second", durable)
    solo.step()
    assert (durable, len(solo.disk.batches)) == (["nothing"], 1)
    solo.flush()
    assert durable == ["nothing", "first", "after first"]
    solo.step()
    solo.flush()
    assert durable[3:] == ["second"]


def test_repeated_completion_does_not_confirm_a_later_flush() -> None:
    solo = follower()
    durable: list[str] = []
    write(solo, "first", durable)
    solo.step()
    flushes, ticket = solo.raft.counters.flushes, solo.disk.finish_batch()
    for _ in range(2):
        solo.raft.flushed(ticket)
    write(solo, "second", durable)
    solo.step()
    solo.raft.flushed(ticket)
    assert (durable, solo.raft.counters.flushes) == (["first"], flushes + 1)


@pytest.mark.parametrize("is_entry", [True, False])
def test_pending_write_asks_for_a_step_unless_a_flush_is_in_progress(is_entry: bool) -> None:
    solo = leader()
    for flushing in (False, True):
        if is_entry:
            solo.raft.propose(b"x")
        else:
            write(solo, "history", [])
        assert (solo.raft.wake_at() > solo.now) is flushing
        solo.step()


def test_idle_peer_preallocates_each_segment_once() -> None:
    solo = leader()
    for _ in range(2):
        segments = len(solo.disk.names())
        while len(solo.disk.names()) == segments:
            solo.raft.propose(b"x" * 100)
            solo.step()
            assert not any(isinstance(op, Create) and op.name.startswith("wal-") for op in solo.disk.batches[0][1])
            solo.flush()
            solo.step()
            solo.flush()
        for _ in range(3):
            solo.step()
            assert not solo.disk.batches


def test_identity_records_a_new_segment_only_after_the_segment_is_synced() -> None:
    solo = leader()
    solo.raft.propose(b"x" * SMALL.segment_bytes)
    write(solo, "history", [])
    solo.step()
    ops = list(solo.disk.batches[0][1])
    synced = {op.name for op in ops[: ops.index(Rename("identity.tmp", "identity"))] if isinstance(op, Sync)}
    written = {op.name for op in ops if isinstance(op, Write)}
    assert synced == written - {"history"}


def test_identity_is_not_rewritten_within_a_segment() -> None:
    solo = leader()
    solo.raft.propose(b"x")
    solo.step()
    assert [type(op) for op in solo.disk.batches[0][1]] == [Write]


def test_raised_incarnation_is_reported_once_it_is_durable() -> None:
    solo = follower()
    incarnation = solo.raft.hello().incarnation + 10**9
    durable: list[bool] = []
    solo.raft.advance_incarnation(incarnation, lambda: durable.append(True))
    assert not durable
    solo.settle()
    assert durable
    assert restart(solo).raft.hello().incarnation > incarnation


def test_segment_that_a_flush_deletes_is_not_synced() -> None:
    solo = follower(entries=3, commit=4, settings=replace(SMALL, keep_entries=0))
    solo.raft.compaction.request_snapshot()
    while not solo.raft.counters.snapshots_taken:
        solo.now += 0.01
        solo.step()
        solo.flush()
    solo.append("c", 2, (4, 1), [b"x" * SMALL.segment_bytes])
    solo.step()
    ops = solo.disk.batches[0][1]
    (removed,) = (op.name for op in ops if isinstance(op, Remove))
    assert any(isinstance(op, Write) and op.name == removed for op in ops)
    assert Sync(removed) not in ops


def test_damage_to_an_entry_from_an_earlier_flush_is_not_mistaken_for_a_torn_write() -> None:
    solo = leader()
    for entry in (b"damaged", b"x" * 1_000, b"later"):
        solo.raft.propose(entry)
        solo.settle()
    (segment,) = (data for data in solo.disk.files.values() if b"damaged" in data)
    start = segment.index(b"damaged")
    segment[start : start + 7] = bytes(7)
    with pytest.raises(CorruptWalError):
        restart(solo)


def test_restarted_peer_applies_the_committed_entries_without_a_leader() -> None:
    solo = follower(entries=3, commit=3)
    restarted = restart(solo)
    assert (restarted.raft.leader, restarted.applied) == (None, [b"2", b"3"])


def test_commit_index_is_flushed_soon_after_the_last_commit() -> None:
    solo = follower(entries=2)
    solo.append("b", 1, (3, 1), [], commit=3)
    solo.settle()
    assert solo.raft.wake_at() - solo.now < SMALL.heartbeat_s
    solo.now = solo.raft.wake_at()
    solo.settle()
    assert restart(solo).applied == [b"2", b"3"]


def test_commit_index_needs_no_flush_of_its_own_under_load() -> None:
    solo = leader(settings=replace(SMALL, segment_bytes=1 << 20))
    flushes = solo.raft.counters.flushes
    for _ in range(20):
        solo.raft.propose(b"x")
        acknowledge(solo, "b", "c")
        solo.now += SMALL.heartbeat_s / 4
        solo.settle()
    assert solo.raft.counters.flushes == flushes + 20
    assert len(restart(solo).applied) == 19
