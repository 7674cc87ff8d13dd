"""Async handlers whose large values arrive slowly. The tests take the place of the peer."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

import quorate
from quorate.consensus.protocol.commands import Done, Refused
from quorate.consensus.protocol.handler_rpc import RpcResponse
from quorate.conversion import blobs
from quorate.node.disk.blobs import BlobDirectory
from quorate.node.workers.process.event_loop import MIN_EXECUTOR_THREADS
from quorate.scheduling.model.effects import SavedCheckpoint, checksum_of
from quorate.scheduling.model.task import Attempt, Returned
from tests.node.workers.harness import PoolHarness, error_type, make_attempt, pool_harness, value_of

VALUE = "x" * 100_000
TIMED_OUT = Refused("no_quorum", "the value was not copied before the timeout")


@quorate.task(name="slow.measure")
async def measure(text: str = "") -> int:
    context = quorate.current()
    return len(text or context.restored or "".join(context.results.values()))


@quorate.task(name="slow.neighbour")
async def neighbour() -> int:
    return await asyncio.to_thread(len, "abc")


@quorate.task(name="slow.save")
async def save() -> int:
    return quorate.current().checkpoint(VALUE)


class SlowPeer:
    def __init__(self, harness: PoolHarness, files: BlobDirectory) -> None:
        self.harness = harness
        self._files = files
        self._contents: list[bytes] = []
        self._replies: asyncio.Queue[Callable[[RpcResponse], None]] = asyncio.Queue()
        harness.pool.request_listener = lambda _request, reply: self._replies.put_nowait(reply)

    def start(self, source: str, number: int = 100) -> Attempt:
        """Start an attempt that has a missing blob in the field `source`."""
        stored = msgspec.json.encode(blobs.pack(VALUE, self._withhold))
        fields: dict[str, Any] = {
            "args": msgspec.json.encode(blobs.pack({"text": VALUE}, self._withhold, is_arguments=True)),
            "results": {"dependency": stored},
            "checkpoints": (SavedCheckpoint(1, 1, 1, 0, stored, checksum_of(stored)),),
        }
        attempt = msgspec.structs.replace(make_attempt("slow.measure", number=number), **{source: fields[source]})
        self.harness.pool.start(attempt)
        return attempt

    def _withhold(self, content: bytes) -> str:
        self._contents.append(content)
        return blobs.identify("shop", content)

    def complete_transfers(self) -> None:
        for content in self._contents:
            self._files.write("shop", content)

    async def await_request(self) -> Callable[[RpcResponse], None]:
        return await asyncio.wait_for(self._replies.get(), 30)


@pytest.fixture
async def peer(tmp_path: Path) -> AsyncIterator[SlowPeer]:
    files = BlobDirectory(tmp_path, 0)
    files.prepare()
    async with pool_harness(modules=(__name__,), blob_directory=str(tmp_path)) as harness:
        yield SlowPeer(harness, files)


@pytest.mark.parametrize("source", ["args", "results", "checkpoints"])
async def test_event_loop_runs_while_a_value_outlasts_several_requests(peer: SlowPeer, source: str) -> None:
    attempt = peer.start(source)
    for _ in range(3):
        reply = await peer.await_request()
        assert value_of(await peer.harness.run("slow.neighbour")) == 3
        reply(TIMED_OUT)
    reply = await peer.await_request()
    peer.complete_transfers()
    reply(Done())
    assert value_of(await peer.harness.outcome(attempt)) == len(VALUE)


async def test_attempts_that_wait_for_values_hold_no_threads_and_can_be_cancelled(peer: SlowPeer) -> None:
    attempts = [peer.start("args", 100 + number) for number in range(MIN_EXECUTOR_THREADS + 1)]
    replies = [await peer.await_request() for _ in attempts]
    for attempt, reply in zip(attempts, replies, strict=True):
        peer.harness.pool.cancel(attempt.task, attempt.fence)
        assert await peer.harness.outcome(attempt) == Returned("cancelled")
        reply(TIMED_OUT)
    assert value_of(await peer.harness.run("slow.neighbour")) == 3


async def test_lost_value_is_not_requested_again_from_the_event_loop(peer: SlowPeer) -> None:
    attempt = peer.start("args")
    (await peer.await_request())(Refused("blob_lost", "no peer has a copy"))
    assert error_type(await peer.harness.outcome(attempt)) == "ValueLostError"


@pytest.mark.slow
async def test_slow_upload_of_a_checkpoint_neither_fails_nor_stops_the_heartbeat(peer: SlowPeer) -> None:
    attempt = peer.harness.start("slow.save")
    reply = await peer.await_request()
    state = peer.harness.workers[0].state
    heartbeats = state.heartbeats
    await peer.harness.wait_until(lambda: state.heartbeats > heartbeats + 1, "the heartbeat continues")
    reply(TIMED_OUT)
    (await peer.await_request())(Done(["1"]))
    assert value_of(await peer.harness.outcome(attempt)) == 1
