"""Length of the write pause during a planned leadership transfer."""

import threading
import time
from collections.abc import Iterator
from itertools import pairwise

from bench.cases import BenchOptions
from bench.cases.failover import NOOP
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

INTERVAL_S = 0.5


class Writer:
    """Writes sequentially through one peer and records the time of each acknowledgement."""

    def __init__(self, cluster: BenchCluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self.acknowledged_at: list[float] = []
        self.rejected = 0
        self.stopped = False

    def run(self) -> None:
        while not self.stopped:
            if self._cluster.request(self._name, "POST", "/v1/tasks", NOOP)[0] == 201:
                self.acknowledged_at.append(time.perf_counter())
            else:
                self.rejected += 1

    def longest_pause(self, started: float, ended: float) -> float:
        times = [at for at in self.acknowledged_at if started - INTERVAL_S / 2 <= at <= ended + INTERVAL_S / 2]
        return max((after - before for before, after in pairwise(times)), default=INTERVAL_S)


def transfer(options: BenchOptions) -> Iterator[Measurement]:
    pauses = []
    with BenchCluster(options.directory) as cluster, monitor_host(options.directory) as monitor:
        writers = [Writer(cluster, name) for name in IDS]
        threads = [threading.Thread(target=writer.run) for writer in writers]
        for thread in threads:
            thread.start()
        spans = []
        for number in range(options.choose(100, 10)):
            time.sleep(INTERVAL_S)
            started = time.perf_counter()
            to = next(name for name in IDS[number % 3 :] + IDS if name != cluster.leader())
            status, body = cluster.request("a", "POST", "/v1/cluster/leader", {"to": to})
            if status != 200:
                raise RuntimeError(f"the leadership transfer to peer {to} failed with HTTP status {status}: {body!r}")
            spans.append((started, time.perf_counter()))
        time.sleep(INTERVAL_S)
        for writer in writers:
            writer.stopped = True
        for thread in threads:
            thread.join()
        pauses = sorted(writer.longest_pause(*span) for span in spans for writer in writers)
        rejected = sum(writer.rejected for writer in writers)
    p50, p99 = pauses[len(pauses) // 2] * 1000, pauses[len(pauses) * 99 // 100] * 1000
    yield Measurement("transfer", "write pause during leadership transfer, p50", p50, "ms", monitor.host)
    yield Measurement("transfer", f"  p99 of {len(pauses)}", p99, "ms", monitor.host, 150.0, "time")
    yield Measurement("transfer", "  rejected writes", rejected, "", monitor.host, 0.0)
