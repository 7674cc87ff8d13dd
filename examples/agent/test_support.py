"""Tests of the support agent on a simulated cluster. They need no network or API key."""

import pytest

import quorate
from examples.agent import assistant, shop, support
from quorate.testing import Cluster

Payments = dict[str, tuple[str, int]]


@pytest.fixture
def payments(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Payments:
    paid: Payments = {}

    async def pay(order: str, cents: int, key: str) -> None:
        cluster.call_external(paid.setdefault, key, (order, cents))

    monkeypatch.setattr(shop, "pay", pay)
    cluster.register(support)
    return paid


def read_proposal(cluster: Cluster, handle: quorate.Handle[assistant.Resolution]) -> support.Proposal:
    cluster.run(3600)
    proposal: support.Proposal | None = handle.read(support.pending).value
    assert proposal is not None
    return proposal


@pytest.mark.quorate(crash_everywhere=True)
def test_approved_refund_is_paid_once(cluster: Cluster, payments: Payments) -> None:
    handle = support.resolve.submit("I never received o-1")
    proposal = read_proposal(cluster, handle)
    assert (proposal.tool, proposal.args) == ("refund", {"order": "o-1", "cents": 2_500})
    assert not payments
    handle.signal(support.decision, support.Decision(proposal.id, approved=True))
    assert handle.result().refunded_cents == 2_500
    assert list(payments.values()) == [("o-1", 2_500)]


def test_rejected_refund_is_not_paid(cluster: Cluster, payments: Payments) -> None:
    handle = support.resolve.submit("I never received o-1")
    handle.signal(support.decision, support.Decision(read_proposal(cluster, handle).id, approved=False))
    assert handle.result().refunded_cents == 0
    assert not payments


def test_repeated_approval_does_not_approve_the_next_refund(cluster: Cluster, payments: Payments) -> None:
    handle = support.resolve.submit("I never received o-1 and o-2")
    approval = support.Decision(read_proposal(cluster, handle).id, approved=True)
    handle.signal(support.decision, approval)
    handle.signal(support.decision, approval)
    assert read_proposal(cluster, handle).args["order"] == "o-2"
    assert handle.result().refunded_cents == 2_500
    assert list(payments.values()) == [("o-1", 2_500)]


@pytest.mark.parametrize("is_late_one_approved", [True, False])
def test_late_decision_does_not_decide_the_next_refund(
    cluster: Cluster, payments: Payments, is_late_one_approved: bool
) -> None:
    handle = support.resolve.submit("I never received o-1 and o-2")
    expired = read_proposal(cluster, handle)
    cluster.run(support.APPROVAL_TIMEOUT)
    handle.signal(support.decision, support.Decision(expired.id, is_late_one_approved))
    handle.signal(support.decision, support.Decision(read_proposal(cluster, handle).id, not is_late_one_approved))
    handle.result()
    assert list(payments.values()) == ([] if is_late_one_approved else [("o-2", 900)])


def test_refund_is_not_paid_if_nobody_answers(payments: Payments) -> None:
    assert support.resolve.submit("I never received o-1").result().refunded_cents == 0
    assert not payments
