"""Tests for the shared work queues of worker pools."""

from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.protocol.commands import (
    AddItems,
    CancelGroup,
    CloseGroup,
    Finish,
    Refused,
    Requeue,
    RetryGroup,
    RetryTask,
    SetLimits,
    SubmitGroup,
    TakeItem,
)
from quorate.scheduling.model.group import NewGroup
from tests.consensus.fsm.harness import LogHarness, id_of, new
from tests.consensus.fsm.tasks.group_helpers import check_groups, gid, member, ready_log, submit


def pool(log: LogHarness, workers: int, items: int, **overrides: Any) -> GroupRecord:
    group = NewGroup(gid(), "worker_pool", **overrides)
    values = tuple(b"%d" % n for n in range(1, items + 1))
    tasks = tuple(member(n, stage="worker") for n in range(1, workers + 1))
    log.done(SubmitGroup(group, tasks, log.machine.index, (), values))
    return log.machine.groups.get(gid()) or pytest.fail("the group does not exist")


def take(log: LogHarness, worker: int, done: int = 0) -> list[str]:
    return log.done(TakeItem(id_of(worker), log.task(worker).fence, done))


def test_work_item_is_marked_complete_when_its_worker_takes_the_next_item() -> None:
    log = ready_log()
    group = pool(log, 2, 3)
    log.claim(1)
    log.claim(2)
    assert [take(log, 1), take(log, 2), take(log, 1)] == [["1", "1"], ["2", "2"], ["1", "1"]]
    assert take(log, 1, 1) == ["3", "3"]
    assert take(log, 2, 2) == ["", "closed"]
    assert take(log, 1, 3) == ["", "closed"]
    log.succeed(1)
    log.succeed(2)
    assert (group.outcome, group.items_done) == ("done", 3)
    check_groups(log.machine)


def test_item_is_requeued_when_worker_is_lost_or_fails() -> None:
    log = ready_log()
    group = pool(log, 2, 2, tolerance_percent=50)
    fence = log.claim(1)
    log.claim(2)
    assert take(log, 1) == ["1", "1"]
    log.wait(60_000)
    log.open(slots=100)
    log.rejected(TakeItem(id_of(1), fence, 1), "stale_fence", "fence")
    log.claim(1)
    log.claim(2)
    assert take(log, 2) == ["1", "1"]
    assert take(log, 1) == ["2", "2"]
    log.fail(2)
    assert take(log, 1, 2) == ["1", "1"]
    log.succeed(1)
    assert (group.outcome, group.items_done, group.failed) == ("done", 2, 1)
    check_groups(log.machine)


def test_worker_pool_fails_if_items_remain_but_no_workers_do() -> None:
    log = ready_log()
    group = pool(log, 1, 2)
    log.run(1)
    assert (group.outcome, group.cause) == ("failed", "2 items remain, but all workers have ended")


def test_worker_pool_accepts_new_items_and_idle_workers_wait_until_it_is_closed() -> None:
    log = ready_log()
    group = pool(log, 1, 0, open=True)
    log.claim(1)
    assert take(log, 1) == ["", "wait"]
    assert log.machine.groups.work_queue_is_idle(id_of(1))
    log.done(AddItems(group.id, (b"7",)))
    assert not log.machine.groups.work_queue_is_idle(id_of(1))
    assert take(log, 1) == ["1", "7"]
    assert take(log, 1, 1) == ["", "wait"]
    log.done(CloseGroup(group.id))
    log.rejected(AddItems(group.id, (b"8",)), "group_closed", "id")
    assert take(log, 1) == ["", "closed"]


def test_only_worker_pools_have_work_queues() -> None:
    log = ready_log()
    submit(log, [member(1)], open=True)
    log.rejected(AddItems(gid(), (b"1",)), "no_work_queue", "id")
    log.rejected(AddItems(gid(9), (b"1",)), "not_found")
    log.claim(1)
    log.rejected(TakeItem(id_of(1), log.task(1).fence), "no_work_queue", "task")
    log.rejected(SubmitGroup(NewGroup(gid(2), "parallel"), (member(2, 2),), 0, (), (b"1",)), "malformed", "items")


@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.sampled_from("tttfdac"), st.integers(1, 3)), max_size=40))
def test_work_queue_matches_reference_model(moves: list[tuple[str, int]]) -> None:
    log = ready_log()
    group = pool(log, 3, 4, open=True, tolerance_percent=100)
    waiting, held, finished = [1, 2, 3, 4], dict[int, int](), list[int]()
    put = 4
    for worker in (1, 2, 3):
        log.claim(worker)
    for move, worker in moves:
        if move == "a":
            put += 1
            waiting.append(put)
            log.do(AddItems(group.id, (b"%d" % put,)))
        elif move in "td":
            if worker in held and move == "d":
                finished.append(held[worker])
                result = take(log, worker, held.pop(worker))
            else:
                result = take(log, worker)
            if worker not in held and waiting:
                held[worker] = waiting.pop(0)
            assert result == ([str(held[worker])] * 2 if worker in held else ["", "wait"])
        else:
            requeued = held.pop(worker, None)
            if requeued is not None:
                waiting = sorted([*waiting, requeued])
            log.done(Finish(id_of(worker), log.task(worker).fence, (Requeue("full"),)))
            log.claim(worker)
        assert group.items_done == len(finished)
        assert list(log.machine._store.group_index.waiting.get(group.id, ())) == waiting
    assert len(finished) == len(set(finished))
    check_groups(log.machine)


def test_finished_worker_pools_are_evicted_when_task_storage_is_more_than_half_full() -> None:
    log = ready_log()
    limits = msgspec.structs.replace(log.machine.limits, live_bytes=1_000)
    log.done(SetLimits(limits))
    for n in (1, 2, 3):
        group = NewGroup(gid(n), "worker_pool")
        items = (b'"%s"' % (b"x" * 198),)
        log.done(SubmitGroup(group, (member(n, n, stage="worker"),), log.machine.index, (), items))
        log.done(CancelGroup(gid(n)))
        check_groups(log.machine)
    log.entry([])
    assert [log.machine.groups.get(gid(n)) is not None for n in (1, 2, 3)] == [False, True, True]
    log.submit(new(9, args=b"x" * 500))
    log.entry([])
    assert len(log.machine.groups) == 0
    assert log.machine.live_bytes <= 500 + 3 * len(b"{}")
    check_groups(log.machine)


def test_evicted_worker_pool_is_purged_completely() -> None:
    log = ready_log()
    log.done(SetLimits(msgspec.structs.replace(log.machine.limits, live_bytes=8_000)))
    group = pool(log, 1, 1_500)
    log.done(CancelGroup(group.id))
    assert group.phase == "ended"
    assert 0 < log.machine.live_bytes < 4_000
    check_groups(log.machine)
    assert log.machine.next_due()[0] == 0
    outcome = log.do(RetryGroup(group.id, (RetryTask(id_of(1)),)))
    assert isinstance(outcome, Refused)
    assert outcome.reason == "not_found"
    assert log.machine.groups.get(group.id) is None
    assert not log.machine._store.items.records
