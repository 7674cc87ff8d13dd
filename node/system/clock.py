"""The system clock and random number generator.

Invariant: a peer gets time and randomness only from here. The layers below `node` never read them from the OS.
"""

import random
import time

# Linux only. This clock advances during suspend, so a resumed host knows that its sessions have expired.
_BOOT_CLOCK = time.CLOCK_BOOTTIME


class BootClock:
    """A `ports.Clock` based on CLOCK_BOOTTIME."""

    def monotonic(self) -> float:
        """Return the seconds since boot, including time spent suspended."""
        return time.clock_gettime(_BOOT_CLOCK)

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


def seeded_entropy() -> random.Random:
    """Return a new random generator seeded by the OS.

    It is used for election timeouts, jitter and IDs. It is not suitable for secrets.
    """
    return random.Random(random.SystemRandom().getrandbits(256))
