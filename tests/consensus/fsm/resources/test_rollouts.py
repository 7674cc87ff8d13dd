"""Tests for rollout assignment, statistics and automatic rollback."""

from collections import Counter
from typing import Any

import pytest

from quorate.consensus.fsm.records.resources import MAX_HISTORY
from quorate.consensus.fsm.store import versions
from quorate.consensus.protocol.commands import (
    Claim,
    CloseSession,
    Command,
    DeleteRollout,
    FinishRollout,
    OpenSession,
    PeerDescriptor,
    SetRollout,
)
from quorate.consensus.protocol.events import RolloutEvent
from quorate.scheduling.model.breaker import BreakerRule
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new

FOR_EVER_MS = 1 << 40
RULE = BreakerRule(failures=3, percent=50, window_ms=10_000)


def cluster(**peers: tuple[str, ...]) -> LogHarness:
    """Return a harness whose peers have the given versions of handler `h`."""
    log = LogHarness()
    for peer, provided in peers.items():
        log.done(OpenSession(peer, 1, FOR_EVER_MS, PeerDescriptor("", 900, ("h",), versions={"h": provided})), peer)
    return log


def rollout(percent: float, **overrides: Any) -> SetRollout:
    return SetRollout("h", "handler", "1", "2", round(percent * 100), **overrides)


def claim_version(log: LogHarness, number: int, peer: str) -> str:
    """Claim a task and return its handler version, or "" if the claim is denied."""
    claims = ((id_of(number), log.task(number).attempt),)
    (fence,) = log.done(Claim(peer, 1, claims), peer)
    runtime = log.task(number).runtime
    return runtime.variants.version if fence and runtime is not None else ""


def test_increasing_rollout_percentage_never_moves_tasks_back_to_old_version() -> None:
    chosen: list[set[int]] = []
    for percent in (0, 5, 30, 100):
        log = cluster(a=("1", "2"))
        log.submit(*[new(number) for number in range(1, 801)])
        log.done(rollout(percent))
        got = {number: claim_version(log, number, "a") for number in range(1, 801)}
        assert set(got.values()) <= {"1", "2"}
        chosen.append({number for number, version in got.items() if version == "2"})
    assert chosen[0] < chosen[1] < chosen[2] < chosen[3]
    assert 20 <= len(chosen[1]) <= 60
    assert 200 <= len(chosen[2]) <= 280
    assert len(chosen[3]) == 800


def test_tasks_with_same_idempotency_key_get_same_handler_version() -> None:
    for key in ("order-1", "order-2", "order-3", "order-4"):
        got = set()
        for number in (7, 8):
            log = cluster(a=("1", "2"))
            log.done(rollout(50))
            log.submit(new(number, key=key))
            got.add(claim_version(log, number, "a"))
        assert len(got) == 1


def test_tasks_whose_handler_version_no_peer_has_do_not_block_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(versions, "SCAN_LIMIT", 20)
    log = cluster(a=("1",))
    log.done(rollout(30))
    log.submit(*[new(number) for number in range(1, 501)])
    for _ in range(60):
        found = log.machine.ready_for(log.machine.sessions["a"], 900)
        log.done(Claim("a", 1, tuple([(task.id, 0) for task in found])), "a")
    assert not any(
        log.machine.router.sessions_for(task) for task in log.machine.tasks.values() if task.state == "ready"
    )
    assert 100 <= log.machine.ready_count <= 200


def test_task_can_be_claimed_only_by_peer_that_has_its_handler_version() -> None:
    log = cluster(a=("1",), b=("2",))
    log.done(rollout(5))
    log.submit(*[new(number) for number in range(1, 201)])
    sessions = log.machine.sessions
    for_a, for_b = [{task.id for task in log.machine.ready_for(sessions[peer], 500)} for peer in "ab"]
    assert for_a.isdisjoint(for_b)
    assert len(for_a | for_b) == 200
    assert 2 <= len(for_b) <= 25
    only_on_b = next(number for number in range(1, 201) if id_of(number) in for_b)
    assert claim_version(log, only_on_b, "a") == ""
    explanation = log.machine.explain(log.task(only_on_b))
    assert [(entry.peer, entry.blocking_reason, entry.missing) for entry in explanation.peers] == [
        ("a", "no_suitable_peer", ("version 2 of h: the peer has 1",)),
        ("b", "", ()),
    ]
    assert claim_version(log, only_on_b, "b") == "2"


def test_task_whose_handler_version_no_peer_has_waits_until_rollout_is_rolled_back() -> None:
    log = cluster(a=("1",))
    log.submit(new(1))
    log.done(rollout(100))
    assert log.machine.blocking_reason(log.task(1)) == "no_suitable_peer"
    log.done(FinishRollout("h", "rolled_back"))
    assert log.machine.blocking_reason(log.task(1)) == ""
    assert claim_version(log, 1, "a") == "1"


def test_promotion_and_rollback_affect_only_new_attempts() -> None:
    log = cluster(a=("1", "2"))
    log.submit(*[new(number) for number in range(1, 41)])
    log.done(rollout(50))
    before = {number: claim_version(log, number, "a") for number in range(1, 21)}
    assert set(before.values()) == {"1", "2"}
    log.done(FinishRollout("h", "rolled_back", "it looks wrong", "ann"))
    assert {claim_version(log, number, "a") for number in range(21, 31)} == {"1"}
    assert all(
        (runtime := log.task(number).runtime) and runtime.variants.version == got for number, got in before.items()
    )
    log.done(FinishRollout("h", "promoted", "", "ann"))
    assert {claim_version(log, number, "a") for number in range(31, 41)} == {"2"}
    history = log.machine.rollouts["h"].history
    assert [(step.action, step.principal, str(step.detail)) for step in history] == [
        ("started", "", "2 for 50 %"),
        ("rolled_back", "ann", "it looks wrong"),
        ("promoted", "ann", ""),
    ]


