"""Barriers and latches in the replicated state."""

from typing import Any

import pytest

from quorate.consensus.fsm.records.locks import attempt_lease
from quorate.consensus.protocol.commands import (
    Arrive,
    CreateLatch,
    Depart,
    Done,
    Finish,
    Refused,
    ResolveBarrier,
    SetResult,
)
from tests.consensus.fsm.coordination.helpers import begin, end
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new

RETENTION_MS = 60_000


@pytest.fixture
def log() -> LogHarness:
    """With three clients."""
    log = LogHarness()
    begin(log, "a", "b", "c")
    return log


def arrive_command(party: str, parties: int = 3, key: str = "1", **more: Any) -> Arrive:
    """By the session of the same name, for ten minutes."""
    return Arrive(
        more.pop("kind", "barrier"),
        "default",
        more.pop("name", "gate"),
        party,
        key,
        more.pop("life", party),
        parties,
        more.pop("patience_ms", 600_000),
        retention_ms=more.pop("kept_ms", RETENTION_MS),
        **more,
    )


def arrive(log: LogHarness, party: str, parties: int = 3, key: str = "1", **more: Any) -> tuple[int, str]:
    """The round's number, and its state."""
    outcome = log.do(arrive_command(party, parties, key, **more))
    assert isinstance(outcome, Done), outcome
    return int(outcome.value[0]), outcome.value[1]


def leave(log: LogHarness, party: str, key: str = "out") -> tuple[int, str]:
    value = log.done(Depart("default", "gate", party, key, 600_000))
    return int(value[0]), value[1]


def present(log: LogHarness, kind: str = "barrier") -> list[str]:
    """Who is at the current round."""
    coordination = log.machine.coordination
    current = coordination.current_generation((kind, "default", "gate"))
    return [] if current is None else [one.party for one in coordination.arrivals(current.number, 100)]


def test_all_pass_in_the_entry_in_which_the_last_arrives(log: LogHarness) -> None:
    first, state = arrive(log, "a")
    assert (state, arrive(log, "b")) == ("open", (first, "open"))
    assert arrive(log, "c") == (first, "passed")
    assert log.kinds() == ["passed"]
    check_invariants(log.machine)


def test_an_arrival_repeated_is_told_the_same_and_never_counts_for_the_next_round(log: LogHarness) -> None:
    for party in "abc":
        arrive(log, party)
    after, _ = arrive(log, "a", key="2")
    for party in "bc":
        assert arrive(log, party)[1] == "passed"
    assert present(log) == ["a"]
    log.rejected(arrive_command("a"), "arrived_since", "party")
    assert arrive(log, "a", key="2") == (after, "open")


def test_a_party_started_again_takes_its_own_place(log: LogHarness) -> None:
    arrive(log, "a", 2)
    begin(log, "d")
    assert arrive(log, "a", 2, key="again", life="d")[1] == "open"
    end(log, "a")
    assert present(log) == ["a"], "what it was before is not missed"
    assert arrive(log, "b", 2)[1] == "passed"
    check_invariants(log.machine)


def test_who_dies_breaks_the_round_for_all(log: LogHarness) -> None:
    arrive(log, "a")
    number, _ = arrive(log, "b")
    end(log, "a")
    assert log.kinds() == ["closed", "broken"]
    assert arrive(log, "b") == (number, "broken")
    found = log.machine.coordination.generation(number)
    assert found is not None
    assert found.detail == "a has died"
    assert arrive(log, "c")[0] > number
    check_invariants(log.machine)


def test_or_the_others_pass_without_it_unless_it_comes_back(log: LogHarness) -> None:
    arrive(log, "a", on_death="shrink")
    end(log, "a")
    assert arrive(log, "b", on_death="shrink")[1] == "open"
    check_invariants(log.machine)
    begin(log, "a")
    assert arrive(log, "a", key="back", on_death="shrink")[1] == "open"
    end(log, "a")
    assert arrive(log, "c", on_death="shrink")[1] == "passed"
    check_invariants(log.machine)


def test_who_waits_no_more_is_to_the_others_as_if_it_had_died(log: LogHarness) -> None:
    number, _ = arrive(log, "a")
    arrive(log, "b")
    assert leave(log, "a") == (number, "broken")
    assert arrive(log, "b") == (number, "broken")


def test_the_patience_of_one_is_the_patience_of_all(log: LogHarness) -> None:
    arrive(log, "a", patience_ms=5_000)
    number, _ = arrive(log, "b", patience_ms=2_000)
    log.wait(1_998)
    assert present(log) == ["a", "b"]
    log.wait(1)
    assert log.kinds() == ["timed_out"]
    for party in "ab":
        assert arrive(log, party) == (number, "timed_out")
    check_invariants(log.machine)


def test_whoever_comes_says_the_same_as_the_first(log: LogHarness) -> None:
    arrive(log, "a")
    log.rejected(arrive_command("b", 4), "differs", "parties")
    log.rejected(arrive_command("b", on_death="shrink"), "differs", "on_death")
    log.rejected(arrive_command("b", style="once"), "differs", "style")
    log.rejected(arrive_command("b", life="nobody"), "no_session", "session")


def test_what_passes_once_stays_open_until_it_is_forgotten_or_cleared(log: LogHarness) -> None:
    for party in "ab":
        arrive(log, party, 2, style="once")
    assert arrive(log, "c", 2, style="once")[1] == "passed"
    assert present(log) == ["a", "b"]
    log.done(ResolveBarrier("barrier", "default", "gate", "broken", "next try", "ann"))
    assert arrive(log, "c", 2, style="once")[1] == "open"
    assert present(log) == ["c"]
    check_invariants(log.machine)


