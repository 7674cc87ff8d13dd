"""Tests that the fixture converts arguments and results as a real cluster does."""

from decimal import Decimal

import pytest

import quorate
from quorate.testing import Cluster


@quorate.task
def total(price: Decimal, count: int) -> Decimal:
    return price * count


def test_fixture_converts_and_checks_arguments(cluster: Cluster) -> None:
    cluster.register(total)
    assert cluster.submit(total, Decimal("19.99"), 3).result() == Decimal("59.97")
    with pytest.raises(quorate.RequestRejectedError, match=r"args\.price"):
        cluster.submit(total.name, price="cheap", count=3)
