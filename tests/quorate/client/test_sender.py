"""Tests for shared requests and pipelines with real threads, event loops and network failures."""

import asyncio
import contextvars
import math
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import quorate
from quorate import AsyncClient, Client
from quorate.client import aio, default, threads
from quorate.client.aio import AsyncHandle
from quorate.client.default_handles import CheckedHandle, ThreadedHandle
from quorate.client.handle import Handle
from tests.polling import eventually, wait_until
from tests.quorate.fake_cluster import NO_QUORUM, FakeCluster, fake_cluster

NO_QUORUM_LINE = {"status": 503, "type": "urn:quorate:problem:no_quorum", "detail": "no majority"}


def test_lone_calls_are_plain_requests(cluster: FakeCluster, client: Client) -> None:
    assert [client.run("builtin.echo", n) for n in range(5)] == [[n] for n in range(5)]
    assert [headers["Content-Type"] for *_, headers in cluster.peers[0].requests] == ["application/json"] * 5


def test_threads_get_their_own_results_although_responses_are_lost(cluster: FakeCluster, client: Client) -> None:
    for peer in cluster.peers:
        peer.script.extend(["drop-after", "", "", "drop"])
    with ThreadPoolExecutor(16) as threads:
        assert list(threads.map(lambda n: client.run("builtin.echo", n), range(100))) == [[n] for n in range(100)]
    assert len(cluster.tasks) == 100


