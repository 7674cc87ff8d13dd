"""The system clock, the random number generator, and time zones from the system database or the tzdata package.

Invariants:
- A peer gets time and randomness only from here. The layers below `node` never read them from the OS.
- Only the peer that validates a schedule and the leader that computes its occurrences read time zones. The results are
  stored in the log, so peers with different tzdata versions cannot diverge.
"""

import os
import random
import re
import time
from datetime import tzinfo
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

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


_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_+-]*(?:/[A-Za-z0-9_+-]+){0,2}", re.ASCII)


@lru_cache(maxsize=1_000)
def load_zone(name: str) -> tzinfo | None:
    """Load a zone by IANA name, such as `Europe/Berlin`. Return None if it is unknown."""
    if not _NAME.fullmatch(name):
        return None
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return None
