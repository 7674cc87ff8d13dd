"""A peer is added to a cluster that is full of tasks: how soon it serves, and what that costs everybody who writes."""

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
    """One task after the other, submitted through the leader; how long each took to be committed."""

    def __init__(self, port: int) -> None:
        self._client = JsonClient(port)
        self._stopped = threading.Event()
        self._samples: list[tuple[float, float]] = []
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.is_set():
            began = time.perf_counter()
            self._client.request("POST", "/v1/tasks", NOOP)
            self._samples.append((began, time.perf_counter() - began))

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()

    def p99_ms(self, since: float, until: float) -> float:
        took = sorted(took for began, took in self._samples if since <= began < until)
        return took[len(took) * 99 // 100] * 1000


def join(run: BenchOptions) -> Iterator[Measurement]:
    live = run.choose(100_000, 20_000)
    with BenchCluster(run.directory) as cluster, quorate.Client(cluster.urls) as client:
        client.submit_stream(HELD for _ in range(live))
        invitation = client.operations.create_join_token(role="voter")
        with monitor_host(run.directory) as watching:
            commits = CommitLatencyProbe(cluster.ports[cluster.leader()])
            try:
                time.sleep(run.choose(BASELINE_S, 5))
                began = time.perf_counter()
                cluster.join(NEW_PEER, invitation)
                wait_until(lambda: cluster.is_ready(NEW_PEER), TIMEOUT_S, "the new peer serving")
                served = time.perf_counter()
                wait_until(lambda: cluster.is_voter(NEW_PEER), TIMEOUT_S, "the new peer voting")
                voted = time.perf_counter()
            finally:
                commits.close()
    before, during = commits.p99_ms(0.0, began), commits.p99_ms(began, voted)
    machine = watching.host
    yield Measurement(
        "growth", f"a peer joins {live:,} live tasks: until it serves", served - began, "s", machine, 15, "time"
    )
    yield Measurement("growth", "  until it votes", voted - began, "s", machine)
    yield Measurement("growth", "  a commit before, p99", before, "ms", machine)
    yield Measurement("growth", "  a commit meanwhile, p99", during, "ms", machine, 2 * before)
