"""Tests of the support agent on a simulated cluster. They need no network or API key."""

import pytest

from examples.agent import shop, support
from quorate.testing import Cluster

Payments = dict[str, tuple[str, int]]


@pytest.fixture
def payments(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Payments:
    paid: Payments = {}

    def pay(order: str, cents: int, key: str) -> None:
        cluster.call_external(paid.setdefault, key, (order, cents))

    monkeypatch.setattr(shop, "pay", pay)
    cluster.register(support)
    return paid


@pytest.mark.quorate(crash_everywhere=True)
def test_approved_refund_is_paid_once(cluster: Cluster, payments: Payments) -> None:
    handle = support.resolve.submit("I never received o-1")
    cluster.run(3600)
    assert handle.read(support.pending).value == 'refund {"order":"o-1","cents":2500}'
    assert not payments
    handle.signal(support.approval, True)
    assert handle.result().refunded_cents == 2_500
    assert list(payments.values()) == [("o-1", 2_500)]


def test_rejected_refund_is_not_paid(payments: Payments) -> None:
    handle = support.resolve.submit("I never received o-1")
    handle.signal(support.approval, False)
    assert handle.result().refunded_cents == 0
    assert not payments


def test_refund_is_not_paid_if_nobody_answers(payments: Payments) -> None:
    assert support.resolve.submit("I never received o-1").result().refunded_cents == 0
    assert not payments
