"""Tests that the caller of every proposal learns that it was applied, was rejected, or has an unknown outcome."""

from quorate.consensus.protocol.commands import Cancel, Done, Outcome, Refused, Submit, Unknown
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.replica.batch import ENTRY_WORK
from quorate.consensus.replica.proposer import MAX_OP_BYTES, RESEND_S, PendingOp, Proposer
from quorate.scheduling.model.task import NewTask, TaskId


class Outcomes:
    def __init__(self) -> None:
        self.seen: list[Outcome] = []

    def __call__(self, outcome: Outcome, _index: int) -> None:
        self.seen.append(outcome)


def propose(proposer: Proposer, deadline: float = 10.0) -> Outcomes:
    outcomes = Outcomes()
    proposer.propose(Cancel(TaskId("t")), deadline, outcomes)
    return outcomes


def test_unsent_operation_is_rejected_on_timeout() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose(proposer)
    proposer.expire(9.9)
    assert outcomes.seen == []
    proposer.expire(10.0)
    assert [type(outcome) for outcome in outcomes.seen] == [Refused]


def test_sent_operation_has_unknown_outcome_on_timeout() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0):
        proposer.mark_sent(pending, 0.0)
    proposer.expire(10.0)
    assert [type(outcome) for outcome in outcomes.seen] == [Unknown]


def test_proposer_keeps_pending_task_results_when_it_gives_up_on_client_requests() -> None:
    """A peer gives up on its pending requests when it is removed from the cluster.

    It must keep its uncommitted task results, or it would run those tasks again after rejoining.
    """
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    regular, completed = propose(proposer), Outcomes()
    proposer.propose_reserved(Cancel(TaskId("t")), 3600.0, completed)
    proposer.abandon_all(keep_reserved=True)
    assert ([type(outcome) for outcome in regular.seen], completed.seen) == ([Refused], [])
    proposer.set_leader("b", 1)
    assert [pending.reserved for pending in proposer.unsent(0.0)] == [True]


def test_operation_refused_by_busy_leader_is_reported_as_overloaded_on_timeout() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0):
        proposer.mark_sent(pending, 0.0)
    proposer.on_rejected([1], "full", 0.1)
    proposer.expire(10.0)
    assert isinstance(outcomes.seen[0], Refused)
    assert outcomes.seen[0].reason == "overloaded"


def test_outcome_stays_unknown_if_earlier_leader_may_have_received_operation() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose(proposer)
    for leader, term in (("b", 1), ("c", 2)):
        proposer.set_leader(leader, term)
        for pending in proposer.unsent(0.0):
            proposer.mark_sent(pending, 0.0)
    proposer.on_rejected([1], "not_leader", 0.1)
    proposer.expire(10.0)
    assert [type(outcome) for outcome in outcomes.seen] == [Unknown]


def test_reply_callback_is_called_only_once_per_proposal() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose(proposer)
    proposer.on_applied(1, Done(), 7)
    proposer.on_applied(1, Done(), 8)
    proposer.expire(99.0)
    assert outcomes.seen == [Done()]


def test_new_leader_receives_unanswered_operations_in_order() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    for _ in range(3):
        propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0)[1:]:
        proposer.mark_sent(pending, 0.0)
    proposer.set_leader("c", 2)
    assert [pending.number for pending in proposer.unsent(0.0)] == [1, 2, 3]


def test_unanswered_operation_is_resent() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    propose(proposer)
    proposer.set_leader("b", 1)
    for pending in proposer.unsent(0.0):
        proposer.mark_sent(pending, 0.0)
    assert proposer.unsent(RESEND_S / 2) == []
    assert [pending.number for pending in proposer.unsent(RESEND_S * 2.1)] == [1]


def test_backpressure_rejects_client_requests_but_not_task_completions() -> None:
    proposer = Proposer("a", 1, 2, lambda: NEWEST)
    propose(proposer)
    propose(proposer)
    third, reserved = propose(proposer), Outcomes()
    proposer.propose_reserved(Cancel(TaskId("t")), 10.0, reserved)
    assert isinstance(third.seen[0], Refused)
    assert reserved.seen == []
    assert len(proposer.pending) == 3


def test_oversized_operation_is_rejected_without_consuming_a_sequence_number() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = Outcomes()
    proposer.propose(Cancel(TaskId("t"), "x" * (MAX_OP_BYTES + 1)), 10.0, outcomes)
    assert isinstance(outcomes.seen[0], Refused)
    assert outcomes.seen[0].reason == "too_large"
    assert len(proposer.pending) == 0
    propose(proposer)
    assert [pending.number for pending in _due(proposer)] == [1]


def _due(proposer: Proposer) -> list[PendingOp]:
    proposer.set_leader("b", 1)
    return proposer.unsent(0.0)


def test_delay_between_resends_of_unanswered_operation_grows() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    propose(proposer, deadline=60.0)
    proposer.set_leader("b", 1)
    sends = 0
    for tenths in range(300):
        for pending in proposer.unsent(tenths / 10):
            proposer.mark_sent(pending, tenths / 10)
            sends += 1
    assert 2 <= sends <= 9


def propose_bulk_and_send(proposer: Proposer, sends: int) -> Outcomes:
    outcomes = Outcomes()
    proposer.propose(Submit((NewTask(TaskId("t"), "h", b"{}"),) * (ENTRY_WORK + 1)), 10.0, outcomes)
    for term in range(sends):
        proposer.set_leader("b", term)
        proposer.mark_sent(proposer.unsent(0.0)[0], 0.0)
    return outcomes


def test_bulk_operation_is_rejected_at_once_when_the_leaders_queue_is_full() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose_bulk_and_send(proposer, 1)
    proposer.on_rejected([1], "full", 0.0)
    assert [isinstance(outcome, Refused) and outcome.reason for outcome in outcomes.seen] == ["overloaded"]
    assert proposer.unsent(1.0) == []


def test_bulk_operation_is_not_rejected_if_an_earlier_send_may_have_reached_a_log() -> None:
    proposer = Proposer("a", 1, 10, lambda: NEWEST)
    outcomes = propose_bulk_and_send(proposer, 2)
    proposer.on_rejected([1], "full", 0.0)
    assert outcomes.seen == []
    assert len(proposer.unsent(1.0)) == 1
