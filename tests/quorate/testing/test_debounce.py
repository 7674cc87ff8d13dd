"""Tests for debounced tasks that clients and handlers submit."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster


@quorate.task("debounce.index")
def index(version: int) -> int:
    return version


@pytest.mark.slow
def test_steady_submissions_run_at_the_limit_and_after_the_last_one(cluster: Cluster) -> None:
    cluster.register(index)
    client = cluster.options(unique_key="product-7", debounce=5, debounce_max=timedelta(minutes=1))
    handles, latest = {}, {}
    cluster.run(index, -1)  # Wait for the first election.
    start, started = cluster.now, cluster.wall_time
    for second in range(90):
        cluster.run(max(0, start + second - cluster.now))
        handle = client.submit(index, second)
        handles[handle.id], latest[handle.id] = handle, second
    assert [handle.result() for handle in handles.values()] == list(latest.values())
    first, last = (handle.info() for handle in handles.values())
    starts = [(info.started_at - started).total_seconds() for info in (first, last) if info.started_at]
    assert starts == pytest.approx([60, 94], abs=0.5)
    assert (last.debounce, last.debounce_max) == (5, 60)
    cluster.check()


def test_handlers_debounce_the_tasks_that_they_stage(cluster: Cluster) -> None:
    @quorate.task("debounce.change")
    def change(version: int) -> str:
        debounced = index.options(unique_key="product-7", debounce=timedelta(seconds=5))
        first = debounced.submit(-1)
        debounced.submit(version)
        return first.id

    cluster.register(index, change)
    first, _ = (cluster.submit(change, version).result() for version in (1, 2))
    assert cluster.task(first).result() == 2
    cluster.check()


def test_submission_while_the_handler_runs_is_not_lost(cluster: Cluster) -> None:
    @quorate.task("debounce.slow")
    def slow(version: int) -> None:
        quorate.current().sleep(10 if version == 1 else 0)
        cluster.effect("indexed", version=version)

    cluster.register(slow)
    client = cluster.options(unique_key="product-7", debounce=1)
    client.submit(slow, 1)
    cluster.run(2)
    client.submit(slow, 2).result()
    assert [effect.data["version"] for effect in cluster.effects("indexed")] == [1, 2]
    cluster.check()


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"unique_key": None}, "unique_key"),
        ({"debounce": 1e12}, "debounce"),
        ({"debounce": None, "debounce_max": 60}, "debounce_max"),
        ({"debounce_max": 4}, "debounce_max"),
        ({"delay": 1}, "delay"),
        ({"not_before": datetime(2035, 1, 1, tzinfo=UTC)}, "not_before"),
        ({"held": True}, "held"),
    ],
)
def test_unsupported_combination_is_rejected_with_its_field(
    cluster: Cluster, options: dict[str, Any], field: str
) -> None:
    cluster.register(index)
    given: dict[str, Any] = {"unique_key": "product-7", "debounce": 5} | options
    with pytest.raises(quorate.RequestRejectedError) as raised:
        cluster.options(**given).submit(index, 1)
    assert raised.value.field == field


def test_handle_among_the_arguments_is_rejected(cluster: Cluster) -> None:
    cluster.register(index)
    with pytest.raises(quorate.RequestRejectedError, match="a handle among its arguments"):
        cluster.options(unique_key="product-7", debounce=5).submit(index, cluster.submit(index, 1).output)
