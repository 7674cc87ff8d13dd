"""Tests for the `delay` task option on each submission path."""

from datetime import timedelta

import pytest

import quorate
from quorate.errors import RequestRejectedError
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import TaskId
from quorate.testing import Cluster

DELAY = timedelta(seconds=2.5)


@quorate.task("delay.double")
def double(item: int) -> int:
    return 2 * item


@quorate.task("delay.stage")
def stage() -> str:
    return quorate.current().submit(double.options(delay=DELAY), 4).id


@pytest.fixture(autouse=True)
def register(cluster: Cluster) -> None:
    cluster.register(double, stage)


def assert_delayed(cluster: Cluster, task_id: str) -> None:
    cluster.run(4)
    peer = cluster._world.hosts[cluster.peers[0]].peer
    assert peer is not None
    task = peer.find(TaskId(task_id))
    assert task is not None
    assert task.not_before_ms == wall_ms_of(task.submitted_stamp) + 2_500
    assert wall_ms_of(task.started_stamp) >= task.not_before_ms


@pytest.mark.parametrize("delay", [DELAY, 2.5])
def test_task_starts_after_its_delay(cluster: Cluster, delay: float | timedelta) -> None:
    assert_delayed(cluster, cluster.options(delay=delay).submit(double, 1).id)


def test_staged_task_starts_after_its_delay(cluster: Cluster) -> None:
    assert_delayed(cluster, cluster.submit(stage).result())


def test_idempotency_key_covers_the_delay(cluster: Cluster) -> None:
    first = cluster.options(key="k", delay=60).submit(double, 1)
    cluster.run(1)
    assert cluster.options(key="k", delay=timedelta(minutes=1)).submit(double, 1).id == first.id
    with pytest.raises(RequestRejectedError, match="different body"):
        cluster.options(key="k", delay=61).submit(double, 1)
