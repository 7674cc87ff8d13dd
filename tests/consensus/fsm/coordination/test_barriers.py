"""Tests for barriers."""

from typing import Any

import pytest

from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.protocol.commands import (
    Arrive,
    Depart,
    Done,
    Finish,
    Refused,
    ResolveBarrier,
    SetResult,
)
from tests.consensus.fsm.coordination.builders import begin, end
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, is_due, new

RETENTION_MS = 60_000


@pytest.fixture
def log() -> LogHarness:
    """Return a state machine test harness in which three client sessions are open."""
    log = LogHarness()
    begin(log, "a", "b", "c")
    return log


def arrive_command(party: str, parties: int = 3, key: str = "1", **overrides: Any) -> Arrive:
    """Build the command with which a party arrives at a barrier.

    By default, the session ID is the party's name and the timeout is ten minutes.
    """
    return Arrive(
        "default",
        overrides.pop("name", "gate"),
        party,
        key,
        overrides.pop("lease", party),
        parties,
        overrides.pop("timeout_ms", 600_000),
        retention_ms=overrides.pop("retention_ms", RETENTION_MS),
        **overrides,
    )


def arrive(log: LogHarness, party: str, parties: int = 3, key: str = "1", **overrides: Any) -> tuple[int, str]:
    """Arrive at the barrier, and return the number and state of the generation (round) that the party joined."""
    outcome = log.do(arrive_command(party, parties, key, **overrides))
    assert isinstance(outcome, Done), outcome
    return int(outcome.value[0]), outcome.value[1]


def leave(log: LogHarness, party: str, key: str = "out") -> tuple[int, str]:
    value = log.done(Depart("default", "gate", party, key, 600_000))
    return int(value[0]), value[1]


def present(log: LogHarness) -> list[str]:
    """Return the parties that have arrived in the barrier's current generation (round)."""
    coordination = log.machine.coordination
    current = coordination.current_generation("default", "gate")
    return [] if current is None else [arrival.party for arrival in coordination.arrivals(current.number, 100)]


def test_barrier_releases_parties_in_same_log_entry_as_last_arrival(log: LogHarness) -> None:
    first, state = arrive(log, "a")
    assert (state, arrive(log, "b")) == ("open", (first, "open"))
    assert arrive(log, "c") == (first, "passed")
    assert log.kinds() == ["passed"]
    check_invariants(log.machine)


def test_retried_arrival_does_not_count_towards_next_round_of_barrier(log: LogHarness) -> None:
    for party in "abc":
        arrive(log, party)
    after, _ = arrive(log, "a", key="2")
    for party in "bc":
        assert arrive(log, party)[1] == "passed"
    assert present(log) == ["a"]
    log.rejected(arrive_command("a"), "arrival_superseded", "party")
    assert arrive(log, "a", key="2") == (after, "open")


def test_restarted_party_keeps_its_place_at_the_barrier(log: LogHarness) -> None:
    arrive(log, "a", 2)
    begin(log, "d")
    assert arrive(log, "a", 2, key="again", lease="d")[1] == "open"
    end(log, "a")
    assert present(log) == ["a"], "closing the old session must not remove the arrival"
    assert arrive(log, "b", 2)[1] == "passed"
    check_invariants(log.machine)


def test_barrier_breaks_when_waiting_party_loses_its_session(log: LogHarness) -> None:
    arrive(log, "a")
    number, _ = arrive(log, "b")
    end(log, "a")
    assert log.kinds() == ["closed", "broken"]
    assert arrive(log, "b") == (number, "broken")
    found = log.machine.coordination.generations.get(number)
    assert found is not None
    assert str(found.detail) == "a lost its session"
    assert arrive(log, "c")[0] > number
    check_invariants(log.machine)


def test_barrier_with_shrink_policy_stops_waiting_for_party_that_lost_its_session(log: LogHarness) -> None:
    arrive(log, "a", on_death="shrink")
    end(log, "a")
    assert arrive(log, "b", on_death="shrink")[1] == "open"
    check_invariants(log.machine)
    begin(log, "a")
    assert arrive(log, "a", key="back", on_death="shrink")[1] == "open"
    end(log, "a")
    assert arrive(log, "c", on_death="shrink")[1] == "passed"
    check_invariants(log.machine)


def test_barrier_breaks_when_a_waiting_party_withdraws(log: LogHarness) -> None:
    number, _ = arrive(log, "a")
    arrive(log, "b")
    assert leave(log, "a") == (number, "broken")
    assert arrive(log, "b") == (number, "broken")


def test_barrier_uses_shortest_timeout_requested_by_any_party(log: LogHarness) -> None:
    arrive(log, "a", timeout_ms=5_000)
    number, _ = arrive(log, "b", timeout_ms=2_000)
    log.wait(1_998)
    assert present(log) == ["a", "b"]
    log.wait(1)
    assert log.kinds() == ["timed_out"]
    for party in "ab":
        assert arrive(log, party) == (number, "timed_out")
    check_invariants(log.machine)


def test_arrival_is_rejected_if_its_settings_differ_from_those_of_the_barrier(log: LogHarness) -> None:
    arrive(log, "a")
    log.rejected(arrive_command("b", 4), "settings_mismatch", "parties")
    log.rejected(arrive_command("b", on_death="shrink"), "settings_mismatch", "on_death")
    log.rejected(arrive_command("b", style="once"), "settings_mismatch", "style")
    log.rejected(arrive_command("b", lease="unknown"), "no_session", "session")


