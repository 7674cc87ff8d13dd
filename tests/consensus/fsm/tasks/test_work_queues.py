"""The bags of items that worker pools share: nothing is lost, given twice or done twice."""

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


def pool(log: LogHarness, workers: int, items: int, **more: Any) -> GroupRecord:
    group = NewGroup(gid(), "worker_pool", **more)
    bag = tuple(b"%d" % n for n in range(1, items + 1))
    tasks = tuple(member(n, stage="worker") for n in range(1, workers + 1))
    log.done(SubmitGroup(group, tasks, log.machine.index, (), bag))
    return log.machine.groups.get(gid()) or pytest.fail("the group is not there")


def take(log: LogHarness, worker: int, done: int = 0) -> list[str]:
    return log.done(TakeItem(id_of(worker), log.task(worker).fence, done))


def test_every_item_is_given_to_one_worker_and_is_done_when_it_asks_for_the_next() -> None:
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


def test_the_item_of_a_worker_that_died_or_failed_goes_back_to_its_place() -> None:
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


def test_items_that_no_worker_is_left_for_fail_the_pool() -> None:
    log = ready_log()
    group = pool(log, 1, 2)
    log.run(1)
    assert (group.outcome, group.cause) == ("failed", "2 items are left, and no worker")


def test_items_are_added_as_long_as_the_pool_is_open_and_workers_wait_for_them() -> None:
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


def test_only_a_worker_pool_has_a_bag() -> None:
    log = ready_log()
    submit(log, [member(1)], open=True)
    log.rejected(AddItems(gid(), (b"1",)), "no_bag", "id")
    log.rejected(AddItems(gid(9), (b"1",)), "not_found")
    log.claim(1)
    log.rejected(TakeItem(id_of(1), log.task(1).fence), "no_bag", "task")
    log.rejected(SubmitGroup(NewGroup(gid(2), "parallel"), (member(2, 2),), 0, (), (b"1",)), "malformed", "items")


@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.sampled_from("tttfdac"), st.integers(1, 3)), max_size=40))
def test_beside_a_dumb_model_no_item_is_lost_given_twice_or_done_twice(moves: list[tuple[str, int]]) -> None:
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
                told = take(log, worker, held.pop(worker))
            else:
                told = take(log, worker)
            if worker not in held and waiting:
                held[worker] = waiting.pop(0)
            assert told == ([str(held[worker])] * 2 if worker in held else ["", "wait"])
        else:
            given_back = held.pop(worker, None)
            if given_back is not None:
                waiting = sorted([*waiting, given_back])
            log.done(Finish(id_of(worker), log.task(worker).fence, (Requeue("full"),)))
            log.claim(worker)
        assert group.items_done == len(finished)
        assert list(log.machine._store.group_index.waiting.get(group.id, ())) == waiting
    assert len(finished) == len(set(finished))
    check_groups(log.machine)


def test_items_left_in_ended_pools_stand_in_nobodys_way() -> None:
    """The pool that ended first is forgotten when live bytes are over half their limit; before, it can be retried."""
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


def test_a_large_pool_is_forgotten_whole_though_its_first_items_make_room_enough() -> None:
    log = ready_log()
    log.done(SetLimits(msgspec.structs.replace(log.machine.limits, live_bytes=8_000)))
    group = pool(log, 1, 1_500)
    log.done(CancelGroup(group.id))
    assert group.phase == "ended"
    assert 0 < log.machine.live_bytes < 4_000
    check_groups(log.machine)
    assert log.machine.next_due()[0] == 0
    tried = log.do(RetryGroup(group.id, (RetryTask(id_of(1)),)))
    assert isinstance(tried, Refused)
    assert tried.reason == "not_found"
    assert log.machine.groups.get(group.id) is None
    assert not log.machine._store.items.records