def test_rollout_is_limited_to_listed_namespaces_and_peers() -> None:
    log = cluster(a=("1", "2"), b=("1", "2"))
    log.done(rollout(100, namespaces=("shop",), peers=("b",)))
    log.submit(*[new(number, namespace=("default", "shop")[number % 2]) for number in range(1, 5)])
    assert [claim_version(log, number, peer) for number, peer in ((1, "a"), (2, "a"), (3, "b"), (4, "b"))] == [
        "1",
        "1",
        "2",
        "1",
    ]


def run(log: LogHarness, count: int, fails: dict[str, int]) -> Counter[tuple[str, bool]]:
    """Run `count` tasks one at a time, and return how many ended with each (handler version, success) pair.

    If `fails` maps a version to n, every nth task on that version fails.
    """
    ended: Counter[tuple[str, bool]] = Counter()
    last = log.machine.last_seq
    for number in range(last + 1, last + count + 1):
        log.submit(new(number))
        version = claim_version(log, number, "a")
        log.wait(9)
        so_far = ended[version, True] + ended[version, False] + 1
        is_bad = bool(fails.get(version)) and so_far % fails[version] == 0
        log.fail(number) if is_bad else log.succeed(number)
        ended[version, not is_bad] += 1
    return ended


def test_outcomes_and_run_times_are_counted_per_version() -> None:
    log = cluster(a=("1", "2"))
    log.done(rollout(40))
    ended = run(log, 60, {"1": 5, "2": 3})
    compared = log.machine.rollouts["h"]
    for version, stats in (("1", compared.old_stats), ("2", compared.new_stats)):
        assert (stats.succeeded, stats.failed, stats.lost) == (ended[version, True], ended[version, False], 0)
        assert stats.run_ms == 11 * stats.succeeded
    check_invariants(log.machine)


def test_failing_new_version_is_rolled_back_automatically() -> None:
    log = cluster(a=("1", "2"))
    log.done(rollout(50, rule=RULE))
    run(log, 30, {"2": 1})
    rolled = log.machine.rollouts["h"]
    assert (rolled.state, rolled.new_stats.failed) == ("rolled_back", 3)
    assert str(rolled.history[-1].detail) == "3 of 3 attempts with 2 failed"
    assert "rolled_back" in [
        event.kind for change in log.changes for event in change.events if isinstance(event, RolloutEvent)
    ]
    assert not run(log, 10, {})["2", True]


def test_rollout_is_not_rolled_back_when_old_and_new_versions_both_fail() -> None:
    log = cluster(a=("1", "2"))
    log.done(rollout(50, rule=RULE))
    run(log, 10, {"1": 1})
    run(log, 30, {"1": 1, "2": 1})
    assert log.machine.rollouts["h"].state == "in_progress"


def test_no_rollback_below_failure_threshold() -> None:
    log = cluster(a=("1", "2"))
    log.done(rollout(50, rule=RULE))
    run(log, 60, {"2": 3})
    assert log.machine.rollouts["h"].state == "in_progress"


def test_rollout_failure_count_includes_peer_crashes_but_excludes_voluntary_requeues() -> None:
    log = cluster(a=("1", "2"), b=("1", "2"))
    log.done(rollout(100, rule=RULE))
    log.submit(*[new(number) for number in range(1, 7)])
    assert {claim_version(log, number, "a") for number in (1, 2)} == {"2"}
    log.done(CloseSession("a", 1))
    assert log.machine.rollouts["h"].new_stats.lost == 0
    assert {claim_version(log, number, "b") for number in (4, 5, 6)} == {"2"}
    log.done(OpenSession("b", 2, FOR_EVER_MS, PeerDescriptor("", 9, ("h",))), "b", 2)
    rolled = log.machine.rollouts["h"]
    assert (rolled.new_stats.lost, rolled.state) == (3, "rolled_back")


def test_rollout_statistics_survive_percentage_change_but_reset_on_version_change() -> None:
    log = cluster(a=("1", "2", "3"))
    log.done(rollout(100))
    run(log, 5, {})
    log.done(rollout(50))
    assert log.machine.rollouts["h"].new_stats.succeeded == 5
    log.done(SetRollout("h", "handler", "2", "3", 10_000))
    assert log.machine.rollouts["h"].new_stats.succeeded == 0
    assert [step.action for step in log.machine.rollouts["h"].history] == ["started", "changed", "started"]
    for number in range(2 * MAX_HISTORY):
        log.done(FinishRollout("h", "promoted" if number % 2 else "rolled_back"))
    assert len(log.machine.rollouts["h"].history) == MAX_HISTORY
    check_invariants(log.machine)


@pytest.mark.parametrize(
    ("command", "reason", "field"),
    [
        (SetRollout("h", "handler", "2", "2", 1), "malformed", "new"),
        (SetRollout("h", "flag", "off", "on", 1), "rollout_exists", "name"),
        (SetRollout("dear", "strategy", "", "cost", 1), "rollout_exists", "name"),
        (SetRollout("cheap", "strategy", "", "cost", 1, peers=("a",)), "malformed", "peers"),
        (FinishRollout("g", "promoted"), "not_found", "name"),
        (DeleteRollout("g"), "not_found", "name"),
    ],
)
def test_invalid_rollout_command_changes_nothing(command: Command, reason: str, field: str) -> None:
    log = cluster(a=("1",))
    log.done(rollout(5))
    log.done(SetRollout("cheap", "strategy", "", "cost", 5))
    log.rejected(command, reason, field)
