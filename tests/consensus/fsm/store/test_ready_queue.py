"""Tests for the order of the ready queue: fair sharing, priorities and deadlines."""

from collections import Counter, defaultdict
from time import process_time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import settings as of_hypothesis
from hypothesis import strategies as st

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.sort_keys import order_key, priority_offset_of
from quorate.consensus.fsm.resources.priority import MAX_RUN_MS
from quorate.consensus.protocol.commands import Claim, OpenSession, Pause, PeerDescriptor, SetNamespace, SetPriority
from quorate.scheduling.model.options import TaskOptions, Throttle
from quorate.scheduling.model.task import Retry, Task, TaskId
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, new
from tests.properties import examples

SPACES = "abc"
QUEUES = "pq"


def paths(namespace: str, queue: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
    return (namespace,), (namespace, queue)


class FairShareModel:
    """A brute-force reference model of weighted fair scheduling.

    It picks the namespace or queue that has been served least, relative to its weight, since it last became non-empty.
    """

    def __init__(self, weights: dict[str, int]) -> None:
        self.weights = weights
        self.ready: dict[str, dict[str, list[tuple[int, int]]]] = {name: {q: [] for q in QUEUES} for name in SPACES}
        self.passed: defaultdict[tuple[str, ...], int] = defaultdict(int)
        self.clock: defaultdict[tuple[str, ...], int] = defaultdict(int)

    def active(self, level: tuple[str, ...]) -> list[tuple[str, ...]]:
        if not level:
            return [(name,) for name in SPACES if any(self.ready[name].values())]
        return [(*level, queue) for queue in QUEUES if self.ready[level[0]][queue]]

    def add(self, namespace: str, queue: str, key: tuple[int, int]) -> None:
        for path in paths(namespace, queue):
            if path not in self.active(path[:-1]):
                self.passed[path] = max(self.passed[path], self.clock[path[:-1]])
        self.ready[namespace][queue].append(key)

    def first(self) -> tuple[str, str, tuple[int, int]] | None:
        level: tuple[str, ...] = ()
        for _ in range(2):
            active = self.active(level)
            if not active:
                return None
            level = min(active, key=lambda path: (self.passed[path], path))
        return level[0], level[1], min(self.ready[level[0]][level[1]])

    def take(self, namespace: str, queue: str, key: tuple[int, int]) -> None:
        for path in paths(namespace, queue):
            if len(self.active(path[:-1])) > 1:
                self.clock[path[:-1]] = max(self.clock[path[:-1]], self.passed[path])
                self.passed[path] += 1_000_000 // self.weights.get("/".join(path), 1)
        self.ready[namespace][queue].remove(key)
        for level in ((namespace,), ()):
            if not self.active(level):
                for path in [*self.passed]:
                    if path[:-1] == level:
                        del self.passed[path]
                self.clock[level] = 0


def open_peer(log: LogHarness, peer: str = "a", handlers: tuple[str, ...] = ("h",), slots: int = 999) -> None:
    log.done(OpenSession(peer, 1, 1 << 40, PeerDescriptor("", slots, handlers)), peer)


def head(machine: StateMachine, limit: int = 1 << 20, peer: str = "a") -> list[TaskId]:
    return [task.id for task in machine.ready_for(machine.sessions[peer], limit)]


ADD = st.tuples(st.just("add"), st.sampled_from(SPACES), st.sampled_from(QUEUES), st.integers(-3, 3))
TAKE = st.tuples(st.just("take"), st.integers(1, 4))
RESTORE = st.tuples(st.just("restore"))
STEPS = st.lists(st.one_of(ADD, ADD, ADD, TAKE, TAKE, RESTORE), min_size=10, max_size=60)


@pytest.mark.slow
@of_hypothesis(deadline=None, max_examples=examples(300))
@given(STEPS, st.dictionaries(st.sampled_from(["a", "b", "a/p", "c/q"]), st.integers(1, 5)))
def test_fair_share_matches_reference_model(steps: list[Any], weights: dict[str, int]) -> None:
    log = LogHarness()
    open_peer(log)
    for namespace in SPACES:
        queues = {queue: weights[f"{namespace}/{queue}"] for queue in QUEUES if f"{namespace}/{queue}" in weights}
        log.done(SetNamespace(namespace, weights.get(namespace, 1), queues=queues))
    model = FairShareModel(weights)
    number = 0
    for step in steps:
        if step[0] == "add":
            number += 1
            _, namespace, queue, priority = step
            log.submit(new(number, namespace=namespace, queue=queue, priority=priority))
            model.add(namespace, queue, (-priority, number))
        elif step[0] == "restore":
            log.machine = copy_of(log.machine)
        else:
            selected = head(log.machine, step[1])
            for nth in range(step[1]):
                first = model.first()
                if first is None:
                    assert len(selected) == nth
                    break
                assert selected[nth] == id_of(first[2][1])
                log.claim(first[2][1])
                model.take(*first)
    check_invariants(log.machine)


@given(st.lists(st.tuples(st.integers(-100, 100), st.integers(0, 400_000)), max_size=30), st.data())
def test_queue_is_ordered_by_priority_and_then_by_age(requests: list[tuple[int, int]], data: st.DataObject) -> None:
    log = LogHarness()
    open_peer(log)
    rows = {}
    for number, (priority, gap_ms) in enumerate(requests, start=1):
        log.wait(gap_ms)
        log.submit(new(number, priority=priority))
        rows[number] = [log.wall_ms, priority]
    for _ in range(data.draw(st.integers(0, 4)) if rows else 0):
        number = data.draw(st.sampled_from(sorted(rows)))
        rows[number][1] = data.draw(st.integers(-100, 100))
        log.done(SetPriority(id_of(number), rows[number][1]))
    expected = sorted(rows, key=lambda number: (-rows[number][1], number))
    assert head(log.machine) == [id_of(number) for number in expected]


def test_no_fair_share_state_is_stored_when_only_one_queue_has_tasks() -> None:
    log = LogHarness()
    open_peer(log)
    for number in range(1, 40):
        log.submit(new(number))
        if number % 3 == 0:
            log.run(number - 1)
    assert not log.machine._store.shares.records


def test_new_tenant_waits_for_at_most_one_task_of_each_other_tenant() -> None:
    log = LogHarness()
    open_peer(log)
    for first in range(1, 3_001, 1_000):
        log.submit(*[new(number, namespace="flood") for number in range(first, first + 1_000)])
    log.submit(*[new(number, namespace="other") for number in range(5_001, 5_101)])
    for _ in range(40):
        claims = tuple((task, 0) for task in head(log.machine, 5))
        log.done(Claim("a", 1, claims), "a")
    log.submit(new(9_999, namespace="small"))
    assert id_of(9_999) in head(log.machine, 3)


@pytest.mark.parametrize(("weights", "shares"), [((1, 1), (50, 50)), ((3, 1), (75, 25)), ((9, 1), (90, 10))])
def test_tenant_shares_follow_weights(weights: tuple[int, int], shares: tuple[int, int]) -> None:
    log = LogHarness()
    open_peer(log)
    for name, weight in zip("xy", weights, strict=True):
        log.done(SetNamespace(name, weight))
    log.submit(*[new(number, namespace="xy"[number % 2]) for number in range(1, 401)])
    granted: Counter[str] = Counter()
    for _ in range(25):
        tasks = log.machine.ready_for(log.machine.sessions["a"], 4)
        granted.update(task.namespace for task in tasks)
        log.done(Claim("a", 1, tuple((task.id, 0) for task in tasks)), "a")
    assert all(abs(granted[name] - share) <= 1 for name, share in zip("xy", shares, strict=True))


def test_tenant_gets_no_extra_share_of_workers_for_time_spent_idle() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(*[new(number, namespace=("busy", "third")[number % 2]) for number in range(1, 101)])
    for _ in range(20):
        log.done(Claim("a", 1, tuple((task, 0) for task in head(log.machine, 2))), "a")
    log.submit(*[new(number, namespace="late") for number in range(201, 231)])
    names = [task.namespace for task in log.machine.ready_for(log.machine.sessions["a"], 30)]
    assert 9 <= names.count("late") <= 11


def test_dependencies_inherit_priority_of_blocked_task() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1), new(2), new(3, after=(2,)), new(4))
    log.submit(new(5, after=(3,), priority=50))
    assert head(log.machine) == [id_of(number) for number in (2, 1, 4)]
    log.run(2)
    assert head(log.machine) == [id_of(number) for number in (3, 1, 4)]
    check_invariants(log.machine)


