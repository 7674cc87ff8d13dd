"""Operations proposed inside a peer process: the log without HTTP, tasks or handlers."""

from collections.abc import Iterator

from bench.cases import BenchOptions
from bench.cluster import INSTRUMENTED, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

IN_FLIGHT = 256
WARM_UP = 5_000


def log_throughput(run: BenchOptions) -> Iterator[Measurement]:
    count = run.choose(100_000, 30_000)
    with BenchCluster(run.directory, INSTRUMENTED) as cluster:
        for where, name in (("the leader", cluster.leader()), ("a follower", cluster.follower())):
            cluster.control(name, "propose", WARM_UP, IN_FLIGHT)
            with monitor_host(run.directory) as watching:
                told = cluster.control(name, "propose", count, IN_FLIGHT)
            if told["odd"]:
                raise RuntimeError(f"{told['odd']} operations were not decided by the log")
            yield Measurement(
                "inside",
                f"operations of 100 bytes inside {where}, {IN_FLIGHT} in flight",
                told["per_s"],
                "/s",
                watching.host,
                15_000,
                "rate",
            )
