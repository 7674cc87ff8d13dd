"""Tests for claims that one peer makes on behalf of another, and for withdrawing them."""

from quorate.consensus.protocol.commands import (
    Claim,
    Finish,
    OpenSession,
    PeerDescriptor,
    SetResult,
    UpdateSession,
    WithdrawClaim,
)
from tests.consensus.fsm.harness import TTL_MS, LogHarness, id_of, new


def claimed_for_b(*, delegated: bool) -> LogHarness:
    log = LogHarness()
    for peer in "ab":
        log.done(OpenSession(peer, 1, TTL_MS, PeerDescriptor("", 10, ("h",))), peer)
    log.submit(new(1))
    log.done(Claim("b", 1, ((id_of(1), 0),), delegated))
    return log


def test_withdrawn_claim_keeps_its_attempt_number_for_the_next_claim_and_is_no_failure() -> None:
    log = claimed_for_b(delegated=True)
    fence = log.task(1).fence
    log.done(WithdrawClaim(id_of(1), fence, "no response"))
    task = log.task(1)
    assert (task.state, task.peer, task.attempt, task.failures, task.peer_failures) == ("ready", "", 1, 0, 0)
    assert task.started_attempts == 0
    assert log.machine.sessions["b"].running == 0
    log.claim(1, "a")
    assert (task.attempt, task.delegated) == (1, False)
    assert task.fence > fence
    log.rejected(Finish(id_of(1), fence, (SetResult(b"1"),)), "stale_fence", "fence")
    log.rejected(WithdrawClaim(id_of(1), fence, "again"), "stale_fence", "fence")


def test_peer_is_avoided_from_a_withdrawal_until_it_updates_its_session() -> None:
    log = claimed_for_b(delegated=True)
    log.done(WithdrawClaim(id_of(1), log.task(1).fence, "no response"))
    missed = [log.machine.sessions["b"].missed_claim]
    log.done(UpdateSession("b", 1, 10), "b")
    assert [*missed, log.machine.sessions["b"].missed_claim] == [True, False]


def test_peer_that_withdraws_its_own_claim_uses_no_attempt_and_is_not_avoided() -> None:
    log = claimed_for_b(delegated=False)
    log.done(WithdrawClaim(id_of(1), log.task(1).fence, "no_worker"))
    assert not log.machine.sessions["b"].missed_claim
    log.claim(1, "b")
    assert (log.task(1).state, log.task(1).attempt) == ("running", 1)
