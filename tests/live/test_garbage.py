"""Values are freed when their last user ends, without waiting for the garbage collector.

A full collection is rare in a process with many objects, so a reference cycle that holds a value acts like a leak. The
peer, its worker and the client share one process here, in which the collector only reports what it would free.
Workflows are not covered, because their worker collects what they leave, as `test_workflow_hosting.py` shows.
"""

import asyncio
import gc
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import urllib3

import quorate
from tests.live.processes import LiveCluster

pytestmark = pytest.mark.slow

WAIT_S = 60
MARK = "payload-"
INLINE = 2_000
LARGE = 200_000
VERY_LARGE = 3_000_000


@dataclass
class Document:
    pages: list[str]


@quorate.attempt_middleware
def watch(_context: quorate.Context) -> Iterator[None]:
    yield


@quorate.attempt_middleware
async def watch_async(_context: quorate.Context) -> AsyncIterator[None]:
    yield


@quorate.submit_middleware
def watch_submission(_request: dict[str, Any]) -> Iterator[None]:
    yield


@quorate.task("g.echo")
def echo(value: Any) -> Any:
    return value


@quorate.task("g.echo_async")
async def echo_async(document: Document) -> Document:
    return document


@quorate.task("g.fail")
def fail(text: str) -> None:
    raise ValueError("rejected")


@quorate.task("g.fail_async")
async def fail_async(text: str) -> None:
    raise ValueError("rejected")


@quorate.task("g.unencodable")
def unencodable(text: str) -> Any:
    return [text, object()]


@quorate.task("g.hang", timeout=0.05)
def hang(text: str) -> None:
    quorate.current().sleep(WAIT_S)


@quorate.task("g.hang_async", timeout=0.05)
async def hang_async(text: str) -> None:
    await asyncio.Event().wait()


@quorate.task("g.exceed")
def exceed(text: str) -> None:
    for number in range(100_000):
        quorate.current().put(f"key-{number}", "x" * 1_000)


@quorate.task("g.resume", retry=quorate.Retry(max=1, schedule=(0.01,)))
def resume(text: str) -> None:
    context = quorate.current()
    if context.restored is None:
        context.checkpoint({"text": text})
        raise quorate.RetryAfter(0)
    echo.submit(context.restored)


class Raises:
    """Like `pytest.raises`, whose record of the exception is itself a reference cycle."""

    def __init__(self, expected: type[Exception]) -> None:
        self._expected = expected

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, *_details: object) -> bool:
        assert kind is not None, f"expected {self._expected.__name__}"
        return issubclass(kind, self._expected)


def run_tasks(client: quorate.Client, text: str) -> None:
    first = client.submit(echo, [{"text": text}, text.encode()])
    assert client.submit(echo, first).result(WAIT_S)
    assert client.submit(echo_async, Document([text])).result(WAIT_S).pages
    assert client.submit(resume, text).exception(WAIT_S) is None


def run_failing_tasks(client: quorate.Client, text: str) -> None:
    for task in (fail, fail_async, unencodable, hang, hang_async, exceed):
        with Raises(quorate.TaskFailedError):
            client.submit(task, text).result(WAIT_S)


def submit_invalid_tasks(client: quorate.Client, text: str) -> None:
    with Raises(quorate.RequestRejectedError):
        client.submit("g.unknown", text)
    with Raises(quorate.RequestRejectedError):
        client.submit("g.fail", [text])
    with Raises(quorate.RequestRejectedError):
        client.submit({"handler": "g.echo", "args": [text], "priority": 1_000})
    with Raises(TypeError):
        client.submit(echo, [text, object()])


def post_tasks(client: quorate.Client, text: str) -> None:
    bodies = [{"handler": "g.echo", "args": [text]}, {"handler": "g.echo", "args": [text], "unknown": 1}]
    responses = [urllib3.request("POST", f"{client.endpoints[0]}/v1/tasks", json=body) for body in bodies]
    assert [response.status // 100 for response in responses] == [2, 4]


def run_async_client(client: quorate.Client, text: str) -> None:
    async def run() -> None:
        async with quorate.AsyncClient(client.endpoints) as other:
            assert await (await other.submit(echo, text)).result(WAIT_S)
            with Raises(quorate.RequestRejectedError):
                await other.submit("g.unknown", text)
        assert await (await echo.asubmit(text)).result(WAIT_S)
        with Raises(quorate.RequestRejectedError):
            await echo.options(after=["01MB48GCHMJ5J530RPNYEWA81Y"]).asubmit(text)
        with Raises(quorate.TaskFailedError):
            await (await fail.asubmit(text)).result(WAIT_S)

    asyncio.run(run())


def run_batches(client: quorate.Client, text: str) -> None:
    with quorate.pipeline():
        handle = client.submit(echo, text)
    assert handle.result(WAIT_S)
    assert list(client.map(echo, [text, text]))
    assert quorate.gather(client.submit_many([echo.request(text), echo.request(text)]))


def holds_payload(value: object) -> bool:
    """Search a value and the containers in it that the collector does not track."""
    if isinstance(value, str | bytes | bytearray):
        return len(value) >= INLINE and (MARK in value if isinstance(value, str) else MARK.encode() in value)
    return not gc.is_tracked(value) and any(map(holds_payload, gc.get_referents(value)))


def describe_garbage_with_payload() -> Counter[str]:
    """Return the types in the garbage if any of it holds a payload."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        garbage = gc.garbage[:]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    if not any(holds_payload(part) for each in garbage for part in gc.get_referents(each)):
        return Counter()
    return Counter(type(each).__qualname__ for each in garbage)


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("peer"), "a", f"modules: [{__name__}]\n")
    with quorate.Peer(cluster.file, "a") as peer, quorate.Client(peer.url, middleware=[watch_submission]) as connected:
        yield connected


@pytest.fixture
def without_collector() -> Iterator[None]:
    logging.disable()  # pytest keeps the log records, whose exceptions would hide a cycle by keeping it reachable.
    gc.collect()
    gc.disable()
    yield
    gc.enable()
    logging.disable(logging.NOTSET)


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("size", [INLINE, LARGE, VERY_LARGE])
@pytest.mark.parametrize(
    "scenario", [run_tasks, run_failing_tasks, submit_invalid_tasks, post_tasks, run_async_client, run_batches]
)
def test_no_reference_cycle_holds_a_value(
    client: quorate.Client, scenario: Callable[[quorate.Client, str], None], size: int
) -> None:
    scenario(client, MARK * (size // len(MARK)))
    assert client.submit(echo, 1).result(WAIT_S) == 1  # The threads let go of what they have handled last.
    assert not describe_garbage_with_payload()
