"""Throughput of the replicated log alone. Commands are proposed in-process, without HTTP or handlers."""

from collections.abc import Iterator

from bench.cases import BenchOptions
from bench.cluster import INSTRUMENTED, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

IN_FLIGHT = 256
WARM_UP = 5_000


def log_throughput(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(100_000, 30_000)
    with BenchCluster(options.directory, INSTRUMENTED) as cluster:
        for role, name in (("the leader", cluster.leader()), ("a follower", cluster.follower())):
            cluster.control(name, "propose", WARM_UP, IN_FLIGHT)
            with monitor_host(options.directory) as monitor:
                stats = cluster.control(name, "propose", count, IN_FLIGHT)
            if stats["unexpected"]:
                raise RuntimeError(
                    f"the throughput measurement is invalid, because {stats['unexpected']} proposed commands "
                    "were not committed"
                )
            yield Measurement(
                "log-throughput",
                f"100-byte commands proposed on {role}, {IN_FLIGHT} in flight",
                stats["per_s"],
                "/s",
                monitor.host,
                15_000,
                "rate",
            )
