"""Tests for circuit breakers, including comparisons with reference models."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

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
from quorate.scheduling.model.breaker import WINDOW_BUCKETS, BreakerRule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import TaskError
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new
from tests.properties import examples

RULE = BreakerRule(failures=3, percent=50, window_ms=1_000, open_ms=500, probes=2)
FOR_EVER_MS = 1 << 40
BROKEN = TaskError("Broken", "it broke")


class NaiveBreaker:
    """A reference model of a handler's circuit breaker. It keeps a list of attempt outcomes instead of counters."""

    def __init__(self) -> None:
        self.state = "closed"
        self.ends: list[tuple[int, bool]] = []
        self.until = 0
        self.probes: set[int] = set()
        self.passed = 0

    def lets_through(self) -> bool:
        if self.state == "half_open":
            return len(self.probes) + self.passed < RULE.probes
        return self.state == "closed"

    def granted(self, fence: int) -> None:
        if self.state == "half_open":
            self.probes.add(fence)

    def ended(self, now: int, fence: int, ok: bool | None) -> None:
        """Record an attempt's outcome. `ok` is None if the attempt was requeued."""
        was_probe = fence in self.probes
        self.probes.discard(fence)
        if ok is None:
            return
        if self.state == "closed":
            self.count(now, ok)
        elif self.state == "half_open" and was_probe:
            self.passed += ok
            if not ok:
                self.open(now)
            elif self.passed == RULE.probes:
                self.reset()

    def count(self, now: int, ok: bool) -> None:
        if ok and not self.ends:
            return  # A circuit breaker ignores successes until it has seen a failure.
        self.ends.append((now, ok))
        slot_ms = RULE.window_ms // WINDOW_BUCKETS
        recent = [good for at, good in self.ends if at // slot_ms > now // slot_ms - WINDOW_BUCKETS]
        failed = recent.count(False)
        if not ok and failed >= RULE.failures and failed / len(recent) >= RULE.percent / 100:
            self.open(now)

    def open(self, now: int) -> None:
        self.reset()
        self.state, self.until = "open", now + RULE.open_ms

    def reset(self) -> None:
        self.state, self.ends, self.probes, self.passed = "closed", [], set(), 0

    def time_passed(self, now: int) -> None:
        if self.state == "open" and now >= self.until:
            self.state = "half_open"
        failures = [at for at, good in self.ends if not good]
        if self.state == "closed" and failures and now >= failures[-1] + RULE.window_ms:
            self.ends = []


class HandlerBreakerComparison(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.log = LogHarness()
        self.naive = NaiveBreaker()
        self.running: dict[int, int] = {}
        self.last = 0
        self.log.done(SetLimits(Limits(peer_breaker=None)))
        info = PeerDescriptor("", 500, ("h",), declared=(Declaration("h", breaker=RULE),))
        self.log.done(OpenSession("a", 1, FOR_EVER_MS, info), "a")

    @rule()
    def claim_attempt(self) -> None:
        self.last += 1
        self.log.submit(new(self.last, timeout_ms=0))
        self.naive.time_passed(self.log.elapsed)
        (fence,) = self.log.done(Claim("a", 1, ((id_of(self.last), 0),)), "a")
        assert bool(fence) == self.naive.lets_through()
        if fence:
            self.naive.granted(int(fence))
            self.running[self.last] = int(fence)
        self.naive.time_passed(self.log.elapsed)

    @rule(
        data=st.data(), outcome=st.sampled_from(("fails", "fails", "fails", "succeeds", "is requeued", "raises Fail"))
    )
    def end_attempt(self, data: st.DataObject, outcome: str) -> None:
        if not self.running:
            return
        self.end(data.draw(st.sampled_from(sorted(self.running))), outcome)

    @rule(outcomes=st.lists(st.sampled_from(("fails", "fails", "succeeds")), min_size=3, max_size=6))
    def run_attempts(self, outcomes: list[str]) -> None:
        for outcome in outcomes:
            self.claim_attempt()
            if self.last in self.running:
                self.end(self.last, outcome)

    def end(self, number: int, outcome: str) -> None:
        fence = self.running.pop(number)
        decision = PlannedRecovery("handler_error", "fail", "built-in", counts=False)
        endings: dict[str, OutcomeOp] = {
            "fails": SetError(BROKEN, None),
            "succeeds": SetResult(b"1"),
            "is requeued": Requeue("full"),
            "raises Fail": SetError(BROKEN, None, decision),
        }
        self.log.done(Finish(id_of(number), fence, (endings[outcome],)))
        self.naive.ended(self.log.elapsed, fence, {"fails": False, "succeeds": True}.get(outcome))
        self.naive.time_passed(self.log.elapsed)

    @rule(ms=st.sampled_from((10, 99, 100, 101, 480, 1_000)))
    def wait(self, ms: int) -> None:
        self.log.wait(ms)
        self.naive.time_passed(self.log.elapsed)

    @rule()
    def reset(self) -> None:
        self.log.done(ResetBreaker("handler", "h"))
        self.naive.reset()

    @invariant()
    def state_matches_model(self) -> None:
        breaker = self.log.machine.breakers.get(("handler", "h"))
        assert (breaker.state if breaker else "closed") == self.naive.state

    def teardown(self) -> None:
        check_invariants(self.log.machine)


TestHandlerBreakerMatchesModel = HandlerBreakerComparison.TestCase
TestHandlerBreakerMatchesModel.settings = settings(stateful_step_count=60)


class Peers:
    """A test harness with several peers and per-peer circuit breakers enabled."""

    def __init__(self, rule: BreakerRule | None, names: str = "ab") -> None:
        self.log = LogHarness()
        self.log.done(SetLimits(Limits(peer_breaker=rule)))
        for peer in names:
            self.log.done(OpenSession(peer, 1, FOR_EVER_MS, PeerDescriptor("", 100, ("h",))), peer)
        self.last = 0

    def run(self, peer: str, *ends: bool) -> None:
        for ok in ends:
            self.last += 1
            self.log.submit(new(self.last))
            self.log.claim(self.last, peer)
            self.log.succeed(self.last) if ok else self.log.fail(self.last)

    def state(self, peer: str) -> str:
        breaker = self.log.machine.breakers.get(("peer", peer))
        return breaker.state if breaker else "closed"

    def is_granted(self, peer: str) -> bool:
        self.last += 1
        self.log.submit(new(self.last))
        return self.log.done(Claim(peer, 1, ((id_of(self.last), 0),)), peer) != [""]


class NaivePeers:
    """A reference model of per-peer circuit breakers. It keeps lists of attempt outcomes instead of counters."""

    def __init__(self) -> None:
        self.state = dict.fromkeys("abc", "closed")
        self.ends: list[tuple[int, str, bool]] = []
        self.failed_at: int | None = None
        self.until = dict.fromkeys("abc", 0)
        self.passed = dict.fromkeys("abc", 0)

    def ended(self, now: int, peer: str, ok: bool) -> None:
        """Record the outcome of a task attempt.

        If the peer's circuit breaker is half-open, the attempt counts as a trial run.
        """
        if not ok:
            self.failed_at = now
        if self.state[peer] == "half_open":
            self.passed[peer] += ok
            if not ok:
                self.open(now, peer)
            elif self.passed[peer] == RULE.probes:
                self.state[peer] = "closed"
        elif self.failed_at is not None:
            self.ends.append((now, peer, ok))
            if not ok and self.is_at_fault(now, peer):
                self.open(now, peer)

    def is_at_fault(self, now: int, peer: str) -> bool:
        """Return whether this peer fails often enough to open its circuit breaker while the other peers are healthy.

        The other peers are healthy if they have enough successes and their combined failure rate is below half of the
        breaker's threshold.
        """
        slot_ms = RULE.window_ms // WINDOW_BUCKETS
        recent = [
            (at, good) for ended_ms, at, good in self.ends if ended_ms // slot_ms > now // slot_ms - WINDOW_BUCKETS
        ]
        own = [good for at, good in recent if at == peer]
        others = [good for at, good in recent if at != peer]
        return (
            own.count(False) >= RULE.failures
            and own.count(False) / len(own) >= RULE.percent / 100
            and others.count(True) >= RULE.failures
            and others.count(False) / len(others) < RULE.percent / 100 / 2
        )

    def open(self, now: int, peer: str) -> None:
        self.ends = [end for end in self.ends if end[1] != peer]
        self.state[peer], self.until[peer], self.passed[peer] = "open", now + RULE.open_ms, 0

    def time_passed(self, now: int) -> None:
        for peer, state in self.state.items():
            if state == "open" and now >= self.until[peer]:
                self.state[peer] = "half_open"
        if self.failed_at is not None and now >= self.failed_at + RULE.window_ms:
            self.failed_at, self.ends = None, []


class PeerBreakerComparison(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.peers = Peers(RULE, "abc")
        self.naive = NaivePeers()

    @rule(peer=st.sampled_from("abc"), ends=st.lists(st.booleans(), min_size=1, max_size=5))
    def run_attempts(self, peer: str, ends: list[bool]) -> None:
        for ok in ends:
            log = self.peers.log
            granted = self.peers.is_granted(peer)
            self.naive.time_passed(log.elapsed)
            assert granted == (self.naive.state[peer] != "open")
            if not granted:
                return
            log.succeed(self.peers.last) if ok else log.fail(self.peers.last)
            self.naive.time_passed(log.elapsed)
            self.naive.ended(log.elapsed, peer, ok)

    @rule(peer=st.sampled_from("abc"))
    def fail_on_one_peer(self, peer: str) -> None:
        for other in "abc":
            self.run_attempts(other, [other != peer] * 4)

    @rule(ms=st.sampled_from((10, 99, 480, 1_000)))
    def wait(self, ms: int) -> None:
        self.peers.log.wait(ms)
        self.naive.time_passed(self.peers.log.elapsed)

    @invariant()
    def state_matches_model(self) -> None:
        assert {peer: self.peers.state(peer) for peer in "abc"} == self.naive.state
        assert self.naive.failed_at is not None or not any(
            breaker.state == "closed" for breaker in self.peers.log.machine.breakers.values()
        ), "counting must stop after a window without failures"
        check_invariants(self.peers.log.machine)


TestPeerBreakersMatchModel = PeerBreakerComparison.TestCase
TestPeerBreakersMatchModel.settings = settings(stateful_step_count=15, max_examples=examples(40))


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
