"""The system clock and random number generator."""

import time

from quorate.node.system.clock import BootClock, seeded_entropy


def test_monotonic_uses_boot_time() -> None:
    clock = BootClock()
    first, second = clock.monotonic(), clock.monotonic()
    assert 0 < first <= second
    assert abs(second - time.clock_gettime(time.CLOCK_BOOTTIME)) < 1


def test_wall_clock_returns_unix_milliseconds() -> None:
    assert abs(BootClock().wall_ms() - time.time() * 1000) < 1000


def test_generators_are_seeded_independently() -> None:
    assert seeded_entropy().getrandbits(128) != seeded_entropy().getrandbits(128)
