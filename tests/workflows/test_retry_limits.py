"""A manual retry keeps to the limits that apply now, and is not defeated by those that have passed or changed."""

import asyncio
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

HOUR = timedelta(hours=1)


class Service:
    """A service that is down at first, and then counts its concurrent calls."""

    def __init__(self) -> None:
        self.is_up = False
        self.active = self.peak = self.completed = 0

    async def call(self, duration_s: float) -> None:
        if not self.is_up:
            raise ConnectionError
        self.active += 1
        self.peak = max(self.peak, self.active)
        try:
            await asyncio.sleep(duration_s)
            self.completed += 1
        finally:
            self.active -= 1


def fail_three_runs(cluster: Cluster, overlap: Any, *, is_saga: bool) -> Service:
    service = Service()

    @quorate.task("sync")
    async def sync() -> None:
        await service.call(20)

    @quorate.task("undo")
    def undo() -> None: ...

    @quorate.workflow("saga", expires=10)
    def saga() -> None:
        with quorate.saga() as compensate:
            compensate(undo)
            sync.submit().result()

    cluster.register(sync, undo, saga)
    cluster.schedules.set("yearly", "0 0 1 7 *", (saga if is_saga else sync).request(), overlap=overlap)
    for _ in range(3):
        assert cluster.schedules.trigger("yearly").exception() is not None
    service.is_up = True
    return service


@pytest.mark.parametrize("is_saga", [False, True])
@pytest.mark.parametrize(("overlap", "peak"), [("skip", 1), ("queue", 1), ("replace", 1), ("allow", 4)])
def test_retried_runs_overlap_only_if_their_schedule_allows_it(
    cluster: Cluster, overlap: str, peak: int, is_saga: bool
) -> None:
    service = fail_three_runs(cluster, overlap, is_saga=is_saga)
    cluster.schedules.trigger("yearly")
    assert cluster.bulk.retry(open_failures=True, rerun=True).done == 3
    cluster.run(100)
    assert (service.peak, service.completed) == (peak, 4)


def test_new_run_replaces_a_running_retry_but_not_the_waiting_ones(cluster: Cluster) -> None:
    service = fail_three_runs(cluster, "replace", is_saga=False)
    cluster.bulk.retry(open_failures=True)
    cluster.run(5)
    assert [task.reason for task in cluster.tasks(state="ready")] == ["overlap", "overlap"]
    cluster.schedules.trigger("yearly")
    cluster.run(100)
    assert (service.peak, service.completed) == (1, 3)


def test_retried_runs_take_turns_after_a_restart_and_the_deletion_of_their_schedule(cluster: Cluster) -> None:
    service = fail_three_runs(cluster, "skip", is_saga=False)
    cluster.bulk.retry(open_failures=True)
    cluster.schedules.delete("yearly")
    cluster.kill(*cluster.peers, for_s=1)
    cluster.run(200)
    assert (service.peak, service.completed) == (1, 3)
