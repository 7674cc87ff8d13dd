"""A failure counts once, for what the user submitted, and its group leads to a retry of exactly its tasks."""

import asyncio
from typing import Any

import pytest

import quorate
from quorate.api.overview import FailureSummaryInfo
from quorate.testing import Cluster

down: set[str] = set()


def reach(service: str) -> None:
    if service in down:
        raise ConnectionRefusedError(service)


@quorate.task("groups.charge", queue="payments")
def charge() -> None:
    reach("bank")


@quorate.task("groups.notify")
def notify() -> None:
    reach("mail")


@quorate.step("groups.reserve")
def reserve() -> None:
    reach("stock")


@quorate.workflow("groups.order")
def order(kind: str) -> None:
    if kind == "invalid":
        raise ValueError(kind)
    if kind == "step":
        reserve()
    try:
        charge()
    except ConnectionRefusedError as error:
        if kind == "wrapped":
            raise RuntimeError("payment failed") from error
        if kind != "tolerant":
            raise


@quorate.workflow("groups.checkout")
def checkout() -> None:
    order("plain")


@quorate.workflow("groups.both")
async def both() -> None:
    calls: list[Any] = [charge.submit(), notify.submit()]
    await asyncio.sleep(60)
    await asyncio.gather(*calls)


@quorate.workflow("groups.forget")
def forget() -> None:
    charge.options(delay=10).submit()


@pytest.fixture(autouse=True)
def outage(cluster: Cluster) -> None:
    down.update(("bank", "mail", "stock"))
    cluster.register(charge, notify, order, checkout, both, forget)


def summarize(cluster: Cluster) -> FailureSummaryInfo:
    cluster.run(120)
    return cluster.diagnostics.open_failures()


def test_each_group_selects_exactly_its_own_tasks(cluster: Cluster) -> None:
    plain = [order.submit("plain").id for _ in range(3)]
    expected = {
        "default/groups.order,groups.charge,ConnectionRefusedError": plain,
        "default/groups.order,groups.charge,ConnectionRefusedError,RuntimeError": [order.submit("wrapped").id],
        "default/groups.order,groups.reserve,ConnectionRefusedError": [order.submit("step").id],
        "default/groups.order,ValueError": [order.submit("invalid").id],
        "default/groups.checkout,groups.charge,ConnectionRefusedError": [checkout.submit().id],
        "default/groups.charge,ConnectionRefusedError": [charge.submit().id],
    }
    order.submit("tolerant")
    summary = summarize(cluster)
    assert (summary.total, summary.total_groups) == (8, 6)
    largest = summary.groups[0]
    assert largest.cause is not None
    assert (largest.count, largest.handler, largest.cause.handler) == (3, "groups.order", "groups.charge")
    assert cluster.task(plain[0]).info().cause == largest.cause
    assert {group.name: group.count for group in summary.groups} == {name: len(ids) for name, ids in expected.items()}
    for name, ids in expected.items():
        assert {task.id for task in cluster.tasks(failure_group=name)} == set(ids)
        assert {task.id for task in cluster.bulk.preview("retry", failure_group=name).sample} == set(ids)
    assert len(list(cluster.tasks(open_failures=True))) == 8


@pytest.mark.parametrize(
    "filters",
    [
        {"handler": "groups.charge"},
        {"handler": "groups.order"},
        {"queue": "payments"},
        {"error": "ConnectionRefusedError"},
    ],
)
def test_retry_that_describes_the_failed_call_repairs_its_workflows(cluster: Cluster, filters: Any) -> None:
    failed = {order.submit("wrapped").id, checkout.submit().id}
    order.submit("tolerant")
    assert summarize(cluster).total == 2
    down.clear()
    assert cluster.bulk.retry(**filters).done == 2
    assert summarize(cluster).total == 0
    assert {(task.id, task.state, task.cause) for task in cluster.tasks(retried=True)} == {
        (task, "succeeded", None) for task in failed
    }


def test_retry_finds_a_workflow_by_any_of_its_parallel_failed_calls(cluster: Cluster) -> None:
    both.submit()
    [group] = summarize(cluster).groups
    assert group.name == "default/groups.both,groups.charge,ConnectionRefusedError"
    assert cluster.bulk.preview("retry", handler="groups.notify").matched == 1


def test_retry_that_fails_for_another_reason_moves_to_another_group(cluster: Cluster) -> None:
    handle = order.submit("step")
    assert summarize(cluster).total == 1
    down.remove("stock")
    cluster.retry(handle.id)
    [group] = summarize(cluster).groups
    assert (group.count, group.name) == (1, "default/groups.order,groups.charge,ConnectionRefusedError")


def test_child_that_fails_after_its_workflow_has_returned_is_a_failure_of_its_own(cluster: Cluster) -> None:
    forget.submit()
    assert [group.handler for group in summarize(cluster).groups] == ["groups.charge"]


def test_failure_stays_open_for_more_than_a_day(cluster: Cluster) -> None:
    order.submit("plain")
    cluster.run(3 * 86_400)
    assert summarize(cluster).total == 1


@pytest.mark.parametrize(
    "selection",
    [
        {"failure_group": "default/groups.order,groups.charge,ConnectionRefusedError"},
        {"handler": "groups.charge"},
        {"error": "ConnectionRefusedError", "queue": "payments"},
        {"open_failures": True, "queue": "payments"},
    ],
    ids=lambda selection: next(iter(selection)),
)
def test_retry_includes_the_tasks_that_a_selected_failure_has_skipped(
    cluster: Cluster, selection: dict[str, Any]
) -> None:
    direct = notify.options(after=[order.submit("plain")]).submit()
    indirect = notify.options(after=[direct]).submit()
    unrelated = notify.options(after=[order.submit("invalid")]).submit()
    assert summarize(cluster).total == 5
    direct.retry()  # It is skipped again, although its dependency has left the replicated state.
    cluster.run(120)
    down.clear()
    assert cluster.bulk.preview("retry", **selection).done == cluster.bulk.retry(**selection).done == 3
    cluster.run(120)
    assert [each.info().state for each in (direct, indirect, unrelated)] == ["succeeded", "succeeded", "failed"]
