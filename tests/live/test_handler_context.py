"""Context variables, waits for subtasks and exceptions in real workers."""

import contextvars
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.cli.app import main
from quorate.client import aio
from tests.live import context_handlers as handlers
from tests.live.processes import LiveCluster

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("handler_context")]

WAITS = [(handlers.waits, how) for how in handlers.WAITS] + [
    (handlers.waits_async, how) for how in ("result", "run", "map")
]


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    directory = tmp_path_factory.mktemp("context")
    (directory / "app.py").write_text(Path(handlers.__file__).read_text() + "\nconfigure()\n")
    with LiveCluster(directory, "a", "modules: [app]\n").running() as peers, quorate.Client(peers.url("a")) as client:
        yield client


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    """Start an embedded peer of another cluster that has the same name."""
    served: list[Any] = [handlers.open_pool, handlers.open_session, handlers.shared, handlers.on_loop, handlers.waits]
    peer = quorate.Peer(LiveCluster(tmp_path_factory.mktemp("embedded"), "a").file, "a", served)
    application = contextvars.Context()
    application.run(handlers.configure)
    application.run(peer.__enter__)
    try:
        with quorate.Client(peer.url) as client:
            yield client
    finally:
        peer.__exit__(None, None, None)


@pytest.mark.parametrize("handler", handlers.READERS, ids=lambda handler: handler.name)
def test_every_attempt_starts_from_the_variables_of_the_startup(client: quorate.Client, handler: Any) -> None:
    assert [client.submit(handler).result(60) for _ in range(2)] == [handlers.EXPECTED_VARIABLES] * 2


def test_embedded_peer_copies_the_variables_of_the_application(embedded: quorate.Client) -> None:
    for handler in (handlers.shared, handlers.on_loop) * 2:
        assert embedded.submit(handler).result(60) == handlers.EXPECTED_VARIABLES


@pytest.mark.parametrize(("handler", "how"), WAITS, ids=lambda value: getattr(value, "name", value))
def test_wait_for_a_subtask_fails_without_retries(client: quorate.Client, handler: Any, how: str) -> None:
    handle = client.submit(handler, client.endpoints[0], how, True)
    with pytest.raises(quorate.TaskFailedError, match=r"WaitInHandlerError: .*deadlock.*workflow"):
        handle.result(20)
    assert handle.info().attempt == 1


@pytest.mark.parametrize("how", ["result", "thread"])
def test_wait_fails_in_an_embedded_handler_but_not_in_the_application(embedded: quorate.Client, how: str) -> None:
    with pytest.raises(quorate.TaskFailedError, match="WaitInHandlerError"):
        embedded.submit(handlers.waits, embedded.endpoints[0], how, True).result(20)


@pytest.mark.parametrize(("handler", "how"), WAITS, ids=lambda value: getattr(value, "name", value))
def test_handler_can_wait_for_another_cluster(
    client: quorate.Client, embedded: quorate.Client, handler: Any, how: str
) -> None:
    assert client.submit(handler, embedded.endpoints[0], how, False).result(60) == [1]


def test_handler_can_read_the_result_of_a_finished_task(client: quorate.Client) -> None:
    (finished := client.submit(handlers.ECHO, 1)).result(60)
    assert client.submit(handlers.reads, client.endpoints[0], finished.id).result(60) == [1]


def test_retry_policy_sees_the_error_inside_a_task_group(client: quorate.Client) -> None:
    assert client.submit(handlers.fetch_all).result(60) == 2


def test_result_that_is_too_large_is_not_retried(client: quorate.Client) -> None:
    handle = client.submit(handlers.statement)
    with pytest.raises(quorate.TaskFailedError, match="ResultTooLarge"):
        handle.result(60)
    assert handle.info().attempt == 1


@pytest.mark.parametrize("cls", [TimeoutError, ConnectionError, StopAsyncIteration])
async def test_async_waits_raise_the_error_of_the_task(client: quorate.Client, cls: type[Exception]) -> None:
    async with quorate.AsyncClient(client.endpoints) as connected:
        handle = await connected.submit(handlers.raises, cls.__name__)
        for wait in (
            handle.result(60),
            aio.gather([handle], 60),
            connected.run(handlers.raises, cls.__name__),
            anext(connected.map(handlers.raises, [cls.__name__])),
        ):
            with pytest.raises(quorate.TaskFailedError, match=f"{cls.__name__}: no") as raised:
                await wait
            assert isinstance(raised.value, cls) is (cls is not StopAsyncIteration)


@pytest.mark.parametrize("name", ["EOFError", "BrokenPipeError", "TimeoutError", "ValueError"])
def test_cli_does_not_mistake_the_error_of_a_task_for_its_own(client: quorate.Client, name: str) -> None:
    assert main(["--endpoints", client.endpoints[0], "submit", "c.raises", f"name={name}", "--wait"]) == 7
