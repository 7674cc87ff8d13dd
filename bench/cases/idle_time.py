"""CPU time of a test in the pytest fixture that waits for 30 days, relative to the same test with one second.

Each test includes starting the cluster, the final check of its guarantees, and closing it.
"""

import statistics
import time
from collections.abc import Callable, Iterator

from bench.cases import BenchOptions
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.testing import Cluster

SHORT_S, LONG_S = 1.0, 30 * 86_400.0
MAX_RATIO = 3.0

Test = Callable[[Cluster, float], None]


def wait_for_result(cluster: Cluster, seconds: float) -> None:
    cluster.options(delay=seconds).submit("builtin.noop").result()


def advance_time(cluster: Cluster, seconds: float) -> None:
    handle = cluster.options(delay=seconds).submit("builtin.noop")
    cluster.run(seconds)
    cluster.run_until(handle.done)


def hold_lock(cluster: Cluster, seconds: float) -> None:
    with cluster.lock("door"):
        wait_for_result(cluster, seconds)


def partition_peer(cluster: Cluster, seconds: float) -> None:
    leader = cluster.leader
    with cluster.partition(next(peer for peer in cluster.peers if peer != leader)):
        cluster.via(leader).options(delay=seconds).submit("builtin.noop").result()


TESTS: dict[str, Test] = {
    "result()": wait_for_result,
    "run()": advance_time,
    "result() with a lock held": hold_lock,
    "result() during a partition": partition_peer,
}


def measure_cpu_s(test: Test, seconds: float, seed: int) -> float:
    started = time.process_time()
    with Cluster(seed) as cluster:
        test(cluster, seconds)
        cluster.check()
    return time.process_time() - started


def idle_time(options: BenchOptions) -> Iterator[Measurement]:
    """Compare the median CPU times over several seeds, alternating between the short and the long delay."""
    seeds = range(options.choose(15, 5))
    measure_cpu_s(wait_for_result, SHORT_S, 0)  # The first cluster pays for lazy imports.
    for name, test in TESTS.items():
        with monitor_host(options.directory) as monitor:
            pairs = [(measure_cpu_s(test, SHORT_S, seed), measure_cpu_s(test, LONG_S, seed)) for seed in seeds]
        short_s, long_s = (statistics.median(times) for times in zip(*pairs, strict=True))
        yield Measurement("idle-time", f"30 days / 1 s, {name}", long_s / short_s, "x", monitor.host, MAX_RATIO)
        yield Measurement("idle-time", "  CPU time with 30 days", long_s * 1000, "ms", monitor.host)