def test_one_shot_barrier_lets_late_parties_through_until_operator_resets_it(log: LogHarness) -> None:
    for party in "ab":
        arrive(log, party, 2, style="once")
    assert arrive(log, "c", 2, style="once")[1] == "passed"
    assert present(log) == ["a", "b"]
    log.done(ResolveBarrier("default", "gate", "broken", "next try", "ann"))
    assert arrive(log, "c", 2, style="once")[1] == "open"
    assert present(log) == ["c"]
    check_invariants(log.machine)


def test_barrier_records_are_deleted_after_retention(log: LogHarness) -> None:
    for party in "abc":
        arrive(log, party, lease="")
    log.wait(RETENTION_MS - 2)
    assert arrive(log, "a", lease="")[1] == "passed"
    log.wait(2)
    assert not log.machine._store.barriers.generations.records
    assert not log.machine._store.barriers.arrivals.records
    assert arrive(log, "a", lease="")[1] == "open"


def test_cyclic_barrier_retains_only_latest_generation(log: LogHarness) -> None:
    for cycle in range(30):
        for party in "abc":
            arrive(log, party, key=str(cycle))
    assert len(log.machine._store.barriers.generations.records) == 1
    assert len(log.machine._store.barriers.arrivals.records) == 3
    check_invariants(log.machine)


def enter_all(log: LogHarness, **overrides: Any) -> int:
    return max(arrive(log, party, style="double", **overrides)[0] for party in "abc")


def test_double_barrier_parties_leave_together(log: LogHarness) -> None:
    log.rejected(Depart("default", "gate", "a", "out", 1_000), "not_inside", "party")
    enter_all(log)
    exit_generation, state = leave(log, "a")
    assert (state, leave(log, "a")) == ("open", (exit_generation, "open"))
    begin(log, "d")
    log.rejected(arrive_command("d", style="double"), "occupied", "name")
    check_invariants(log.machine)
    leave(log, "b")
    assert leave(log, "c") == (exit_generation, "passed")
    assert leave(log, "a") == (exit_generation, "passed")
    check_invariants(log.machine)
    assert arrive(log, "a", key="2", style="double")[1] == "open"


def test_double_barrier_breaks_if_party_loses_its_session_between_entering_and_leaving(log: LogHarness) -> None:
    number = enter_all(log)
    exit_generation, _ = leave(log, "a")
    end(log, "b")
    assert log.kinds()[-1] == "broken"
    assert leave(log, "a") == leave(log, "c") == (exit_generation, "broken")
    assert arrive(log, "c", style="double") == (number, "passed"), "the entry outcome must not change"
    check_invariants(log.machine)
    log.wait(RETENTION_MS + 1)
    assert not log.machine._store.barriers.generations.records


def test_double_barrier_with_shrink_policy_lets_survivors_leave_after_a_party_dies(log: LogHarness) -> None:
    enter_all(log, on_death="shrink")
    leave(log, "a")
    end(log, "a")  # Party a has already left.
    leave(log, "b")
    end(log, "c")
    assert log.kinds()[-1] == "passed"
    check_invariants(log.machine)


def test_operator_can_force_barrier_to_release_waiting_parties(log: LogHarness) -> None:
    number, _ = arrive(log, "a")
    log.done(ResolveBarrier("default", "gate", "passed", "c is on holiday", "ann"))
    assert arrive(log, "a") == (number, "passed")
    log.rejected(ResolveBarrier("default", "gate", "broken", "", "ann"), "not_found", "name")


def test_double_barrier_that_no_party_entered_can_be_reused_immediately(log: LogHarness) -> None:
    """A double barrier normally cannot be reused until the parties that entered it have left.

    If no party entered, none will ever leave, so waiting would block the barrier for a week.
    """
    arrive(log, "a", style="double", on_death="shrink")
    end(log, "a")
    log.done(ResolveBarrier("default", "gate", "passed", "", "ann"))
    assert arrive(log, "b", style="double", on_death="shrink")[1] == "open"
    check_invariants(log.machine)


def test_party_is_removed_from_barrier_when_its_task_attempt_ends(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    log.claim(1)
    lease = attempt_lease(log.task(1))
    number, _ = arrive(log, "worker", lease=lease)
    log.done(Finish(id_of(1), log.task(1).fence, (SetResult(b"1"),)))
    assert log.kinds()[-1] == "broken"
    assert log.machine.coordination.generations.get(number) is None, "a generation without arrivals is deleted"
    check_invariants(log.machine)


def test_large_barrier_releases_all_parties_at_once_and_is_deleted_in_batches(log: LogHarness) -> None:
    parties = 10_000
    for start in range(0, parties, 1_000):
        log.entry([log.op(arrive_command(f"p{n}", parties, lease="")) for n in range(start, start + 1_000)])
    assert log.kinds() == ["passed"]
    left = len(log.machine._store.barriers.arrivals.records)
    log.wait(RETENTION_MS)
    assert left == parties
    assert len(log.machine._store.barriers.arrivals.records) >= parties - 1_000
    assert is_due(log.machine, log.elapsed, log.wall_ms)
    for _ in range(10):
        log.wait(1)
    assert not log.machine._store.barriers.generations.records


def test_closed_session_is_kept_until_its_arrivals_are_removed_from_all_barriers(log: LogHarness) -> None:
    """If the closed session were deleted first, a new session with its ID would inherit its barrier arrivals."""
    for n in range(1_200):
        arrive(log, f"p{n}", name=f"n{n}", lease="a")
    end(log, "a")
    outcome = log.do(arrive_command("x", lease="a"))
    assert isinstance(outcome, Refused)
    check_invariants(log.machine)
    log.wait(1)
    assert sorted(log.machine.coordination.sessions) == ["b", "c"]
    check_invariants(log.machine)
