"""Checks that quotas, throttles and pauses are enforced and block no more than necessary."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import settings as of_hypothesis
from hypothesis import strategies as st

from quorate.consensus.fsm.store import throttles
from quorate.consensus.protocol.commands import (
    Claim,
    Done,
    OpenSession,
    Pause,
    PeerDescriptor,
    Refused,
    Resume,
    SetNamespace,
    Submit,
    UpdateSession,
    WithdrawClaim,
)
from quorate.scheduling.model.options import TaskOptions, Throttle
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, is_due, new
from tests.properties import examples

THROTTLES = (
    None,
    Throttle("k", running=1),
    Throttle("k", running=3),
    Throttle("r", starts=2, per_ms=50),
    Throttle("r", starts=5, per_ms=50),
    Throttle("r", starts=1, per_ms=50),
    Throttle("both", running=2, starts=3, per_ms=200),
)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("submit"), st.integers(0, len(THROTTLES) - 1), st.integers(-2, 2)),
        st.tuples(st.just("submit"), st.integers(0, len(THROTTLES) - 1), st.integers(-2, 2)),
        st.tuples(st.just("claim"), st.integers(1, 4)),
        st.tuples(st.just("end"), st.integers(0, 5)),
        st.tuples(st.just("back"), st.integers(0, 5)),
        st.tuples(st.just("cancel"), st.integers(0, 20)),
        st.tuples(st.just("wait"), st.sampled_from((1, 20, 35, 60, 300))),
        st.tuples(st.just("restore")),
    ),
    max_size=60,
)


def opened() -> LogHarness:
    log = LogHarness()
    log.done(OpenSession("a", 1, 1 << 40, PeerDescriptor("", 999, ("h",))), "a")
    return log


class NaiveThrottles:
    """A reference model of task throttles that remembers when every task started."""

    def __init__(self) -> None:
        self.limits: dict[str, Throttle] = {}
        self.starts: list[tuple[str, int]] = []

    def may_start(self, key: str, running: int, elapsed: int) -> bool:
        limits = self.limits[key]
        recent = [at for name, at in self.starts if name == key and at + limits.per_ms > elapsed]
        return (not limits.running or running < limits.running) and (not limits.starts or len(recent) < limits.starts)


@of_hypothesis(deadline=None, max_examples=examples(300))
@given(STEPS)
def test_throttles_match_reference_model(steps: list[Any]) -> None:
    log, naive = opened(), NaiveThrottles()
    number = 0
    keys: dict[int, str] = {}
    for step in steps:
        running = sorted(int(task.seq) for task in log.machine.running_on("a"))
        if step[0] == "submit":
            number += 1
            throttle = THROTTLES[step[1]]
            log.submit(new(number, priority=step[2], options=TaskOptions(throttle=throttle) if throttle else None))
            if throttle is not None:
                keys[number] = throttle.key
                naive.limits[throttle.key] = throttle
        elif step[0] == "claim":
            claim(log, naive, keys, step[1])
        elif step[0] in ("end", "back") and running:
            chosen = running[step[1] % len(running)]
            if step[0] == "end":
                log.succeed(chosen)
            else:
                log.fail(chosen)
        elif step[0] == "cancel" and id_of(step[1]) in log.machine.tasks:
            log.cancel(step[1])
        elif step[0] == "wait":
            log.wait(step[1])
        elif step[0] == "restore":
            log.machine = copy_of(log.machine)
    check_invariants(log.machine)


def claim(log: LogHarness, naive: NaiveThrottles, keys: dict[int, str], limit: int) -> None:
    """Try to claim every ready task, and check that each claim succeeds only if the reference model allows it."""
    shown = [task.seq for task in log.machine.ready_for(log.machine.sessions["a"], limit)]
    hidden = [task.seq for task in log.machine.tasks.values() if task.state == "ready" and task.seq not in shown]
    for seq in [*shown, *hidden]:
        task = log.task(seq)
        key = keys.get(seq)
        counts = Counter(keys.get(other.seq) for other in log.machine.running_on("a"))
        (fence,) = log.done(Claim("a", 1, ((task.id, task.attempt),)), "a")
        if fence and key is not None:
            assert naive.may_start(key, counts[key], log.elapsed), "more than the throttle allows"
            naive.starts.append((key, log.elapsed))
        elif not fence:
            assert key is not None
            held_up = not naive.may_start(key, counts[key], log.elapsed)
            assert held_up or others_go_first(log, keys, seq), "the throttle had spare capacity"
            assert log.machine.blocking_reason(log.task(seq)) == "throttled"


def others_go_first(log: LogHarness, keys: dict[int, str], seq: int) -> bool:
    """Return whether the throttle of task `seq` is currently letting another ready task through."""
    store = log.machine._store
    return any(
        task.state == "ready" and keys.get(task.seq) == keys[seq] and not store.throttle_index.is_waiting(task)
        for task in log.machine.tasks.values()
    )


def test_throttled_task_becomes_claimable_when_rate_window_has_passed() -> None:
    log = opened()
    options = TaskOptions(throttle=Throttle("k", starts=1, per_ms=1_000))
    log.submit(new(1, options=options), new(2, options=options))
    log.run(1)
    assert log.machine.blocking_reason(log.task(2)) == "throttled"
    by_elapsed, _ = log.machine.next_due()
    assert by_elapsed is not None
    assert not is_due(log.machine, log.elapsed + 990, log.wall_ms)
    log.wait(1_000)
    assert log.machine.blocking_reason(log.task(2)) == ""
    log.run(2)
    log.wait(2_000)
    assert not log.machine._store.throttles.records, "an unused throttle must be deleted"
    check_invariants(log.machine)


def test_throttle_rate_uses_sliding_window() -> None:
    log = opened()
    options = TaskOptions(throttle=Throttle("k", starts=2, per_ms=50))
    log.submit(*[new(number, options=options) for number in (1, 2, 3)])
    log.claim(1)
    began = log.elapsed
    log.wait(33)
    log.claim(2)
    assert log.elapsed - began == 35
    log.wait(12)
    assert log.machine.blocking_reason(log.task(3)) == "throttled"
    log.wait(began + 49 - log.elapsed)
    log.claim(3)


def test_submission_is_rejected_if_it_would_create_too_many_throttles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(throttles, "THROTTLES_MAX", 3)
    log = opened()
    week_ms = 7 * 24 * 3600 * 1000
    for n in range(2):
        log.submit(new(n, options=TaskOptions(throttle=Throttle(f"k{n}", starts=1, per_ms=week_ms))))
        log.claim(n)
        log.succeed(n)
    two_more = tuple(new(n, options=TaskOptions(throttle=Throttle(f"k{n}", running=1))) for n in (2, 3))
    log.rejected(Submit(two_more), "too_many_throttles", "throttle")
    assert log.machine.tasks == {}
    log.submit(two_more[0], new(4, options=TaskOptions(throttle=Throttle("k1", running=1))))


def test_tasks_sharing_a_throttle_with_different_rates_never_exceed_the_highest_rate() -> None:
    log = opened()
    number, starts, began = 0, 0, log.elapsed
    for _ in range(6):
        for limit in (10, 1):
            options = TaskOptions(throttle=Throttle("k", starts=limit, per_ms=1_000))
            log.submit(*[new(number + nth, options=options) for nth in range(1, 12)])
            number += 11
            for task in log.machine.ready_for(log.machine.sessions["a"], 20):
                starts += bool(log.done(Claim("a", 1, ((task.id, 0),)), "a")[0])
    assert starts == 10
    log.submit(new(999, options=TaskOptions(throttle=Throttle("k", starts=10, per_ms=1_000))))
    log.wait(began + 1_000 + 200 - log.elapsed)
    assert len(log.machine.ready_for(log.machine.sessions["a"], 20)) == 10
    log.machine = copy_of(log.machine)
    check_invariants(log.machine)


QUOTA_STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("submit"), st.integers(1, 4)),
        st.tuples(st.just("submit"), st.integers(1, 4)),
        st.tuples(st.just("claim"), st.integers(1, 9)),
        st.tuples(st.just("end"), st.integers(0, 5)),
        st.tuples(st.just("wait"), st.sampled_from((1, 100, 400, 2_000))),
        st.tuples(st.just("set"), st.integers(0, 5), st.integers(0, 3), st.integers(0, 3), st.integers(0, 6)),
        st.tuples(st.just("restore")),
    ),
    max_size=50,
)


@of_hypothesis(deadline=None)
@given(QUOTA_STEPS)
def test_quotas_match_reference_model(steps: list[Any]) -> None:
    log = opened()
    live_quota = running_quota = rate = burst = 0
    tokens, filled = 0.0, 0
    number = 0
    for step in steps:
        tenant_tasks = [task for task in log.machine.tasks.values() if task.namespace == "t"]
        running = [task for task in tenant_tasks if task.state == "running"]
        if step[0] == "submit":
            tasks = [new(number + 1 + nth, namespace="t") for nth in range(step[1])]
            number += len(tasks)
            outcome = log.do(Submit(tuple(tasks)))
            if rate:
                tokens, filled = min(burst, tokens + (log.elapsed - filled) * rate / 1_000), log.elapsed
            over_live = bool(live_quota) and len(tenant_tasks) + len(tasks) > live_quota
            never = bool(live_quota) and len(tasks) > live_quota
            over_burst = bool(rate) and len(tasks) > burst
            over_rate = bool(rate) and tokens + 1e-9 < len(tasks)
            expected = (
                "quota_burst"
                if never
                else "quota"
                if over_live
                else "quota_burst"
                if over_burst
                else "quota_rate"
                if over_rate
                else ""
            )
            assert (outcome.reason if isinstance(outcome, Refused) else "") == expected
            tokens -= 0 if expected or not rate else len(tasks)
        elif step[0] == "claim":
            shown = log.machine.ready_for(log.machine.sessions["a"], step[1])
            fences = log.done(Claim("a", 1, tuple((task.id, 0) for task in shown)), "a")
            granted = len([fence for fence in fences if fence])
            capacity = max(0, running_quota - len(running)) if running_quota else 1 << 30
            ready = len(tenant_tasks) - len(running)
            assert granted == min(capacity, ready, step[1])
        elif step[0] == "end" and running:
            log.succeed(running[step[1] % len(running)].seq)
        elif step[0] == "wait":
            log.wait(step[1])
            log.renew("a")
        elif step[0] == "set":
            had_rate = rate
            if rate:
                tokens = min(burst, tokens + (log.elapsed + 1 - filled) * rate / 1_000)
            live_quota, running_quota, rate, burst = step[1:]
            burst = burst or rate
            log.done(SetNamespace("t", 1, *step[1:]))
            tokens, filled = (min(burst, tokens) if had_rate else burst), log.elapsed
        elif step[0] == "restore":
            log.machine = copy_of(log.machine)
    check_invariants(log.machine)


def test_namespace_with_default_settings_has_no_record() -> None:
    log = opened()
    for settings in ({"weight": 2}, {"closed": True}, {"queues": {"q": 3}}, {"rate": 1}):
        log.done(SetNamespace("t", **settings))
        assert list(log.machine.namespaces) == ["t"]
        log.done(SetNamespace("t"))
        assert not log.machine.namespaces
    log.done(SetNamespace("t"))
    log.submit(new(1, namespace="t"), new(2, namespace="t"))
    check_invariants(log.machine)


def test_closed_namespace_rejects_submissions_but_runs_existing_tasks() -> None:
    log = opened()
    log.submit(new(1, namespace="t"))
    log.done(SetNamespace("t", closed=True))
    log.rejected(Submit((new(2, namespace="t"), new(3))), "namespace_closed", "namespace")
    log.run(1)


def test_pausing_stops_new_tasks_from_starting_but_lets_running_tasks_continue() -> None:
    for kind, name in (("cluster", ""), ("namespace", "t"), ("queue", "t/q"), ("handler", "h"), ("peer", "a")):
        log = opened()
        log.submit(new(1, namespace="t", queue="q"), new(2, namespace="t", queue="q"), new(3, handler="g"))
        log.claim(1)
        log.done(Pause(kind, name, "maintenance"))  # type: ignore[arg-type]
        assert log.done(Claim("a", 1, ((id_of(2), 0),)), "a") == [""]
        assert id_of(2) not in [task.id for task in log.machine.ready_for(log.machine.sessions["a"], 9)]
        assert log.machine.blocking_reason(log.task(2)) == "paused"
        assert isinstance(log.do(UpdateSession("a", 1, 9), "a"), Done)
        log.succeed(1)
        log.done(Resume(kind, name))  # type: ignore[arg-type]
        log.claim(2)
        log.rejected(Resume(kind, name), "not_paused", "name")  # type: ignore[arg-type]
        check_invariants(log.machine)


def test_repeated_pause_replaces_the_reason_and_principal_but_keeps_the_time() -> None:
    log = opened()
    log.done(Pause("queue", "t/q", "maintenance", "ann"))
    since = log.machine.stamp
    log.done(Pause("queue", "t/q", "", "bob"))
    pause = log.machine.pauses["queue", "t/q"]
    assert (pause.reason, pause.principal, pause.since_stamp) == ("", "bob", since)


def test_drain_deadline_applies_only_to_peers_and_survives_a_repeated_pause() -> None:
    log = opened()
    log.rejected(Pause("queue", "t/q", drain_ms=5), "malformed", "kind")
    assert not log.machine.pauses
    log.done(Pause("peer", "a", "disk", drain_ms=5))

    def drain_deadline() -> int | None:
        return log.machine.pauses["peer", "a"].drain_deadline

    before = drain_deadline()
    assert before is not None
    log.done(Pause("peer", "a", "a new one"))
    assert log.machine.pauses["peer", "a"].reason == "a new one"
    assert drain_deadline() == before
    log.done(Resume("peer", "a"))
    log.done(Pause("peer", "a"))
    assert drain_deadline() is None
    check_invariants(log.machine)


def test_task_is_paused_when_all_suitable_peers_are_paused() -> None:
    log = opened()
    log.done(OpenSession("b", 1, 1 << 40, PeerDescriptor("", 9, ("h",))), "b")
    log.done(OpenSession("c", 1, 1 << 40, PeerDescriptor("", 9, ("g",))), "c")
    log.submit(new(1), new(2, handler="unknown"))
    log.done(Pause("peer", "a", "disk"))
    assert (log.machine.blocking_reason(log.task(1)), log.machine.explain(log.task(1)).pauses) == ("", ())
    log.done(Pause("peer", "b"))
    assert log.machine.blocking_reason(log.task(1)) == "paused"
    assert [other.name for other in log.machine.explain(log.task(1)).pauses] == ["a", "b"]
    assert log.machine.blocking_reason(log.task(2)) == "no_suitable_peer", "the pauses are irrelevant"
    assert log.machine.count_by_blocking_reason() == {"no_suitable_peer": 1, "paused": 1}
    log.done(Resume("peer", "a"))
    assert log.machine.blocking_reason(log.task(1)) == ""


@pytest.mark.parametrize(("per_ms", "is_refunded"), [(3_600_000, True), (1_000, False)])
def test_withdrawn_claim_gives_back_its_start_in_a_long_window(per_ms: int, is_refunded: bool) -> None:
    log = opened()
    options = TaskOptions(throttle=Throttle("rate", starts=1, per_ms=per_ms))
    log.submit(new(1, options=options), new(2, options=options))
    log.claim(1)
    log.done(WithdrawClaim(id_of(1), log.task(1).fence, "no_worker"))
    check_invariants(log.machine)
    log.done(Claim("a", 1, ((id_of(1), 0), (id_of(2), 0))))
    assert (log.task(1).state, log.task(2).state) == ("running" if is_refunded else "ready", "ready")