def test_task_with_earliest_own_or_inherited_deadline_runs_first() -> None:
    log = LogHarness()
    open_peer(log)
    soon, later = log.wall_ms + 60_000, log.wall_ms + 300_000
    log.submit(new(1), new(2, deadline_ms=later), new(3, deadline_ms=soon), new(4))
    log.submit(new(5, after=(4,), deadline_ms=soon - 20_000))
    assert head(log.machine) == [id_of(number) for number in (4, 3, 2, 1)]
    check_invariants(log.machine)


def test_estimated_handler_run_time_is_capped_after_wall_clock_jump() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1))
    log.claim(1)
    log.wall_ms += 60 * 366 * 24 * 3600 * 1000
    log.succeed(1)
    assert log.machine.expected_ms("h") == MAX_RUN_MS
    check_invariants(log.machine)


def test_task_with_longer_chain_of_dependents_runs_first() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1))
    log.claim(1)
    log.wait(8_000)
    log.succeed(1)
    assert log.machine.expected_ms("h") == pytest.approx(8_000, abs=10)
    log.submit(new(2), new(3), new(4, after=(3,)), new(5, after=(4,)))
    assert head(log.machine) == [id_of(number) for number in (3, 2)]
    assert log.task(3).runtime.inherited.tail_ms == pytest.approx(16_000, abs=20)  # type: ignore[union-attr]
    check_invariants(log.machine)


