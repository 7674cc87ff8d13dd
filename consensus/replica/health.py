"""Measure the disk latency and event-loop lag that decide whether a peer is fit to lead.

Invariant: a report contains the lowest latency measured since the previous report, so only sustained slowness counts.
"""

from collections import deque
from collections.abc import Sequence

import msgspec

from quorate.consensus.protocol.ports import Clock, Disk, DiskOp

RECENT_FLUSHES = 4
"""The number of flushes by which an idle disk is judged."""


class LeaderHealth(msgspec.Struct, frozen=True):
    """A peer's disk latency and event-loop lag in milliseconds, which show whether it is fast enough to lead."""

    flush_ms: int = 0
    loop_lag_ms: int = 0


class TimedDisk:
    """A `Disk` wrapper that times flushes. It relies on `FlushGate` submitting one batch at a time."""

    def __init__(self, disk: Disk, clock: Clock) -> None:
        self._disk = disk
        self._clock = clock
        self._since: float | None = None
        self._fastest_s: float | None = None
        self._recent_s = deque([0.0], maxlen=RECENT_FLUSHES)

    def names(self) -> list[str]:
        return self._disk.names()

    def read(self, name: str) -> bytes:
        return self._disk.read(name)

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return self._disk.read_at(name, offset, size)

    def free_bytes(self) -> int:
        return self._disk.free_bytes()

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        self._since = self._clock.monotonic()
        self._disk.submit(ticket, ops)

    def flushed(self) -> None:
        if self._since is not None:
            took_s = self._clock.monotonic() - self._since
            self._since = None
            self._recent_s.append(took_s)
            if self._fastest_s is None or took_s < self._fastest_s:
                self._fastest_s = took_s

    def take_flush_ms(self, now: float) -> int:
        """Return the duration of the fastest disk flush since the previous call, in milliseconds.

        If no flush has completed, return how long the current one has been running. If the disk is idle, return
        the fastest of its last few flushes, so that a slow disk is also noticed when writes are rare.
        """
        fastest_s, self._fastest_s = self._fastest_s, None
        if fastest_s is None:
            fastest_s = min(self._recent_s) if self._since is None else now - self._since
        return int(fastest_s * 1000)
