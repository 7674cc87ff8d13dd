"""The system clock and random number generator.

Invariant: a peer gets time and randomness only from here. The layers below `node` never read them from the OS.
"""

import math
import os
import random
import time
from collections.abc import Callable

from quorate.platforms import boottime_s

ENTROPY_BLOCK_BYTES = 4096
TICK_LATENESS_S = 0.25
"""A tick of a `RunningClock` that is later than this shows that the process was paused."""


class BootClock:
    """A `ports.Clock` that advances during suspend, so that a resumed host knows that its sessions have expired."""

    monotonic = staticmethod(boottime_s)

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. It may jump in either direction."""
        return time.time_ns() // 1_000_000


class ThreadClock:
    """A `ports.Clock` based on CLOCK_MONOTONIC, the clock that thread timeouts use."""

    def monotonic(self) -> float:
        """Return monotonic seconds, excluding time spent suspended."""
        return time.monotonic()

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds. It may jump in either direction."""
        return time.time_ns() // 1_000_000


class RunningClock:
    """Measures the time in which this process could run, so that a pause of its host uses up no grace period.

    The clock stands still while a tick is overdue. It must never measure a lease. One thread calls `tick`, and any
    thread may read the time.
    """

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._state = 0.0, math.inf
        """The total length of all pauses, and the monotonic time after which the next tick is overdue."""

    def now(self) -> float:
        paused_s, overdue_at = self._state
        return min(self._monotonic(), overdue_at) - paused_s

    @property
    def paused_s(self) -> float:
        """The total length of all pauses, including one that no tick has ended yet."""
        paused_s, overdue_at = self._state
        return paused_s + max(0.0, self._monotonic() - overdue_at)

    def tick(self, next_in_s: float) -> None:
        """Record that the process is running, and when the next tick is due."""
        paused_s, overdue_at = self._state
        now = self._monotonic()
        if now > overdue_at:
            paused_s += now - overdue_at
        self._state = paused_s, now + next_in_s + TICK_LATENESS_S


BOOT_CLOCK = BootClock()
THREAD_CLOCK = ThreadClock()


class SecureEntropy(random.SystemRandom):
    """A `ports.Entropy` that reads from the operating system's cryptographic generator.

    IDs come from `getrandbits`, so its output must reveal nothing about later output. It reads in blocks, because a
    large batch would otherwise need one system call per task. Use it from one thread only.
    """

    def __init__(self) -> None:
        super().__init__()
        self._block = b""
        self._offset = 0

    def getrandbits(self, k: int, /) -> int:
        size = (k + 7) // 8
        if self._offset + size > len(self._block):
            self._block = os.urandom(max(size, ENTROPY_BLOCK_BYTES))
            self._offset = 0
        start = self._offset
        self._offset += size
        return int.from_bytes(self._block[start : self._offset]) >> (size * 8 - k)
