"""In each example that waits for a person, a repeated or late decision decides nothing else."""

import runpy
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.live.processes import ROOT

pytestmark = pytest.mark.slow


def load_checkout(cluster: Cluster) -> Callable[[], quorate.Handle[Any]]:
    shop = runpy.run_path(str(ROOT / "examples/quickstart/shop.py"), run_name="shop")
    cluster.register(*[each for each in shop.values() if isinstance(each, quorate.TaskFunction)])
    return lambda: shop["checkout"].submit(Decimal(500), 3)


def load_inbox(cluster: Cluster) -> Callable[[], quorate.Handle[Any]]:
    expenses = runpy.run_path(str(ROOT / "examples/fastapi_app/expenses.py"), run_name="expenses")
    cluster.register(expenses["reimburse"])
    return lambda: expenses["reimburse"].submit("Train", 1_250)


@pytest.mark.parametrize("load", [load_checkout, load_inbox])
def test_workflow_with_one_decision_ignores_repeated_and_late_ones(cluster: Cluster, load: Any) -> None:
    start = load(cluster)
    expired = start()
    cluster.run(timedelta(days=8))
    approved, waiting = start(), start()
    with pytest.raises(quorate.ConflictError):
        expired.signal("approval", True)
    cluster.pause("handler", approved.info().handler)
    for _ in range(2):
        approved.signal("approval", True)
    cluster.resume("handler", approved.info().handler)
    cluster.run(3600)
    assert (approved.state, waiting.state) == ("succeeded", "scheduled")
