"""Tests for combining the pending lock acquisitions of one session into shared HTTP requests."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.api.sessions import BatchItemInfo, BatchItemRequest
from quorate.client.protocol.messages import ClientRequest
from quorate.client.protocol.settings import resolve_settings
from quorate.client.sessions.acquisition import Acquisition
from quorate.client.sessions.batcher import AcquireBatcher
from quorate.client.sessions.session import KeepaliveSession
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.errors import ConnectError

OnLines = Callable[[list[bytes]], None]


class FakeSession(KeepaliveSession):
    """A session and transport whose responses the test controls."""

    id = "s"
    ttl_s = 10.0
    is_inherited = False

    def __init__(self) -> None:
        self.transport: Any = self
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


class FakeWaiter(Acquisition):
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

    def settle(self, outcome: dict[str, int] | Exception) -> None:
        self.results.append(str(outcome))


async def run_pending_callbacks() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


@pytest.fixture
def session() -> FakeSession:
    return FakeSession()


async def test_lock_acquisitions_made_while_a_request_is_in_flight_join_the_next_batch(session: FakeSession) -> None:
    batcher, waiters = AcquireBatcher(session), [FakeWaiter(key) for key in "abcd"]
    batcher.add(waiters[0])
    await run_pending_callbacks()
    for waiter in waiters[1:]:
        batcher.add(waiter)
        await run_pending_callbacks()
    assert session.requests == [["a"]]
    session.respond(0, 202, "a")
    await run_pending_callbacks()
    assert session.requests[1][:3] == ["b", "c", "d"]
    await batcher.close()


async def test_open_requests_grow_logarithmically_with_number_of_lock_waiters(session: FakeSession) -> None:
    batcher = AcquireBatcher(session)
    for number in range(200):
        batcher.add(FakeWaiter(str(number)))
        await run_pending_callbacks()
        session.respond(number, 202, str(number))
    assert len(session.open) <= 8
    assert sum(map(len, session.requests)) < 200 * 9, "each acquisition is resent only a few times"
    assert {key for number in session.open for key in session.requests[number]} == set(map(str, range(200)))
    await batcher.close()


async def test_pending_lock_acquisition_is_resent_until_granted_or_rejected(session: FakeSession) -> None:
    batcher, first, second, abandoned = AcquireBatcher(session), FakeWaiter("a"), FakeWaiter("b"), FakeWaiter("c")
    for waiter in (first, second, abandoned):
        batcher.add(waiter)
    await run_pending_callbacks()
    session.respond(0, 202, "a", "b", "c")
    session.respond(0, 200, "a")
    abandoned.has_ended = True
    await session.end(0)
    assert session.requests == [["a", "b", "c"], ["b"]]
    session.respond(1, 409, "b")
    await session.end(1)
    assert (first.results, second.results, session.open) == ([202, 200], [202, 409], {})


async def test_failure_of_batched_request_is_raised_by_every_acquire_call_in_the_batch(session: FakeSession) -> None:
    batcher, first, second = AcquireBatcher(session), FakeWaiter("a"), FakeWaiter("b")
    batcher.add(first)
    await run_pending_callbacks()
    await session.end(0, ConnectError("no peer is reachable"))
    batcher.add(second)
    await run_pending_callbacks()
    await batcher.close()
    assert first.results == ["no peer is reachable"]
    assert second.results == ["the client was closed while waiting for a lock"]
    assert not session.open
