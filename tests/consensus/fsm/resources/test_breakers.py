"""Tests for circuit breakers."""

import pytest

from quorate.consensus.protocol.commands import (
    Claim,
    Finish,
    Limits,
    OpenSession,
    OutcomeOp,
    PeerDescriptor,
    PlannedRecovery,
    Requeue,
    ResetBreaker,
    SetError,
    SetLimits,
    SetResult,
)
from quorate.consensus.protocol.events import BreakerEvent
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import TaskError
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new

RULE = BreakerRule(failures=3, percent=50, window_ms=1_000, open_ms=500, probes=2)
FOR_EVER_MS = 1 << 40
BROKEN = TaskError("Broken", "it broke")


class Peers:
    """A test harness with three peers. `rule` is that of their circuit breakers."""

    def __init__(self, rule: BreakerRule | None, handler_rule: BreakerRule | None = None) -> None:
        self.log = LogHarness()
        self.log.done(SetLimits(Limits(peer_breaker=rule)))
        info = PeerDescriptor("", 100, ("h",), declared=(Declaration("h", breaker=handler_rule),))
        for peer in "abc":
            self.log.done(OpenSession(peer, 1, FOR_EVER_MS, info), peer)
        self.last = 0

    def run(self, peer: str, *ends: bool) -> None:
        for ok in ends:
            self.last += 1
            self.log.submit(new(self.last))
            self.log.claim(self.last, peer)
            self.log.succeed(self.last) if ok else self.log.fail(self.last)

    def state(self, name: str) -> str:
        """Return the state of the breaker of a peer, or of the handler `h`."""
        breaker = self.log.machine.breakers.get(("handler" if name == "h" else "peer", name))
        return breaker.state if breaker else "closed"

    def is_granted(self, peer: str) -> bool:
        self.last += 1
        self.log.submit(new(self.last))
        return self.log.done(Claim(peer, 1, ((id_of(self.last), 0),)), peer) != [""]


@pytest.mark.parametrize(
    ("outcomes", "state"),
    [("FF", "closed"), ("FFF", "open"), ("SSSSFFF", "open"), ("FSSSFF", "open"), ("FSSSSFF", "closed")],
)
def test_handler_breaker_needs_both_thresholds_and_counts_from_the_first_failure(outcomes: str, state: str) -> None:
    peers = Peers(None, RULE)
    peers.run("a", *[outcome == "S" for outcome in outcomes])
    assert peers.state("h") == state
    assert peers.is_granted("b") is (state == "closed")


@pytest.mark.parametrize(("interval_ms", "state"), [(450, "open"), (500, "closed")])
def test_handler_breaker_counts_only_the_failures_within_its_window(interval_ms: int, state: str) -> None:
    peers = Peers(None, RULE)
    peers.run("a", False)
    for _ in range(2):
        peers.log.wait(interval_ms)
        peers.run("a", False)
    assert peers.state("h") == state


