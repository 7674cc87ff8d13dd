"""Time for a new peer to join a cluster with 100,000 live tasks, and the effect on commit latency."""

import threading
import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cases.backlog import HELD
from bench.cases.failover import NOOP
from bench.cluster import BenchCluster, wait_until
from bench.http_client import JsonClient
from bench.measurement import Measurement
from bench.probes import monitor_host

NEW_PEER = "d"
BASELINE_S = 10
TIMEOUT_S = 180.0


class CommitLatencyProbe:
    """Submits tasks sequentially through the leader and records each commit latency."""

    def __init__(self, port: int) -> None:
        self._client = JsonClient(port)
        self._stopped = threading.Event()
        self._samples: list[tuple[float, float]] = []
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.is_set():
            started = time.perf_counter()
            self._client.request("POST", "/v1/tasks", NOOP)
            self._samples.append((started, time.perf_counter() - started))

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()

    def p99_ms(self, since: float, until: float) -> float:
        durations = sorted(duration for started, duration in self._samples if since <= started < until)
        return durations[len(durations) * 99 // 100] * 1000


def join(options: BenchOptions) -> Iterator[Measurement]:
    live = options.choose(100_000, 20_000)
    with BenchCluster(options.directory) as cluster, quorate.Client(cluster.urls) as client:
        client.submit_many(HELD for _ in range(live))
        join_token = client.operations.create_join_token(role="voter")
        with monitor_host(options.directory) as monitor:
            commits = CommitLatencyProbe(cluster.ports[cluster.leader()])
            try:
                time.sleep(options.choose(BASELINE_S, 5))
                started = time.perf_counter()
                cluster.join(NEW_PEER, join_token)
                wait_until(lambda: cluster.is_ready(NEW_PEER), TIMEOUT_S, "the new peer serving")
                ready_at = time.perf_counter()
                wait_until(lambda: cluster.is_voter(NEW_PEER), TIMEOUT_S, "the new peer voting")
                voter_at = time.perf_counter()
            finally:
                commits.close()
    before, during = commits.p99_ms(0.0, started), commits.p99_ms(started, voter_at)
    host = monitor.host
    yield Measurement(
        "join", f"join with {live:,} live tasks: time until ready", ready_at - started, "s", host, 15, "time"
    )
    yield Measurement("join", "  time until voter", voter_at - started, "s", host)
    yield Measurement("join", "  commit latency before, p99", before, "ms", host)
    yield Measurement("join", "  commit latency during, p99", during, "ms", host, 2 * before)
