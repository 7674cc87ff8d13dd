"""Checks that quotas, throttles and pauses are enforced and block no more than necessary."""

import pytest

from quorate.consensus.fsm.store import throttles
from quorate.consensus.protocol.commands import (
    Claim,
    Done,
    OpenSession,
    Pause,
    PeerDescriptor,
    Resume,
    SetNamespace,
    Submit,
    UpdateSession,
    WithdrawClaim,
)
from quorate.scheduling.model.options import TaskOptions, Throttle
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, is_due, new


def opened() -> LogHarness:
    log = LogHarness()
    log.done(OpenSession("a", 1, 1 << 40, PeerDescriptor("", 999, ("h",))), "a")
    return log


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