def test_success_does_not_prolong_the_counting() -> None:
    peers = Peers(None, RULE)
    for has_succeeded in (False, True):
        peers.run("a", has_succeeded)
        peers.log.wait(RULE.window_ms // 2)
    assert not peers.log.machine.breakers


@pytest.mark.parametrize(
    ("outcome", "state", "admitted"),
    [
        (SetResult(b"1"), "closed", 3),
        (SetError(BROKEN, None), "open", 0),
        (Requeue("full"), "half_open", 1),
        (SetError(BROKEN, None, PlannedRecovery("handler_error", "fail", "built-in", counts=False)), "half_open", 1),
    ],
    ids=["succeeds", "fails", "is requeued", "raises Fail"],
)
def test_only_its_probes_decide_a_half_open_breaker(outcome: OutcomeOp, state: str, admitted: int) -> None:
    peers = Peers(None, RULE)
    log = peers.log
    assert peers.is_granted("a")
    earlier = peers.last
    peers.run("a", False, False, False)
    log.wait(RULE.open_ms - 2)  # The entry itself takes 1 ms.
    assert peers.state("h") == "open"
    log.wait(0)
    assert peers.state("h") == "half_open"
    log.fail(earlier)
    peers.run("a", True)
    assert peers.is_granted("a")
    probe = peers.last
    assert not peers.is_granted("a")
    log.done(Finish(id_of(probe), log.task(probe).fence, (outcome,)))
    assert (peers.state("h"), sum(peers.is_granted("a") for _ in range(3))) == (state, admitted)
    check_invariants(log.machine)


def test_reset_closes_a_breaker_and_forgets_its_failures() -> None:
    peers = Peers(None, RULE)
    peers.run("a", False, False, False)
    for _ in range(2):
        peers.log.done(ResetBreaker("handler", "h"))
    peers.run("a", False, False)
    assert peers.state("h") == "closed"


@pytest.mark.parametrize(
    ("on_b", "on_c", "state"),
    [("S", "S", "closed"), ("SS", "S", "open"), ("SS", "SF", "closed"), ("SSS", "SF", "open")],
)
def test_peer_breaker_opens_only_while_the_other_peers_are_healthy(on_b: str, on_c: str, state: str) -> None:
    peers = Peers(RULE)
    for peer, outcomes in (("a", "F"), ("b", on_b), ("c", on_c), ("a", "FF")):
        peers.run(peer, *[outcome == "S" for outcome in outcomes])
    assert peers.state("a") == state
    check_invariants(peers.log.machine)


def test_failures_of_a_peer_with_an_open_breaker_do_not_excuse_another_peer() -> None:
    peers = Peers(RULE)
    peers.run("a", False)
    peers.run("c", True, True, True, True)
    peers.run("a", False, False)
    peers.run("b", False, False, False)
    assert (peers.state("a"), peers.state("b")) == ("open", "open")


def test_counting_stops_on_all_peers_one_window_after_the_last_failure() -> None:
    peers = Peers(RULE)
    for peer, has_succeeded in (("a", False), ("b", True)):
        peers.run(peer, has_succeeded)
        peers.log.wait(RULE.window_ms // 2)
    assert not peers.log.machine.breakers


def test_peer_with_open_circuit_breaker_gets_no_tasks_except_trial_runs() -> None:
    peers = Peers(RULE)
    peers.run("b", False)  # A circuit breaker ignores successes until it has seen a failure.
    peers.run("b", *[True] * 9)
    peers.run("a", False, False, False)
    assert (peers.state("a"), peers.state("b")) == ("open", "closed")
    assert not peers.is_granted("a")
    assert peers.is_granted("b")
    peers.log.wait(RULE.open_ms)
    assert peers.state("a") == "half_open"
    assert [peers.is_granted("a") for _ in range(3)] == [True, True, False]


def test_peer_circuit_breaker_can_open_a_second_time_after_peer_recovered() -> None:
    peers = Peers(RULE)
    peers.run("b", False, *[True] * 9)
    peers.run("a", False, False, False)
    peers.log.wait(RULE.open_ms)
    peers.run("a", True, True)
    assert peers.state("a") == "closed"
    peers.run("a", False, False, False)
    assert peers.state("a") == "open"


def test_no_peer_circuit_breaker_opens_if_tasks_fail_on_all_peers() -> None:
    peers = Peers(RULE)
    for _ in range(10):
        peers.run("a", False)
        peers.run("b", False)
    assert (peers.state("a"), peers.state("b")) == ("closed", "closed")


def test_peer_circuit_breaker_stays_closed_if_no_other_peer_runs_tasks() -> None:
    peers = Peers(RULE)
    peers.run("a", *[False] * 20)
    assert peers.state("a") == "closed"


def test_circuit_breaker_state_is_stored_only_after_a_failure() -> None:
    peers = Peers(RULE)
    peers.run("a", *[True] * 5)
    assert not peers.log.machine.breakers
    peers.run("a", False)
    assert peers.log.machine.breakers
    peers.log.wait(RULE.window_ms)
    assert not peers.log.machine.breakers


def test_breaker_that_restarts_with_a_success_after_a_change_of_its_rule_expires() -> None:
    peers = Peers(None)
    for failures, has_succeeded in ((2, False), (3, True)):
        peers.log.done(SetLimits(Limits(handler_breaker=BreakerRule(failures, window_ms=1_000), peer_breaker=None)))
        peers.run("a", has_succeeded)
    peers.log.wait(1_000)
    assert not peers.log.machine.breakers


def test_disabling_peer_circuit_breakers_deletes_their_stored_state() -> None:
    peers = Peers(RULE)
    peers.run("b", False, *[True] * 9)
    peers.run("a", False, False, False)
    peers.log.done(SetLimits(Limits(peer_breaker=None)))
    peers.log.wait(RULE.open_ms)
    peers.run("a", True)
    assert ("peer", "a") not in peers.log.machine.breakers


def test_breaker_emits_event_for_each_transition() -> None:
    peers = Peers(RULE)
    peers.run("b", False, *[True] * 9)
    peers.run("a", False, False, False)
    peers.log.wait(RULE.open_ms)
    peers.run("a", True, True)
    events = [event for change in peers.log.changes for event in change.events if isinstance(event, BreakerEvent)]
    assert [(event.kind, event.breaker, event.name) for event in events] == [
        ("opened", "peer", "a"),
        ("half_open", "peer", "a"),
        ("closed", "peer", "a"),
    ]


@pytest.mark.parametrize(("kind", "name"), [("handler", "h"), ("handler", "unknown")])
def test_reset_rejects_unknown_breaker(kind: str, name: str) -> None:
    Peers(None).log.rejected(ResetBreaker(kind, name), "not_found", "name")  # type: ignore[arg-type]
