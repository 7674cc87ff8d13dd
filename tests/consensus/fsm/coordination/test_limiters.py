"""Tests for rate limiters."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import Done, ReservePermits
from tests.consensus.fsm.harness import LogHarness, check_invariants

RATE, PER_MS, BURST = 5, 1_000, 3


def take(count: int = 1, wait_ms: int = 0) -> ReservePermits:
    return ReservePermits("default", "gateway", count, RATE, PER_MS, BURST, wait_ms)


def test_limiter_allows_burst_then_enforces_rate() -> None:
    log = LogHarness()
    for _ in range(BURST):
        assert int(log.done(take())[0]) == log.elapsed
    assert log.rejected(take(), "rate_limited", "wait").arguments["wait_ms"].isdigit()
    when = int(log.done(take(wait_ms=1_000))[0])
    assert 0 < when - log.elapsed <= PER_MS // RATE
    log.rejected(take(count=BURST + 1, wait_ms=10_000), "too_many_permits", "count")
    check_invariants(log.machine)


def test_refilling_limiter_makes_an_idle_leader_log_the_time() -> None:
    """Without clock checkpoints, a restart of all peers would discard everything that the limiter has refilled."""
    log = LogHarness()
    log.done(take(3))
    assert log.machine.has_timeouts()
    log.wait(PER_MS)
    assert not log.machine.has_timeouts()


def test_idle_limiter_is_deleted() -> None:
    log = LogHarness()
    log.done(take(3))
    log.wait(PER_MS)
    assert not log.machine._store.limiters.records
    check_invariants(log.machine)


@given(st.lists(st.tuples(st.integers(0, 700), st.integers(1, 3), st.sampled_from([0, 500, 5_000])), max_size=40))
def test_limiter_never_exceeds_rate_plus_burst(requests: list[tuple[int, int, int]]) -> None:
    log, done = LogHarness(), list[int]()
    for pause_ms, count, wait_ms in requests:
        log.wait(pause_ms)
        outcome = log.do(take(count, wait_ms))
        if isinstance(outcome, Done):
            done += [int(outcome.value[0])] * count
    for first, begin in enumerate(done):
        for last in range(first, len(done)):
            span = done[last] - begin
            assert last - first + 1 <= BURST + RATE * (span + 1) / PER_MS