def test_task_that_failed_once_is_queued_behind_slightly_newer_task() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1, retry=Retry(max=3)))
    log.claim(1)
    log.fail(1, retry_ms=10)
    log.wait(20)
    log.submit(new(2))
    assert head(log.machine) == [id_of(2), id_of(1)]
    check_invariants(log.machine)


DAYS_MS = 3 * 24 * 3600 * 1000
GATE = TaskOptions(throttle=Throttle("gate", running=1))


def run_first(log: LogHarness) -> Task:
    (task,) = log.machine.ready_for(log.machine.sessions["a"], 1)
    log.run(next(number for number in range(1, 2_000) if id_of(number) == task.id))
    return task


@pytest.mark.parametrize("options", [None, GATE], ids=["plain", "throttled"])
@pytest.mark.parametrize(("low", "high"), [(0, 100), (0, 1), (-100, 0), (99, 100)])
def test_higher_priority_overtakes_backlog_that_is_days_old(low: int, high: int, options: TaskOptions | None) -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(*[new(number, priority=low, options=options) for number in range(1, 200)])
    log.wait(DAYS_MS)
    log.submit(new(500, priority=high, options=options))
    assert head(log.machine, 1) == [id_of(500)]


def test_retry_of_higher_priority_overtakes_old_backlog() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1), new(2, priority=1, retry=Retry(max=1)))
    log.claim(2)
    log.fail(2, retry_ms=DAYS_MS)
    log.wait(DAYS_MS + 1)
    assert head(log.machine) == [id_of(2), id_of(1)]


@pytest.mark.exhaustive
@pytest.mark.parametrize("obstacle", ["none", "throttle", "other queues", "paused handler"])
def test_lower_priorities_get_a_share_of_a_continuous_stream_oldest_first(obstacle: str) -> None:
    log = LogHarness()
    open_peer(log, handlers=("h", "g"))
    options = GATE if obstacle == "throttle" else None
    if obstacle == "paused handler":
        log.done(Pause("handler", "g"))
        log.submit(*[new(number, handler="g") for number in range(1_000, 1_100)])
    if obstacle == "other queues":
        log.submit(*[new(number, queue="other") for number in range(1_000, 1_400)])
    log.submit(*[new(number, priority=-100 if number % 2 else 5, options=options) for number in range(1, 60)])
    log.wait(6_000)
    started = []
    for number in range(100, 400):
        log.submit(new(number, priority=100, options=options))
        task = run_first(log)
        started += [task] if task.queue == "default" else []
        if number == 250:
            log.machine = copy_of(log.machine)
    low = [task.id for task in started if task.priority < 100]
    assert 0.05 < len(low) / len(started) < 0.15
    assert low == [id_of(number) for number in range(1, len(low) + 1)]
    check_invariants(log.machine)


