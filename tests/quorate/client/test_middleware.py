"""Tests for the middleware that clients run around submissions."""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate import AsyncClient, Client
from quorate.client.executor import Executor
from tests.live.processes import LiveCluster
from tests.quorate.fake_cluster import UNKNOWN, FakeCluster

NOOP = {"handler": "builtin.noop"}


@quorate.submit_middleware
def add_tenant(request: dict[str, Any]) -> Iterator[None]:
    request.setdefault("labels", {})["tenant"] = "acme"
    yield


@pytest.mark.parametrize(
    "submit",
    [
        pytest.param(lambda client: client.submit("builtin.noop"), id="submit"),
        pytest.param(lambda client: client.options(priority=1).submit("builtin.noop"), id="options"),
        pytest.param(lambda client: client.submit_many([NOOP, NOOP]), id="submit_many"),
        pytest.param(lambda client: list(client.map("builtin.echo", [1, 2])), id="map"),
        pytest.param(lambda client: client.run("builtin.noop"), id="run"),
        pytest.param(lambda client: Executor(client).submit("builtin.noop"), id="executor"),
        pytest.param(lambda client: list(Executor(client).map("builtin.echo", [1, 2])), id="executor map"),
        pytest.param(lambda client: client.outbox.put(NOOP), id="outbox"),
    ],
)
def test_middleware_modifies_every_task(cluster: FakeCluster, submit: Callable[[Client], object]) -> None:
    with Client(cluster.endpoints, middleware=[add_tenant]) as client:
        submit(client)
    assert cluster.submitted
    assert all(task["labels"] == {"tenant": "acme"} for task in cluster.submitted.values())
    assert NOOP == {"handler": "builtin.noop"}


async def test_async_client_applies_middleware(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints, middleware=[add_tenant]) as client:
        await client.submit("builtin.noop")
        await client.run("builtin.noop")
        await client.outbox.put(NOOP)
        assert [result async for result in client.map("builtin.echo", [1])] == [[1]]
    assert [task["labels"] for task in cluster.submitted.values()] == [{"tenant": "acme"}] * 4


def test_middleware_does_not_modify_shared_options(cluster: FakeCluster) -> None:
    labels = {"shop": "de"}
    with Client(cluster.endpoints, middleware=[add_tenant]) as client:
        handle = client.options(labels=labels).submit("builtin.noop")
    assert cluster.submitted[handle.id]["labels"] == {"shop": "de", "tenant": "acme"}
    assert labels == {"shop": "de"}


def test_first_middleware_is_outermost_and_runs_once_despite_retries(cluster: FakeCluster) -> None:
    calls: list[str] = []

    def record(name: str) -> Any:
        def middleware(_request: dict[str, Any]) -> Iterator[None]:
            calls.append(f"enter {name}")
            yield
            calls.append(f"exit {name} after {len(cluster.tasks)} task")

        return quorate.submit_middleware(middleware)

    cluster.peers[0].script.append("drop-after")
    with Client(cluster.endpoints, middleware=[record("a"), record("b")]) as client:
        client.submit("builtin.noop")
    assert calls == ["enter a", "enter b", "exit b after 1 task", "exit a after 1 task"]


def test_refusing_one_task_sends_nothing(cluster: FakeCluster) -> None:
    @quorate.submit_middleware
    def refuse_shell(request: dict[str, Any]) -> Iterator[None]:
        if request["handler"] == "builtin.shell":
            raise PermissionError("no shell")
        yield

    tasks = [NOOP, {"handler": "builtin.shell"}]
    with Client(cluster.endpoints, middleware=[refuse_shell]) as client, pytest.raises(PermissionError):
        client.submit_many(tasks)
    assert not any(peer.requests for peer in cluster.peers)


@pytest.mark.parametrize("path", ["submit", "outbox"])
@pytest.mark.usefixtures("skipped_pauses")
def test_middleware_sees_error_and_key_but_cannot_suppress_error(cluster: FakeCluster, path: str) -> None:
    unconfirmed: list[str] = []

    @quorate.submit_middleware
    def remember(request: dict[str, Any]) -> Iterator[None]:
        try:
            yield
        except quorate.OutcomeUnknownError:
            unconfirmed.append(request["key"])

    cluster.peers[0].script.extend([UNKNOWN] * 100)
    with Client(cluster.endpoints[0], timeout=10.0, middleware=[remember, remember]) as client:
        submit = client.submit if path == "submit" else client.outbox.put
        with pytest.raises(quorate.OutcomeUnknownError):
            submit(NOOP)
    assert len(unconfirmed) == 2
    assert unconfirmed[0].startswith("auto-")


def test_middleware_can_choose_idempotency_key(cluster: FakeCluster) -> None:
    @quorate.submit_middleware
    def set_key(request: dict[str, Any]) -> Iterator[None]:
        request.setdefault("key", "order-7")
        yield

    with Client(cluster.endpoints, middleware=[set_key]) as client:
        first, second = client.submit("builtin.noop"), client.submit("builtin.noop")
    assert (first.key, first.id) == ("order-7", second.id)


def test_blocked_middleware_does_not_block_other_threads(cluster: FakeCluster) -> None:
    @quorate.submit_middleware
    def wait_for_other_thread(_request: dict[str, Any]) -> Iterator[None]:
        other = threading.Thread(target=client.cluster)
        other.start()
        other.join(10)
        assert not other.is_alive()
        yield

    with Client(cluster.endpoints, middleware=[wait_for_other_thread]) as client:
        client.outbox.put(NOOP)


@pytest.mark.parametrize("wrong", [print, quorate.on_worker_start(lambda: None)])
def test_other_functions_are_rejected_as_middleware(wrong: Any) -> None:
    with pytest.raises(TypeError, match=r"middleware: got .*@quorate\.submit_middleware"):
        Client(middleware=[wrong])


@pytest.mark.slow
def test_middleware_does_not_apply_to_schedules(tmp_path: Path) -> None:
    file = LiveCluster(tmp_path, "a").file
    with quorate.Peer(file, "a") as peer, Client(peer.url, middleware=[add_tenant]) as client:
        assert client.submit(NOOP).info().labels == {"tenant": "acme"}
        client.schedules.set("nightly", "@daily", NOOP)
        triggered = client.schedules.trigger("nightly")
        assert triggered is not None
        assert "tenant" not in triggered.info().labels
