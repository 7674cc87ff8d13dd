"""The system clock and random number generator."""

import time

from quorate.node.system.clock import BootClock, seeded_entropy


def test_monotonic_clock_uses_clock_boottime() -> None:
    clock = BootClock()
    first, second = clock.monotonic(), clock.monotonic()
    assert 0 < first <= second
    assert abs(second - time.clock_gettime(time.CLOCK_BOOTTIME)) < 1


def test_wall_clock_returns_unix_milliseconds() -> None:
    assert abs(BootClock().wall_ms() - time.time() * 1000) < 1000


def test_each_random_number_generator_gets_a_different_seed() -> None:
    assert seeded_entropy().getrandbits(128) != seeded_entropy().getrandbits(128)