def test_burst_of_tasks_starts_in_strict_priority_order() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(*[new(number, priority=number) for number in range(1, 60)])
    assert [run_first(log).priority for _ in range(59)] == list(range(59, 0, -1))


def test_queue_position_computed_by_priority_policy_overrides_numeric_task_priority() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(
        new(1, priority=100, options=TaskOptions(priority_offset_ms=1_000)),
        new(2, options=TaskOptions(priority_offset_ms=2_000)),
        new(3),
    )
    assert head(log.machine) == [id_of(number) for number in (2, 1, 3)]
    log.done(SetPriority(id_of(2), 0, -5))
    assert head(log.machine) == [id_of(number) for number in (1, 3, 2)]
    check_invariants(log.machine)


def test_set_priority_rejects_ended_or_unknown_task() -> None:
    log = LogHarness()
    open_peer(log)
    log.submit(new(1))
    log.run(1)
    log.rejected(SetPriority(id_of(1), 5), "already_ended")
    log.rejected(SetPriority(id_of(7), 5), "not_found")


class Counted(int):
    """An integer that counts how often it is compared."""

    compared = 0

    def __lt__(self, other: int) -> bool:
        Counted.compared += 1
        return int.__lt__(self, other)


def test_cost_of_selecting_next_task_does_not_grow_with_backlog(monkeypatch: pytest.MonkeyPatch) -> None:

    def counted(task: Task) -> Counted:
        return Counted(order_key(task))

    monkeypatch.setattr("quorate.consensus.fsm.store.ready_queue.order_key", counted)
    costs = []
    for waiting in (100, 5_000):
        log = LogHarness()
        open_peer(log, handlers=("h", "g"))
        for first in range(1, waiting + 1, 1_000):
            last = min(waiting, first + 999)
            log.submit(*[new(n, handler="hg"[n % 2], namespace="ab"[n % 2]) for n in range(first, last + 1)])
        Counted.compared = 0
        assert len(head(log.machine, 20)) == 20
        costs.append(Counted.compared)
    assert costs[1] <= costs[0] + 20


def test_propagating_priority_to_dependencies_takes_bounded_work(monkeypatch: pytest.MonkeyPatch) -> None:
    from quorate.consensus.fsm.resources import priority

    calls = Counter[str]()
    original = priority._inherit

    def counted(*args: Any) -> bool:
        calls["yields"] += 1
        return original(*args)

    monkeypatch.setattr(priority, "_inherit", counted)
    log = LogHarness()
    open_peer(log)
    for number in range(1, 1_501):
        log.submit(new(number, after=(number - 1,) if number > 1 else ()))
    assert calls["yields"] <= 1_500, "unchanged urgency must not propagate"
    calls.clear()
    log.submit(new(2_000, after=(1_500,), priority=90))
    assert calls["yields"] <= priority.MAX_VISITS + 1


def test_priority_propagation_is_independent_of_request_order() -> None:
    heads = []
    for reverse in (False, True):
        log = LogHarness()
        open_peer(log)
        count = 4_000
        tasks = [
            new(
                n,
                after=(n + 1,) if n < count else (),
                priority=n % 7,
                deadline_ms=log.wall_ms + 1_000_000 + 2_000 * n,
            )
            for n in range(1, count + 1)
        ]
        began = process_time()
        log.submit(*(reversed(tasks) if reverse else tasks))
        assert process_time() - began < 5, "a quadratic algorithm takes about 30 seconds"
        heads.append([priority_offset_of(log.task(n)) for n in range(1, count + 1)])
    assert heads[0] == heads[1]
