"""The system clock and random number generator."""

import time

from quorate.node.system.clock import TICK_LATENESS_S, BootClock, RunningClock, SecureEntropy


def test_monotonic_clock_uses_clock_boottime() -> None:
    clock = BootClock()
    first, second = clock.monotonic(), clock.monotonic()
    assert 0 < first <= second
    assert abs(second - time.clock_gettime(time.CLOCK_BOOTTIME)) < 1


def test_wall_clock_returns_unix_milliseconds() -> None:
    assert abs(BootClock().wall_ms() - time.time() * 1000) < 1000


def test_each_random_number_generator_gets_a_different_seed() -> None:
    assert SecureEntropy().getrandbits(128) != SecureEntropy().getrandbits(128)


def test_entropy_stays_in_range_and_does_not_repeat_across_blocks() -> None:
    entropy = SecureEntropy()
    assert {entropy.getrandbits(3) for _ in range(1_000)} == set(range(8))
    assert len({entropy.getrandbits(80) for _ in range(2_000)}) == 2_000


def test_running_clock_omits_a_pause_even_before_the_next_tick() -> None:
    now = 100.0
    clock = RunningClock(lambda: now)
    clock.tick(1.0)
    now += 60
    assert clock.now() == 101 + TICK_LATENESS_S
    assert clock.paused_s == 59 - TICK_LATENESS_S
    clock.tick(1.0)
    now += 1
    assert clock.now() == 102 + TICK_LATENESS_S