async def test_frozen_requests_do_not_block_later_calls_and_close_ends_them(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.client.sender.HOLD_S", 1.0)  # A busy host must not split the batch.
    cluster.peers[0].script.extend(["freeze"] * 3)
    async with AsyncClient(cluster.endpoints[:1]) as client:
        frozen = [asyncio.create_task(client.submit("builtin.noop")) for _ in range(5)]
        await wait_until(lambda: len(cluster.peers[0].requests) == 3, 10.0, "three frozen requests")
        await client.submit("builtin.noop")
    errors = await asyncio.gather(*frozen, return_exceptions=True)
    assert {type(error) for error in errors} == {quorate.OutcomeUnknownError}


async def test_cancelled_call_is_withdrawn_without_affecting_its_neighbours(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client:
        calls = [asyncio.create_task(client.submit("builtin.echo", n)) for n in range(6)]
        await asyncio.sleep(0)
        calls.pop(3).cancel()
        await asyncio.gather(*calls)
    assert sorted(task["args"] for task in cluster.tasks.values()) == [[0], [1], [2], [4], [5]]


async def test_tasks_are_sent_separately_if_a_proxy_rejects_their_batch(cluster: FakeCluster) -> None:
    cluster.peers[0].script.append((413, {}, {}))
    async with AsyncClient(cluster.endpoints[:1]) as client:
        async with quorate.pipeline():
            handles = [await client.submit("builtin.echo", n) for n in range(3)]
        assert [await handle.result() for handle in handles] == [[0], [1], [2]]


@pytest.mark.usefixtures("skipped_pauses")
def test_rejected_line_after_a_lost_response_is_an_unknown_outcome() -> None:
    with fake_cluster(1) as cluster, Client(cluster.endpoints) as client:
        cluster.peers[0].script.append("drop")
        cluster.line_script.extend([NO_QUORUM_LINE] * 1_000)
        with pytest.raises(quorate.OutcomeUnknownError):
            client.map("builtin.echo", [1])


def test_thread_that_inherits_a_pipeline_submits_durably(cluster: FakeCluster, client: Client) -> None:
    with quorate.pipeline(), ThreadPoolExecutor(1) as threads:
        threads.submit(contextvars.copy_context().run, lambda: client.submit("builtin.noop")).result()
        assert len(cluster.tasks) == 1


def test_interrupted_pipeline_does_not_wait_and_reports_unconfirmed_tasks(cluster: FakeCluster, client: Client) -> None:
    cluster.peers[0].script.append("freeze")

    def submit() -> None:
        with quorate.pipeline():
            with pytest.raises(TimeoutError):
                client.submit("builtin.noop").result(0.01)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt) as caught:
        submit()
    assert "1 of the pipelined submissions failed" in caught.value.__notes__[0]


def test_client_that_is_closed_inside_a_pipeline_sends_its_tasks_first(cluster: FakeCluster) -> None:
    with quorate.pipeline(), Client(cluster.endpoints) as client:
        for n in range(50):
            client.submit("builtin.echo", n)
    assert len(cluster.tasks) == 50


async def test_async_client_that_is_closed_inside_a_pipeline_sends_its_tasks_first(cluster: FakeCluster) -> None:
    async with quorate.pipeline(), AsyncClient(cluster.endpoints) as client:
        for n in range(50):
            await client.submit("builtin.echo", n)
    assert len(cluster.tasks) == 50


async def test_other_submissions_do_not_overtake_those_of_a_pipeline(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client, quorate.pipeline():
        await client.submit("builtin.echo", 0)
        await client.run("builtin.echo", 1)
        await client.submit("builtin.echo", 2)
        await client.submit_many([{"handler": "builtin.echo", "args": [3]}])
    assert [task["args"] for task in cluster.tasks.values()] == [[0], [1], [2], [3]]


def test_pipeline_can_end_in_another_context(cluster: FakeCluster, client: Client) -> None:
    block, context = quorate.pipeline(), contextvars.copy_context()
    context.run(block.__enter__)
    context.run(lambda: client.submit("builtin.noop"))
    block.__exit__(None, None, None)  # asyncio closes an abandoned async generator in this way.
    assert len(cluster.tasks) == 1


async def test_runs_that_are_sent_separately_do_not_wait_for_each_other(cluster: FakeCluster) -> None:
    peer = cluster.peers[0]
    peer.script.append((413, {}, {}))
    async with AsyncClient(cluster.endpoints[:1]) as client:
        client._core.sender._force_batching_until = math.inf  # All calls share the first request.
        assert await asyncio.gather(*(client.run("builtin.echo", n) for n in range(4))) == [[n] for n in range(4)]
    assert ["Prefer" in headers for method, *_, headers in peer.requests if method == "POST"] == [True] + [False] * 4


async def test_pipelined_asubmit_lets_the_loop_run_and_submits_nothing_if_cancelled(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(default, "_configured", client)
    async with quorate.pipeline():
        for n in range(20):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await default.submit_async({"handler": "builtin.echo", "args": ["cancelled"]})
            await default.submit_async({"handler": "builtin.echo", "args": [n]})
    assert [task["args"] for task in cluster.tasks.values()] == [[n] for n in range(20)]


async def test_cancelled_pipeline_withdraws_only_its_own_unsent_tasks(cluster: FakeCluster) -> None:
    async def submit(name: str) -> None:
        async with quorate.pipeline():
            handles[name] = await client.submit("builtin.echo", name)
            if name == "cancelled":
                raise asyncio.CancelledError

    handles: dict[str, AsyncHandle[object]] = {}
    async with AsyncClient(cluster.endpoints) as client:
        await asyncio.gather(*map(submit, ["first", "cancelled", "last"]), return_exceptions=True)
        with pytest.raises(quorate.ConnectError, match="not sent"):
            await handles["cancelled"].result()
    assert [task["args"] for task in cluster.tasks.values()] == [["first"], ["last"]]


async def test_client_works_after_the_application_has_cancelled_all_tasks(cluster: FakeCluster) -> None:
    async def submit_and_cancel() -> None:
        async with quorate.pipeline():
            earlier = asyncio.all_tasks()
            await client.submit("builtin.echo", 0)
            for task in asyncio.all_tasks() - earlier:
                task.cancel()

    async with asyncio.timeout(20), AsyncClient(cluster.endpoints) as client:
        with pytest.raises(quorate.PipelineError, match="not sent"):
            await submit_and_cancel()
        async with quorate.pipeline():
            await client.submit("builtin.echo", 1)
    assert [task["args"] for task in cluster.tasks.values()] == [[1]]


@pytest.mark.parametrize("remaining", [0, 1])
async def test_shared_request_is_retried_only_while_a_caller_waits(cluster: FakeCluster, remaining: int) -> None:
    cluster.peers[0].script.append("freeze")
    async with AsyncClient(cluster.endpoints) as client:
        client._core.sender._force_batching_until = math.inf  # All calls share the first request.
        calls = [asyncio.create_task(client.submit("builtin.echo", n)) for n in range(3)]
        await wait_until(lambda: cluster.peers[0].requests, 10.0, "the request is frozen")
        for call in calls[remaining:]:
            call.cancel()
        await asyncio.wait(calls[remaining:])
        cluster.kill(cluster.peers[0])
        await asyncio.gather(*calls[:remaining])
        await wait_until(lambda: not client._core.sender._lanes, 20.0, "the request has ended")
    assert bool(cluster.tasks) == bool(remaining)


@pytest.mark.parametrize(
    "wait",
    [
        lambda handle: quorate.gather([handle], 0.01),
        lambda handle: next(quorate.as_completed([handle], 0.01)),
    ],
)
def test_timeout_covers_the_wait_for_a_pipelined_submission(
    cluster: FakeCluster, client: Client, wait: Callable[[Any], object]
) -> None:
    cluster.peers[0].script.append("freeze")
    with quorate.pipeline():
        handle = client.submit("builtin.noop")
        with pytest.raises(TimeoutError):
            wait(handle)
        assert not cluster.tasks
        cluster.kill(cluster.peers[0])


async def test_async_timeouts_cover_the_wait_for_a_pipelined_submission(cluster: FakeCluster, client: Client) -> None:
    cluster.peers[0].script.extend(["freeze"] * 2)
    async with AsyncClient(cluster.endpoints) as async_client, quorate.pipeline():
        handle = await async_client.submit("builtin.noop")
        with quorate.pipeline():
            blocking = client.submit("builtin.noop")
            for wait in aio.gather([handle], 0.01), anext(aio.as_completed([handle], 0.01)):
                with pytest.raises(TimeoutError):
                    await wait
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(blocking, 0.01)
            assert not cluster.tasks
            cluster.kill(cluster.peers[0])


@pytest.mark.usefixtures("skipped_pauses")
def test_run_keeps_waiting_for_an_accepted_task_without_quorum() -> None:
    with fake_cluster(1) as cluster, Client(cluster.endpoints) as client:
        task = client.submit({"handler": "builtin.noop", "held": True}).id
        accepted: tuple[int, dict[str, str], dict[str, Any]] = 201, {}, dict(cluster.tasks[task])
        cluster.peers[0].script.extend([accepted, *[NO_QUORUM] * 100])
        cluster.finish(task, result=7)
        assert client.run("builtin.noop") == 7

        cluster.peers[0].script.extend([accepted, (200, {}, {})])
        with pytest.raises(quorate.OutcomeUnknownError, match=f"task {task} was submitted"):
            client.run("builtin.noop")


@pytest.mark.parametrize("is_shared", [False, True])
async def test_cancelled_asubmit_is_not_retried(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, is_shared: bool
) -> None:
    @quorate.submit_middleware
    def observe(_tasks: object) -> Iterator[None]:
        try:
            yield
        finally:
            ended.set()

    ended = threading.Event()
    cluster.peers[0].script.append("freeze")
    with Client(cluster.endpoints, middleware=[observe]) as client:
        monkeypatch.setattr(default, "_configured", client)
        client._core.sender._force_batching_until = math.inf if is_shared else 0.0
        call = asyncio.create_task(default.submit_async({"handler": "builtin.noop"}))
        await wait_until(lambda: cluster.peers[0].requests, 10.0, "the request is frozen")
        call.cancel()
        await asyncio.wait([call])
        cluster.kill(cluster.peers[0])
        await wait_until(lambda: ended.is_set() and not client._core.sender._lanes, 20.0, "the request has ended")
    assert not cluster.tasks


def test_interrupted_submit_does_not_fail_the_tasks_of_another_pipeline(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt() -> None:  # Ctrl-C arrives after the task has been queued.
        hooks.clear()
        eventually(lambda: bool(cluster.peers[0].requests), 10.0, "the request is frozen")
        raise KeyboardInterrupt

    hooks = [interrupt]
    monkeypatch.setattr("quorate.client.transport.blocking_backend.RETURN_HOOKS", hooks)
    cluster.peers[0].script.append("freeze")
    with pytest.raises(KeyboardInterrupt), quorate.pipeline():
        client.submit("builtin.echo", "interrupted")
    with quorate.pipeline():
        client.submit("builtin.echo", "other")
        cluster.kill(cluster.peers[0])
    assert ["other"] in [task["args"] for task in cluster.tasks.values()]


@pytest.mark.parametrize("handle_type", [Handle, CheckedHandle])
@pytest.mark.parametrize(("method", "args"), [("signal", ["go"]), ("cancel", []), ("info", []), ("done", [])])
async def test_cancelled_call_of_a_threaded_handle_is_not_retried(
    cluster: FakeCluster, client: Client, handle_type: type[Handle[Any]], method: str, args: list[str]
) -> None:
    def count_requests() -> int:
        return sum(task in path for peer in cluster.peers for _, path, *_ in peer.requests)

    task = client.submit({"handler": "builtin.noop", "held": True}).id
    for peer in cluster.peers:
        peer.script.append("freeze")
    handle = ThreadedHandle(handle_type(client._runner, task, ""))
    call = asyncio.create_task(getattr(handle, method)(*args))
    await wait_until(lambda: count_requests() == 1, 10.0, "the request is frozen")
    slots = threads._thread_slots[asyncio.get_running_loop()]
    call.cancel()
    await asyncio.wait([call])
    await wait_until(lambda: slots._value == threads.MAX_THREADS, 20.0, "the thread has ended")
    assert count_requests() == 1


def test_cancelled_await_of_a_blocking_handle_does_not_delay_the_end_of_the_loop(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_begun, may_return, has_returned = threading.Event(), threading.Event(), threading.Event()

    def read_slowly(_handle: Handle[Any]) -> None:
        has_begun.set()
        may_return.wait(10)
        has_returned.set()

    async def wait_and_cancel() -> None:
        waiting = asyncio.ensure_future(client.submit("builtin.noop"))
        assert await asyncio.to_thread(has_begun.wait, 10)
        waiting.cancel()

    monkeypatch.setattr("quorate.client.handle.has_blobs", lambda _result: True)
    monkeypatch.setattr(Handle, "result", read_slowly)
    asyncio.run(wait_and_cancel())
    assert not has_returned.is_set()
    may_return.set()
