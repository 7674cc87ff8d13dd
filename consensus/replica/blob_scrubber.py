"""Verify this peer's blobs in the background, so that a damaged copy is replaced while another one is intact.

A pass visits the blobs in the order of their IDs, in batches, and wraps around. Each batch stores its position.

Invariants:

- Every process continues at the stored position, so frequent restarts cannot keep a blob from being verified.
- One file is read at a time, outside the event loop, at an average of at most `BATCH_BYTES` per second.
- A pass that fits in one batch writes nothing.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from heapq import merge
from math import inf

from quorate.consensus.protocol.ports import BlobPort, Clock
from quorate.consensus.replica.ticker import Ticker
from quorate.conversion.blobs import BlobId, size_of

BATCH_BYTES = 8 * 1024 * 1024
MIN_COST_BYTES = 128 * 1024
"""A smaller blob counts as this size, which limits the number of files per second."""
AVERAGE_BYTES_PER_S = 200_000
"""The pause after a pass is proportional to its size. At this rate, 16 GiB are verified about once a day."""
MIN_PAUSE_S = 60.0
SORT_BLOBS = 10_000
"""The number of IDs that are sorted at once. Sorting holds the interpreter lock."""


class BlobScrubber:
    """Decides which blob to verify next, and when.

    Args:
        port: Runs the file operations.
        clock: The peer's clock.
        ticker: Steps this component.
        max_pause_s: The longest pause between two passes.
        list_blobs: Returns the blobs to verify.
        verify: Verifies a blob, and then calls its second argument.
    """

    def __init__(
        self,
        port: BlobPort,
        clock: Clock,
        ticker: Ticker,
        *,
        max_pause_s: float,
        list_blobs: Callable[[], Sequence[BlobId]],
        verify: Callable[[BlobId, Callable[[], object]], None],
    ) -> None:
        self._port = port
        self._clock = clock
        self._ticker = ticker
        self._max_pause_s = max_pause_s
        self._list_blobs = list_blobs
        self._verify = verify
        self._has_old_files = bool(list_blobs())
        self._has_started = False
        self._remaining: deque[BlobId] = deque()
        self._pass_bytes = 0
        self._due_at = inf

    def start(self) -> None:
        """Schedule the first pass. Further calls do nothing."""
        if self._has_started:
            return
        self._has_started = True
        if self._has_old_files:
            self._continue_after(0.0)
        else:
            self._schedule_pass()

    def step(self, now: float) -> None:
        if now < self._due_at:
            return
        self._due_at = inf
        if self._remaining:
            self._verify_next(0)
        elif blobs := self._list_blobs():
            self._port.run(partial(self._plan_pass, blobs), self._on_planned)
        else:
            self._schedule_pass()

    def wake_at(self) -> float:
        return self._due_at

    def _plan_pass(self, blobs: Sequence[BlobId]) -> deque[BlobId]:
        """Sort the blobs, beginning after the stored position. This runs outside the event loop."""
        runs = [sorted(blobs[start : start + SORT_BLOBS]) for start in range(0, len(blobs), SORT_BLOBS)]
        ordered = list(merge(*runs))
        first = bisect_right(ordered, self._port.files.load_scrub_position())
        return deque(ordered[first:] + ordered[:first])

    def _on_planned(self, blobs: deque[BlobId] | OSError) -> None:
        if isinstance(blobs, OSError):
            self._schedule_pass()
            return
        self._remaining = blobs
        self._verify_next(0)

    def _verify_next(self, batch_bytes: int) -> None:
        blob = self._remaining.popleft()
        cost_bytes = max(size_of(blob), MIN_COST_BYTES)
        self._pass_bytes += cost_bytes
        self._verify(blob, partial(self._on_verified, blob, batch_bytes + cost_bytes))

    def _on_verified(self, blob: BlobId, batch_bytes: int) -> None:
        if not self._remaining:
            self._schedule_pass()
        elif batch_bytes < BATCH_BYTES:
            self._verify_next(batch_bytes)
        else:
            save = partial(self._port.files.save_scrub_position, blob)
            self._port.run(save, lambda _result: self._continue_after(batch_bytes / BATCH_BYTES))

    def _schedule_pass(self) -> None:
        pause_s = max(MIN_PAUSE_S, self._pass_bytes / AVERAGE_BYTES_PER_S)
        self._pass_bytes = 0
        self._continue_after(min(pause_s, self._max_pause_s))

    def _continue_after(self, delay_s: float) -> None:
        self._due_at = self._clock.monotonic() + delay_s
        self._ticker.request_tick_at(self._due_at)
