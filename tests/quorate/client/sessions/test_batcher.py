"""Tests for combining the pending lock acquisitions of one session into shared HTTP requests."""

import asyncio
from collections.abc import Callable
from typing import cast

import msgspec
import pytest

from quorate.api.sessions import BatchItemInfo, BatchItemRequest
from quorate.client.protocol.messages import ClientRequest
from quorate.client.protocol.settings import resolve_settings
from quorate.client.sessions.batcher import AcquireBatcher
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.http import HttpTransport
from quorate.errors import ConnectError

OnLines = Callable[[list[bytes]], None]


class FakeTransport:
    """A transport whose responses the test controls."""

    def __init__(self) -> None:
        self.backend = AsyncioBackend(resolve_settings())
        self.requests: list[list[str]] = []
        """For each request sent, the keys of the lock acquisitions that it contained."""
        self.open: dict[int, tuple[OnLines, asyncio.Future[None]]] = {}
        """In-flight requests by sequence number."""

    async def long_poll(self, call: ClientRequest, on_lines: OnLines) -> None:
        number, finished = len(self.requests), asyncio.get_running_loop().create_future()
        self.requests.append([item["key"] for item in msgspec.json.decode(call.body)["requests"]])
        self.open[number] = on_lines, finished
        try:
            await finished
        finally:
            del self.open[number]

    def respond(self, number: int, status: int, *keys: str) -> None:
        self.open[number][0]([msgspec.json.encode({"key": key, "status": status}) for key in keys])

    async def end(self, number: int, error: Exception | None = None) -> None:
        finished = self.open[number][1]
        if error is None:
            finished.set_result(None)
        else:
            finished.set_exception(error)
        await run_pending_callbacks()


class FakeWaiter:
    poll_interval_s = float("inf")
    remaining_s = 0.0

    def __init__(self, key: str) -> None:
        self.key = key
        self.has_ended = False
        self.results: list[int | str] = []

    def build_request(self) -> BatchItemRequest:
        return BatchItemRequest("lock", "door", self.key, msgspec.Raw(b"{}"))

    def on_result(self, result: BatchItemInfo) -> None:
        self.results.append(result.status)

    def settle(self, outcome: Exception) -> None:
        self.results.append(str(outcome))


async def run_pending_callbacks() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


def create_batcher(transport: FakeTransport) -> AcquireBatcher:
    return AcquireBatcher(cast(HttpTransport, transport), 10.0, lambda: "s")


@pytest.fixture
def transport() -> FakeTransport:
    return FakeTransport()


async def test_lock_acquisitions_made_while_a_request_is_in_flight_join_the_next_batch(
    transport: FakeTransport,
) -> None:
    batcher, waiters = create_batcher(transport), [FakeWaiter(key) for key in "abcd"]
    batcher.add(waiters[0])
    await run_pending_callbacks()
    for waiter in waiters[1:]:
        batcher.add(waiter)
        await run_pending_callbacks()
    assert transport.requests == [["a"]]
    transport.respond(0, 202, "a")
    await run_pending_callbacks()
    assert transport.requests[1][:3] == ["b", "c", "d"]
    await batcher.close()


async def test_open_requests_grow_logarithmically_with_number_of_lock_waiters(transport: FakeTransport) -> None:
    batcher = create_batcher(transport)
    for number in range(200):
        batcher.add(FakeWaiter(str(number)))
        await run_pending_callbacks()
        transport.respond(number, 202, str(number))
    assert len(transport.open) <= 8
    assert sum(map(len, transport.requests)) < 200 * 9, "each acquisition is resent only a few times"
    assert {key for number in transport.open for key in transport.requests[number]} == set(map(str, range(200)))
    await batcher.close()


async def test_pending_lock_acquisition_is_resent_until_granted_or_rejected(transport: FakeTransport) -> None:
    batcher, first, second, abandoned = create_batcher(transport), FakeWaiter("a"), FakeWaiter("b"), FakeWaiter("c")
    for waiter in (first, second, abandoned):
        batcher.add(waiter)
    await run_pending_callbacks()
    transport.respond(0, 202, "a", "b", "c")
    transport.respond(0, 200, "a")
    abandoned.has_ended = True
    await transport.end(0)
    assert transport.requests == [["a", "b", "c"], ["b"]]
    transport.respond(1, 409, "b")
    await transport.end(1)
    assert (first.results, second.results, transport.open) == ([202, 200], [202, 409], {})


async def test_failure_of_batched_request_is_raised_by_every_acquire_call_in_the_batch(
    transport: FakeTransport,
) -> None:
    batcher, first, second = create_batcher(transport), FakeWaiter("a"), FakeWaiter("b")
    batcher.add(first)
    await run_pending_callbacks()
    await transport.end(0, ConnectError("no peer is reachable"))
    batcher.add(second)
    await run_pending_callbacks()
    await batcher.close()
    assert first.results == ["no peer is reachable"]
    assert second.results == ["the client was closed while waiting for a lock"]
    assert not transport.open
