"""Tests for fetching the results of separately submitted tasks in batches."""

import pytest

from quorate import AsyncClient, TaskFailedError
from quorate.client.sync import Client
from tests.quorate.fake_cluster import FakeCluster


def result_requests(cluster: FakeCluster) -> list[str]:
    return [
        path.partition("?")[0]
        for path in cluster.peers[0].paths()
        if path.startswith(("GET /v1/tasks/", "POST /v1/tasks/wait"))
    ]


def test_results_of_a_loop_arrive_in_growing_batches(cluster: FakeCluster, client: Client) -> None:
    handles = [client.submit("builtin.echo", n) for n in range(100)]
    assert [handle.result() for handle in handles] == [[n] for n in range(100)]
    assert result_requests(cluster) == ["POST /v1/tasks/wait"] * 3


async def test_async_results_of_a_loop_arrive_in_batches(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client:
        handles = [await client.submit("builtin.echo", n) for n in range(100)]
        assert [await handle.result() for handle in handles] == [[n] for n in range(100)]
    assert result_requests(cluster) == ["POST /v1/tasks/wait"] * 3


def test_single_result_needs_one_request(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.echo", 1)
    assert handle.result() == [1]
    assert result_requests(cluster) == [f"GET /v1/tasks/{handle.id}"]


def test_discarded_handles_are_not_fetched(cluster: FakeCluster, client: Client) -> None:
    first = client.submit("builtin.echo", 0)
    for n in range(20):
        client.submit("builtin.echo", n)
    first.result()
    assert result_requests(cluster) == [f"GET /v1/tasks/{first.id}"]


def test_unfinished_and_failed_tasks_are_read_again(cluster: FakeCluster, client: Client) -> None:
    first, slow, retried, failed, *_ = handles = [
        client.submit(handler)
        for handler in ("builtin.echo", "builtin.sleep", "builtin.fail", "builtin.fail", *["builtin.echo"] * 5)
    ]
    first.result()
    assert cluster.awaited == [handle.id for handle in handles]
    cluster.finish(slow.id, result="late")
    cluster.finish(retried.id, result="retried")
    assert (slow.result(), retried.result()) == ("late", "retried")
    with pytest.raises(TaskFailedError):
        failed.result()
