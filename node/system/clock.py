"""The system clock and random number generator.

Invariant: a peer gets time and randomness only from here. The layers below `node` never read them from the OS.
"""

import os
import random
import time

from quorate.platforms import boottime_s

ENTROPY_BLOCK_BYTES = 4096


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
            self._block, self._offset = os.urandom(max(size, ENTROPY_BLOCK_BYTES)), 0
        start, self._offset = self._offset, self._offset + size
        return int.from_bytes(self._block[start : self._offset]) >> (size * 8 - k)
