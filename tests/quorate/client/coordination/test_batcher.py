"""How those who wait on one session share requests."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.client.coordination.batcher import AcquireBatcher, AcquireResult
from quorate.client.protocol.messages import ClientRequest
from quorate.errors import ConnectError

OnLines = Callable[[list[bytes]], None]


class FakeSession:
    """Of a cluster that answers when the test says so."""

    id = "s"
    ttl_s = 10.0

    def __init__(self) -> None:
        self.transport: Any = self
        self.requests: list[list[str]] = []
        """The keys of each request."""
        self.open: dict[int, tuple[OnLines, asyncio.Future[None]]] = {}
        """By number: those under way."""

    async def long_poll(self, call: ClientRequest, take: OnLines) -> None:
        number, ends = len(self.requests), asyncio.get_running_loop().create_future()
        self.requests.append([one["key"] for one in msgspec.json.decode(call.body)["requests"]])
        self.open[number] = take, ends
        try:
            await ends
        finally:
            del self.open[number]

    def respond(self, number: int, status: int, *keys: str) -> None:
        self.open[number][0]([msgspec.json.encode({"key": key, "status": status}) for key in keys])

    async def end(self, number: int, error: Exception | None = None) -> None:
        ends = self.open[number][1]
        if error is None:
            ends.set_result(None)
        else:
            ends.set_exception(error)
        await run_pending_callbacks()


class FakeWaiter:
    poll_interval_s = float("inf")

    def __init__(self, key: str) -> None:
        self.key = key
        self.has_ended = False
        self.results: list[int | str] = []

    def build_request(self) -> dict[str, Any]:
        return {"key": self.key}

    def on_result(self, told: AcquireResult) -> None:
        self.results.append(told.status)

    def fail(self, error: Exception) -> None:
        self.results.append(str(error))


async def run_pending_callbacks() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


@pytest.fixture
def session() -> FakeSession:
    return FakeSession()


async def test_whoever_comes_while_a_request_is_placed_comes_with_the_next(session: FakeSession) -> None:
    turns, waiters = AcquireBatcher(session), [FakeWaiter(key) for key in "abcd"]
    turns.add(waiters[0])
    await run_pending_callbacks()
    for waiter in waiters[1:]:
        turns.add(waiter)
        await run_pending_callbacks()
    assert session.requests == [["a"]]
    session.respond(0, 202, "a")
    await run_pending_callbacks()
    assert session.requests[1][:3] == ["b", "c", "d"]
    await turns.close()


async def test_there_are_few_requests_however_many_come_one_by_one(session: FakeSession) -> None:
    """A request takes along those that are no larger, so each of those that are left is larger than all after it."""
    turns = AcquireBatcher(session)
    for number in range(200):
        turns.add(FakeWaiter(str(number)))
        await run_pending_callbacks()
        session.respond(number, 202, str(number))
    assert len(session.open) <= 8
    assert sum(map(len, session.requests)) < 200 * 9, "each was asked for again a few times only"
    assert {key for number in session.open for key in session.requests[number]} == set(map(str, range(200)))
    await turns.close()


async def test_who_waits_is_asked_for_again_until_his_turn_was_told(session: FakeSession) -> None:
    turns, first, second, gone = AcquireBatcher(session), FakeWaiter("a"), FakeWaiter("b"), FakeWaiter("c")
    for waiter in (first, second, gone):
        turns.add(waiter)
    await run_pending_callbacks()
    session.respond(0, 202, "a", "b", "c")
    session.respond(0, 200, "a")
    gone.has_ended = True
    await session.end(0)
    assert session.requests == [["a", "b", "c"], ["b"]]
    session.respond(1, 409, "b")
    await session.end(1)
    assert (first.results, second.results, session.open) == ([202, 200], [202, 409], {})


async def test_what_goes_wrong_with_a_request_all_hear_who_wait_on_it(session: FakeSession) -> None:
    turns, first, second = AcquireBatcher(session), FakeWaiter("a"), FakeWaiter("b")
    turns.add(first)
    await run_pending_callbacks()
    await session.end(0, ConnectError("nobody is there"))
    turns.add(second)
    await run_pending_callbacks()
    await turns.close()
    assert first.results == ["nobody is there"]
    assert second.results == ["the client was closed while this was waited for"]
    assert not session.open
