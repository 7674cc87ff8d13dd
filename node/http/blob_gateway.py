"""Gives request handlers access to the peer's blobs without blocking the event loop.

Invariants:
- A transfer holds about one chunk in memory, and counts against the peer's limit on request bodies.
- Only one very large JSON value is decoded at a time, and never in the peer's process.
- A file that no limit counts is deleted when its request ends.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache, partial
from itertools import takewhile
from typing import Final, TypeVar

from quorate.consensus.peer import Peer
from quorate.consensus.replica.proposer import Reply
from quorate.conversion.blobs import BlobId, is_intact, namespace_of, size_of
from quorate.node.admission.documents import DecoderProcess, Job, JobResult, ShrinkJob, run_job
from quorate.node.admission.errors import ProblemError, bad_request, problem_from_outcome, too_large
from quorate.node.disk.blobs import BlobDirectory
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.request import HttpRequest

T = TypeVar("T")

CHUNK_BYTES: Final = 512 * 1024
REPLICATION_BYTES_PER_S: Final = 250_000
"""The slowest link between peers that a transfer is given time for."""
THREAD_JOB_BYTES: Final = 256 * 1024
"""Up to this much JSON is decoded in a thread, which takes less time than starting the decoder process."""
DECODER_IDLE_S: Final = 5.0
QUORUM_CHECK_S: Final = 5.0
"""How often a request that waits for a transfer checks that the peer still has a quorum."""


class BlobGateway:
    """Awaitable access to blobs. Its methods raise `ProblemError`."""

    def __init__(self, peer: Peer, gateway: PeerGateway, loop: asyncio.AbstractEventLoop) -> None:
        self._peer = peer
        self._gateway = gateway
        self._loop = loop
        self._decoder = DecoderProcess()
        self._decoder_thread = ThreadPoolExecutor(1, "quorate-documents")
        self._idle_timer: asyncio.TimerHandle | None = None
        self._users: Counter[BlobId] = Counter()
        """The number of requests in progress that have written each blob."""

    def close(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._decoder_thread.submit(self._decoder.stop)
        self._decoder_thread.shutdown(wait=False)

    def check_capacity(self, namespace: str, size_bytes: int) -> None:
        if (rejection := self._peer.blobs.check_capacity(namespace, size_bytes)) is None:
            return
        if size_bytes > (limit := int(rejection.arguments.get("limit", size_bytes))):  # A retry cannot succeed.
            quota = "`limits.blob_bytes`" if rejection.reason == "blobs_full" else f"namespace {namespace!r}"
            detail = f"a value of {size_bytes:,} bytes is larger than the whole quota of {limit:,} bytes ({quota})"
            raise ProblemError(413, "quota_burst", f"{detail}; split it, or raise the quota", field=rejection.field)
        raise problem_from_outcome(rejection)

    async def receive(self, request: HttpRequest, namespace: str, limit_bytes: int) -> BlobId:
        """Write the body of a request to a local file."""
        check_size(request.raw.content_length or 0, limit_bytes)
        # A stalled upload holds neither a file nor more memory than it has sent.
        open_file = cache(partial(self._peer.ports.blobs.files.create, namespace))

        def write(chunks: list[bytes]) -> None:
            open_file().write(b"".join(chunks))

        chunks = list[bytes]()
        size_bytes = 0
        written_bytes = 0
        step: asyncio.Future[object] = self._start(tuple)
        try:
            async for chunk in request.stream_body():
                chunks.append(chunk)
                size_bytes += len(chunk)
                check_size(size_bytes, limit_bytes)
                request.reserve_transfer(size_bytes)
                if size_bytes - written_bytes >= CHUNK_BYTES:
                    await _finish(step)  # The previous chunk was written while this one arrived.
                    step = self._start(partial(write, chunks))
                    chunks = []
                    written_bytes = size_bytes
            if not size_bytes:
                raise bad_request("the body is empty; send the content of the value")
            await _finish(step)
            await _finish(step := self._start(partial(write, chunks)))
            return BlobId(await _finish(step := self._start(open_file().finish)))
        except BaseException:
            step.add_done_callback(lambda _: self._start(lambda: open_file().abort()))
            raise

    async def check_inbox(self, upload: BlobId) -> None:
        """Delete and reject an upload that stays unregistered, if it does not fit together with the others."""
        machine = self._peer.machine
        namespace = namespace_of(upload)
        waiting = set(await self.run(self._peer.ports.blobs.files.list_inbox)) - machine.blobs.records.keys()
        own_bytes = sum(size_of(blob) for blob in waiting if namespace_of(blob) == namespace)
        for scope, size_bytes in ((namespace, own_bytes), ("", sum(map(size_of, waiting)))):
            if upload in waiting and (rejection := machine.check_blob_capacity(scope, size_bytes)):
                self.discard(upload)
                raise problem_from_outcome(rejection)

    async def write(self, request: HttpRequest, namespace: str, content: bytes) -> BlobId:
        """Write a file that exists until the request ends, unless a command refers to it by then."""

        def on_written(step: asyncio.Future[BlobId | OSError]) -> None:
            if isinstance(blob := step.result(), str):
                self._discard_after(request, [blob])

        step = self._start(partial(self._peer.ports.blobs.files.write, namespace, content))
        step.add_done_callback(on_written)
        return await _finish(step)

    def _discard_after(self, request: HttpRequest, blobs: list[BlobId]) -> None:
        def release() -> None:
            self._users -= Counter(blobs)
            for blob in blobs:
                if blob not in self._users:
                    self.discard(blob)

        self._users.update(blobs)
        request.permit.call_on_release(release)

    async def store(self, blob: BlobId, timeout_s: float) -> None:
        """Wait until a majority of the voters has flushed a local file."""
        await self._await_transfer(partial(self._peer.blobs.store, [blob]), blob, timeout_s)

    async def fetch(self, blob: BlobId, timeout_s: float) -> None:
        """Make sure that this peer has an intact copy of a blob."""
        if not await self.is_local(blob):
            await self._await_transfer(partial(self._peer.blobs.fetch, blob, verify=True), blob, timeout_s)

    async def _await_transfer(self, start: Callable[[float, Reply], None], blob: BlobId, timeout_s: float) -> None:
        """Wait for a copy between peers. It may take longer than the timeout, but only while there is a quorum."""
        deadline = self._peer.now() + timeout_s + transfer_s(size_of(blob))
        while True:
            try:
                await self._gateway.await_done(start, min(QUORUM_CHECK_S, deadline - self._peer.now()))
                return
            except ProblemError as problem:
                is_isolated = self._peer.isolated_s > max(timeout_s, QUORUM_CHECK_S)
                if problem.kind != "no_quorum" or is_isolated or self._peer.now() >= deadline:
                    raise

    async def is_local(self, blob: BlobId) -> bool:
        """Return whether this peer has an intact copy, which may be an upload that is not registered yet."""
        read = self._peer.ports.blobs.files.read
        chunks = (read(blob, offset, CHUNK_BYTES) for offset in range(0, size_of(blob), CHUNK_BYTES))
        return await self._start(partial(is_intact, blob, takewhile(bool, chunks))) is True

    async def read(self, blob: BlobId, chunk_bytes: int = CHUNK_BYTES) -> AsyncIterator[bytes]:
        """Yield the content of a local file in chunks of equal size, except for the last."""
        for offset in range(0, size_of(blob), chunk_bytes):
            yield await self.run(partial(self._peer.ports.blobs.files.read, blob, offset, chunk_bytes))

    def discard(self, blob: BlobId) -> None:
        """Delete a file that was received but not stored."""
        self._start(partial(self._peer.ports.blobs.files.discard, blob))

    async def execute(self, request: HttpRequest, job: Job, size_bytes: int) -> bytes:
        """Run a job that decodes `size_bytes` of JSON, and return its output. Its files are like those of `write`."""

        def on_done(done: asyncio.Future[JobResult]) -> None:
            if not done.cancelled() and done.exception() is None:
                self._discard_after(request, done.result().written)

        running = self._loop.create_task(self._run_job(job, size_bytes))
        running.add_done_callback(on_done)
        # A job that writes files must be followed to its end, even if the client disconnects.
        return (await (asyncio.shield(running) if isinstance(job, ShrinkJob) else running)).unwrap()

    async def _run_job(self, job: Job, size_bytes: int) -> JobResult:
        files = self._peer.ports.blobs.files
        if size_bytes <= THREAD_JOB_BYTES or not isinstance(files, BlobDirectory):  # A simulated peer has no files.
            return await self.run(partial(run_job, job, files))
        try:
            return await self._loop.run_in_executor(self._decoder_thread, self._decoder.run, job, files)
        except OSError as error:
            raise ProblemError(503, "overloaded", f"cannot check a large value: {error}", retry_after_s=1) from None
        finally:
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            self._idle_timer = self._loop.call_later(DECODER_IDLE_S, self._stop_decoder)

    def _stop_decoder(self) -> None:
        with suppress(RuntimeError):  # The server has stopped.
            self._decoder_thread.submit(self._decoder.stop)

    async def run(self, job: Callable[[], T]) -> T:
        return await _finish(self._start(job))

    def _start(self, job: Callable[[], T]) -> asyncio.Future[T | OSError]:
        future: asyncio.Future[T | OSError] = self._loop.create_future()
        self._peer.ports.blobs.run(job, lambda result: None if future.done() else future.set_result(result))
        return future


async def _finish(step: asyncio.Future[T | OSError]) -> T:
    """Wait for a file operation, which continues if the request is cancelled."""
    if isinstance(result := await asyncio.shield(step), OSError):
        detail = f"this peer cannot access a large value on its disk: {result.strerror or result}"
        raise ProblemError(503, "disk_full", detail, retry_after_s=5)
    return result


def transfer_s(size_bytes: int) -> float:
    """Return the time to allow for copying a blob between peers."""
    return size_bytes / REPLICATION_BYTES_PER_S


def check_size(size_bytes: int, limit_bytes: int) -> None:
    if size_bytes > limit_bytes:
        detail = f"the value is too large: got {size_bytes:,} bytes, expected at most {limit_bytes:,}"
        raise too_large("args", f"{detail}; split it, or raise `limits.args_bytes` in the cluster file")
