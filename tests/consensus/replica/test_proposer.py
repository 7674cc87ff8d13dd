"""The three outcomes of an operation: done, surely not done, unknown (promise 7)."""

from quorate.consensus.protocol.commands import Cancel, Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.replica.proposer import MAX_OP_BYTES, RESEND_S, PendingOp, Proposer
from quorate.scheduling.model.task import TaskId


class Outcomes:
    def __init__(self) -> None:
        self.seen: list[Outcome] = []

    def __call__(self, outcome: Outcome, _index: int) -> None:
        self.seen.append(outcome)


def propose(proposer: Proposer, deadline: float = 10.0) -> Outcomes:
    answers = Outcomes()
    proposer.propose(Cancel(TaskId("t")), deadline, answers)
    return answers


def test_an_operation_that_never_left_is_surely_not_done() -> None:
    """No leader until the deadline: refused, not unknown."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    answers = propose(proposer)
    proposer.expire(9.9)
    assert answers.seen == []
    proposer.expire(10.0)
    assert [type(outcome) for outcome in answers.seen] == [Refused]


def test_an_operation_that_may_have_reached_a_log_is_unknown() -> None:
    """Sent and never answered: nobody can say, so nobody says `no`."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    answers = propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0):
        proposer.mark_sent(pending, 0.0)
    proposer.expire(10.0)
    assert [type(outcome) for outcome in answers.seen] == [Unknown]


def test_a_peer_that_nobody_answers_keeps_what_its_handlers_have_done() -> None:
    """Removed, it tells whoever waits at once. A completion it forgot would be run again when it is taken back."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    asked, completed = propose(proposer), Outcomes()
    proposer.propose_reserved(Cancel(TaskId("t")), 3600.0, completed)
    proposer.expire_requests()
    assert ([type(outcome) for outcome in asked.seen], completed.seen) == ([Refused], [])
    proposer.set_leader("b", 1)
    assert [pending.reserved for pending in proposer.unsent(0.0)] == [True]


def test_an_operation_every_leader_turned_away_is_surely_not_done() -> None:
    """A leader that says it did not take it takes the doubt away again."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    answers = propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0):
        proposer.mark_sent(pending, 0.0)
    proposer.on_rejected([1], "full", 0.1)
    proposer.expire(10.0)
    assert isinstance(answers.seen[0], Refused)
    assert answers.seen[0].reason == "overloaded"


def test_one_refusal_does_not_clear_an_earlier_sending() -> None:
    """Sent to an old leader, then turned away by the new one: the old one may still have it."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    answers = propose(proposer)
    for leader, term in (("b", 1), ("c", 2)):
        proposer.set_leader(leader, term)
        for pending in proposer.unsent(0.0):
            proposer.mark_sent(pending, 0.0)
    proposer.on_rejected([1], "not_leader", 0.1)
    proposer.expire(10.0)
    assert [type(outcome) for outcome in answers.seen] == [Unknown]


def test_an_answer_comes_once() -> None:
    """Applied, applied again after a resend, expired: one reply."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    answers = propose(proposer)
    proposer.on_applied(1, Done(), 7)
    proposer.on_applied(1, Done(), 8)
    proposer.expire(99.0)
    assert answers.seen == [Done()]


def test_a_new_leader_gets_everything_unanswered_in_order() -> None:
    """Order of sending is order of number, however the leaders changed."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    for _ in range(3):
        propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0)[1:]:
        proposer.mark_sent(pending, 0.0)
    proposer.set_leader("c", 2)
    assert [pending.number for pending in proposer.unsent(0.0)] == [1, 2, 3]


def test_silence_is_answered_by_sending_again() -> None:
    """A forward that died with its connection leaves no other trace."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0):
        proposer.mark_sent(pending, 0.0)
    assert proposer.unsent(RESEND_S / 2) == []
    assert [pending.number for pending in proposer.unsent(RESEND_S * 2.1)] == [1]


def test_beyond_the_limit_an_operation_is_refused_at_once_and_completions_are_not() -> None:
    """Backpressure never keeps a held task from being finished."""
    proposer = Proposer("a", 1, 2, lambda: NEWEST)
    propose(proposer)
    propose(proposer)
    third, reserved = propose(proposer), Outcomes()
    proposer.propose_reserved(Cancel(TaskId("t")), 10.0, reserved)
    assert isinstance(third.seen[0], Refused)
    assert reserved.seen == []
    assert len(proposer) == 3


def test_an_operation_too_large_for_the_log_is_refused_at_once_and_stops_nobody() -> None:
    """It could reach no log, and would block the numbers after it for as long as it waits."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    answers = Outcomes()
    proposer.propose(Cancel(TaskId("t"), "x" * (MAX_OP_BYTES + 1)), 10.0, answers)
    assert isinstance(answers.seen[0], Refused)
    assert answers.seen[0].reason == "too_large"
    assert len(proposer) == 0
    propose(proposer)
    assert [pending.number for pending in _due(proposer)] == [1]


def _due(proposer: Proposer) -> list[PendingOp]:
    proposer.set_leader("b", 1)
    return proposer.unsent(0.0)


def test_a_slow_cluster_is_not_flooded_with_repetitions() -> None:
    """Thirty seconds without an answer: each sending waits longer than the one before."""
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    propose(proposer, deadline=60.0)
    proposer.set_leader("b", 1)
    sendings = 0
    for tenths in range(300):
        for pending in proposer.unsent(tenths / 10):
            proposer.mark_sent(pending, tenths / 10)
            sendings += 1
    assert 2 <= sendings <= 9
