"""CPU time of a test in the inline mode, relative to the same test with a simulated cluster of three peers."""

import statistics
import time
from collections.abc import Callable, Iterator

import quorate
from bench.cases import BenchOptions
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.testing import Cluster, override_mode

MAX_RATIO = 0.5


@quorate.task("bench.increment")
def increment(value: int) -> int:
    return value + 1


def run_inline(tasks: int) -> None:
    with override_mode("inline"):
        for value in range(tasks):
            increment.submit(value)


def run_on_cluster() -> None:
    with Cluster() as cluster:
        cluster.register(increment)
        increment.submit(0).result()
        cluster.check()


TESTS: dict[str, Callable[[], None]] = {
    "one task": lambda: run_inline(1),
    "ten tasks": lambda: run_inline(10),
    "no task": lambda: run_inline(0),
    "one task in the `cluster` fixture": run_on_cluster,
}


def measure_cpu_s(test: Callable[[], None]) -> float:
    started = time.process_time()
    test()
    return time.process_time() - started


def testing_modes(options: BenchOptions) -> Iterator[Measurement]:
    """Compare the median CPU times, alternating between the tests. The first round pays for lazy imports."""
    with monitor_host(options.directory) as monitor:
        rounds = [list(map(measure_cpu_s, TESTS.values())) for _ in range(1 + options.choose(50, 10))]
    medians_s = [statistics.median(times) for times in zip(*rounds[1:], strict=True)]
    yield Measurement(
        "testing-modes", "inline mode / fixture", medians_s[0] / medians_s[-1], "x", monitor.host, MAX_RATIO
    )
    for name, median_s in zip(TESTS, medians_s, strict=True):
        yield Measurement("testing-modes", f"  CPU time with {name}", median_s * 1000, "ms", monitor.host)
