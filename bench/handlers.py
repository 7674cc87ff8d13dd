"""Handlers used by the benchmarks."""

import time

import quorate

CHECK_EVERY = 10_000


@quorate.task("bench.hog", timeout=600)
def hog(seconds: float) -> int:
    """Run a CPU-bound Python loop for `seconds`."""
    until, count = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        for n in range(CHECK_EVERY):
            count += n & 1
    return count


@quorate.task("bench.timestamp")
def timestamp() -> float:
    """Return the Unix time at which the handler started."""
    return time.time()


@quorate.task("bench.echo")
def echo(number: int) -> int:
    return number


@quorate.task("bench.total")
def total(numbers: list[int]) -> int:
    return sum(numbers)