def test_nothing_is_left_of_a_barrier_when_its_time_is_over(log: LogHarness) -> None:
    for party in "abc":
        arrive(log, party, life="")
    log.wait(RETENTION_MS - 2)
    assert arrive(log, "a", life="")[1] == "passed"
    log.wait(2)
    assert not log.machine._store.generations.records
    assert not log.machine._store.arrivals.records
    assert arrive(log, "a", life="")[1] == "open"


def test_a_cyclic_barrier_keeps_only_its_last_rounds(log: LogHarness) -> None:
    for turn in range(30):
        for party in "abc":
            arrive(log, party, key=str(turn))
    assert len(log.machine._store.generations.records) == 1
    assert len(log.machine._store.arrivals.records) == 3
    check_invariants(log.machine)


# --- two doors --------------------------------------------------------------------------------------------------------
def enter_all(log: LogHarness, **more: Any) -> int:
    return max(arrive(log, party, style="double", **more)[0] for party in "abc")


def test_those_who_enter_together_leave_together(log: LogHarness) -> None:
    log.rejected(Depart("default", "gate", "a", "out", 1_000), "not_inside", "party")
    enter_all(log)
    way_out, state = leave(log, "a")
    assert (state, leave(log, "a")) == ("open", (way_out, "open"))
    begin(log, "d")
    log.rejected(arrive_command("d", style="double"), "occupied", "name")
    check_invariants(log.machine)
    leave(log, "b")
    assert leave(log, "c") == (way_out, "passed")
    assert leave(log, "a") == (way_out, "passed")
    check_invariants(log.machine)
    assert arrive(log, "a", key="2", style="double")[1] == "open"


def test_who_dies_inside_breaks_the_way_out(log: LogHarness) -> None:
    number = enter_all(log)
    way_out, _ = leave(log, "a")
    end(log, "b")
    assert log.kinds()[-1] == "broken"
    assert leave(log, "a") == leave(log, "c") == (way_out, "broken")
    assert arrive(log, "c", style="double") == (number, "passed"), "that they entered stays true"
    check_invariants(log.machine)
    log.wait(RETENTION_MS + 1)
    assert not log.machine._store.generations.records


def test_or_the_others_leave_without_it(log: LogHarness) -> None:
    enter_all(log, on_death="shrink")
    leave(log, "a")
    end(log, "a")  # it has left already
    leave(log, "b")
    end(log, "c")
    assert log.kinds()[-1] == "passed"
    check_invariants(log.machine)


# --- latches ----------------------------------------------------------------------------------------------------------
def count_down(log: LogHarness, party: str, key: str = "1") -> str:
    return arrive(log, party, 2, key, kind="latch", life="", on_death="shrink", style="once")[1]


def test_a_latch_opens_when_all_have_counted_and_each_counts_once(log: LogHarness) -> None:
    expected = CreateLatch("default", "gate", 2, 600_000, RETENTION_MS)
    assert log.done(expected)[1] == "open"
    assert [count_down(log, "x"), count_down(log, "x"), count_down(log, "x", "2")] == ["open"] * 3
    assert count_down(log, "y") == "passed"
    assert log.done(expected)[1] == "passed"
    assert count_down(log, "late") == "passed"
    check_invariants(log.machine)


# --- people, attempts, crowds -----------------------------------------------------------------------------------------
def test_a_person_lets_those_pass_who_are_there(log: LogHarness) -> None:
    number, _ = arrive(log, "a")
    log.done(ResolveBarrier("barrier", "default", "gate", "passed", "c is on holiday", "ann"))
    assert arrive(log, "a") == (number, "passed")
    log.rejected(ResolveBarrier("barrier", "default", "gate", "broken", "", "ann"), "not_found", "name")


def test_nobody_is_waited_for_at_a_way_out_that_nobody_needs(log: LogHarness) -> None:
    """All who were there have died: the name would be taken for a week."""
    arrive(log, "a", style="double", on_death="shrink")
    end(log, "a")
    log.done(ResolveBarrier("barrier", "default", "gate", "passed", "", "ann"))
    assert arrive(log, "b", style="double", on_death="shrink")[1] == "open"
    check_invariants(log.machine)


def test_the_arrival_of_an_attempt_goes_with_it(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    log.claim(1)
    life = attempt_lease(log.task(1))
    number, _ = arrive(log, "worker", life=life)
    log.done(Finish(id_of(1), log.task(1).fence, (SetResult(b"1"),)))
    assert log.kinds()[-1] == "broken"
    assert log.machine.coordination.generation(number) is None, "nobody is left to ask"
    check_invariants(log.machine)


def test_the_last_of_ten_thousand_costs_no_more_than_the_first(log: LogHarness) -> None:
    """What is done for each party is done when it arrives, and when it is forgotten, a thousand at a time."""
    parties = 10_000
    for start in range(0, parties, 1_000):
        log.entry([log.op(arrive_command(f"p{one}", parties, life="")) for one in range(start, start + 1_000)])
    assert log.kinds() == ["passed"]
    left = len(log.machine._store.arrivals.records)
    log.wait(RETENTION_MS)
    assert left == parties
    assert len(log.machine._store.arrivals.records) >= parties - 1_000
    assert log.machine.due(log.elapsed, log.wall_ms)
    for _ in range(10):
        log.wait(1)
    assert not log.machine._store.generations.records


def test_a_session_stays_until_its_arrivals_are_mourned(log: LogHarness) -> None:
    """Otherwise its name, taken up again, would bring them back."""
    for one in range(1_200):
        arrive(log, f"p{one}", name=f"n{one}", life="a")
    end(log, "a")
    outcome = log.do(arrive_command("x", life="a"))
    assert isinstance(outcome, Refused)
    check_invariants(log.machine)
    log.wait(1)
    assert sorted(log.machine.coordination.sessions) == ["b", "c"]
    check_invariants(log.machine)
