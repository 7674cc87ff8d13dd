"""Copy blobs between peers, one chunk at a time.

Invariants:

- The receiver requests each chunk after it has written the previous one, so neither peer buffers a whole blob.
- The chunks shrink when they queue up in the network, so they do not delay heartbeats.
- A copy is complete only when its checksum matches. Otherwise its sources are told to verify their own copies.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

import msgspec

from quorate.consensus.protocol.messages import BlobChunk, BlobRequest, Message
from quorate.consensus.protocol.ports import BlobPort, PeerId
from quorate.consensus.replica.proposer import ignore
from quorate.conversion.blobs import BlobId, size_of

MAX_TRANSFERS = 4
MAX_SERVED = 32
"""The number of requests from other peers that can wait for this peer's disk."""
MIN_WINDOW_BYTES = 16 * 1024
MAX_WINDOW_BYTES = 1024 * 1024
CHUNK_TIMEOUT_S = 3.0


class FileJobs:
    """Runs the file operations on each blob in order."""

    def __init__(self, port: BlobPort) -> None:
        self.files = port.files
        self._port = port
        self._queues: dict[BlobId, deque[tuple[Callable[[], object], Callable[[Any], object]]]] = {}

    def run(self, blob: BlobId, job: Callable[[], object], done: Callable[[Any], object] = ignore) -> None:
        queue = self._queues.setdefault(blob, deque())
        queue.append((job, done))
        if len(queue) == 1:
            self._port.run(job, partial(self._on_done, blob))

    def _on_done(self, blob: BlobId, result: object) -> None:
        queue = self._queues[blob]
        queue[0][1](result)
        queue.popleft()
        if queue:
            self._port.run(queue[0][0], partial(self._on_done, blob))
        else:
            del self._queues[blob]


class _Transfer(msgspec.Struct):
    sources: list[PeerId]
    """The peers that have not failed yet. The first one is in use."""
    offset: int = 0
    requested_at: float = inf
    """When the outstanding chunk was requested, or infinity while a chunk is being written."""


class _Window(msgspec.Struct):
    """How many bytes all transfers together may request from one peer."""

    size_bytes: int = MIN_WINDOW_BYTES
    fastest_s: float = inf

    def adjust(self, round_trip_s: float, heartbeat_s: float) -> None:
        self.fastest_s = min(self.fastest_s, round_trip_s)
        if round_trip_s - self.fastest_s < heartbeat_s / 2:
            self.size_bytes = min(2 * self.size_bytes, MAX_WINDOW_BYTES)
        elif round_trip_s - self.fastest_s > heartbeat_s:
            self.size_bytes = max(self.size_bytes // 2, MIN_WINDOW_BYTES)


class BlobTransfers:
    """Downloads blobs from other peers and serves their requests.

    Args:
        send: Sends a message to a peer, and returns False if it was dropped.
        now: Returns the monotonic time in seconds.
        heartbeat_s: The interval of Raft's heartbeats, which the chunks must not delay.
        jobs: Runs the file operations.
        on_ended: Called with a blob and whether it was copied and flushed.
        verify: Called with a blob whose local copy may be damaged.
    """

    def __init__(
        self,
        send: Callable[[PeerId, Message], bool],
        now: Callable[[], float],
        heartbeat_s: float,
        jobs: FileJobs,
        on_ended: Callable[[BlobId, bool], None],
        verify: Callable[[BlobId], None],
    ) -> None:
        self.active: dict[BlobId, _Transfer] = {}
        self._send = send
        self._now = now
        self._heartbeat_s = heartbeat_s
        self._jobs = jobs
        self._files = jobs.files
        self._on_ended = on_ended
        self._verify = verify
        self._windows: dict[PeerId, _Window] = {}
        self._served = 0

    def start(self, blob: BlobId, sources: list[PeerId]) -> None:
        self.active[blob] = _Transfer(sources)
        self._request(blob)

    def _request(self, blob: BlobId) -> None:
        transfer = self.active[blob]
        while transfer.sources:
            window = self._windows.setdefault(transfer.sources[0], _Window())
            request = BlobRequest(blob, transfer.offset, window.size_bytes // len(self.active))
            if self._send(transfer.sources[0], request):
                transfer.requested_at = self._now()
                return
            del transfer.sources[0]
        self._end(blob, False)

    def _try_next_source(self, blob: BlobId) -> None:
        transfer = self.active[blob]
        transfer.sources = transfer.sources[1:]
        transfer.offset = 0
        self._request(blob)

    def _end(self, blob: BlobId, is_copied: bool) -> None:
        del self.active[blob]
        self._on_ended(blob, is_copied)

    def on_chunk(self, sender: PeerId, chunk: BlobChunk) -> None:
        blob = chunk.blob
        transfer = self.active.get(chunk.blob)
        if (
            not transfer
            or transfer.requested_at == inf
            or (sender, chunk.offset) != (transfer.sources[0], transfer.offset)
        ):
            return
        if not chunk.data:
            self._try_next_source(blob)
            return
        self._windows[sender].adjust(self._now() - transfer.requested_at, self._heartbeat_s)
        transfer.offset = chunk.offset + len(chunk.data)
        transfer.requested_at = inf

        def on_written(is_valid: bool | OSError) -> None:
            if is_valid is False:
                self._send(sender, BlobRequest(blob, 0, 0))
                self._try_next_source(blob)
            elif is_valid is True and transfer.offset < size_of(blob):
                self._request(blob)
            else:
                self._end(blob, is_valid is True)

        self._jobs.run(blob, partial(self._files.receive, blob, chunk.offset, chunk.data), on_written)

    def on_request(self, sender: PeerId, request: BlobRequest) -> None:
        def on_read(data: bytes | OSError) -> None:
            self._served -= 1
            if isinstance(data, OSError) or not data:
                self._verify(request.blob)
            self._send(sender, BlobChunk(request.blob, request.offset, b"" if isinstance(data, OSError) else data))

        if not request.size_bytes:
            self._verify(request.blob)
        elif self._served < MAX_SERVED:
            self._served += 1
            self._jobs.run(
                request.blob, partial(self._files.read, request.blob, request.offset, request.size_bytes), on_read
            )
        else:
            self._send(sender, BlobChunk(request.blob, request.offset, b""))

    def step(self, now: float, connected: list[PeerId]) -> None:
        for blob, transfer in list(self.active.items()):
            is_cut_off = transfer.requested_at < inf and transfer.sources[0] not in connected
            if is_cut_off or now >= transfer.requested_at + CHUNK_TIMEOUT_S:
                self._windows[transfer.sources[0]] = _Window()
                self._try_next_source(blob)
        if not self.active:
            self._windows = {peer: window for peer, window in self._windows.items() if peer in connected}

    def wake_at(self) -> float:
        """Return the earliest time at which a chunk can time out, even one that has not been requested yet."""
        times = [min(transfer.requested_at, self._now()) for transfer in self.active.values()]
        return min(times, default=inf) + CHUNK_TIMEOUT_S
