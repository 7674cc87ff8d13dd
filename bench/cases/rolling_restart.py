"""All peers are restarted, one after the other, while 500 tasks a second come in."""

import asyncio
import threading
import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.client.rolling_restart import RestartTimeouts, View, rolling_restart

BASELINE_S = 10.0
TIMEOUTS = RestartTimeouts(drain_s=5.0, ready_s=60.0)


class OpenLoopLoad:
    """So many submissions a second, whatever became of the earlier ones; the client repeats by its own rules."""

    def __init__(self, urls: list[str], rate: int) -> None:
        self._urls = urls
        self._rate = rate
        self._stopped = threading.Event()
        self.samples: list[tuple[float, float]] = []
        self.failed: list[str] = []
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))
        self._thread.start()

    async def _run(self) -> None:
        async with quorate.AsyncClient(self._urls, timeout=30.0) as client, asyncio.TaskGroup() as asking:
            due = time.perf_counter()
            while not self._stopped.is_set():
                asking.create_task(self._submit(client))
                due += 1 / self._rate
                await asyncio.sleep(max(0.0, due - time.perf_counter()))

    async def _submit(self, client: quorate.AsyncClient) -> None:
        began = time.perf_counter()
        try:
            await client.submit("builtin.noop")
        except quorate.QuorateError as error:
            self.failed.append(repr(error))
        self.samples.append((began, time.perf_counter() - began))

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()

    def percentile_ms(self, share: float, since: float, until: float) -> float:
        took = sorted(took for began, took in self.samples if since <= began < until)
        return took[min(int(len(took) * share), len(took) - 1)] * 1000


class ClusterAdapter:
    """The cluster, as `quorate.client.rolling_restart.Cluster`."""

    def __init__(self, client: quorate.Client) -> None:
        self._client = client

    def view(self) -> View:
        return self._client.cluster()

    def view_of(self, http: str) -> View:
        with quorate.Client(http, timeout=2.0) as one:
            return one.cluster()

    def drain(self, peer: str, within_s: float) -> None:
        self._client.operations.drain(peer, within_s)

    def resume(self, peer: str) -> None:
        self._client.resume("peer", peer)


def measure_rolling_restart(run: BenchOptions) -> Iterator[Measurement]:
    rate = run.choose(500, 50)
    with BenchCluster(run.directory) as cluster, quorate.Client(cluster.urls) as client:

        def restart(peer: str, _http: str) -> None:
            cluster.stop(peer)
            cluster.start(peer)

        with monitor_host(run.directory) as watching:
            load = OpenLoopLoad(cluster.urls, rate)
            try:
                time.sleep(BASELINE_S)
                began = time.perf_counter()
                for _ in rolling_restart(ClusterAdapter(client), IDS, restart, TIMEOUTS):
                    pass
                ended = time.perf_counter()
            finally:
                load.close()
    machine = watching.host
    yield Measurement("rolling", f"three peers restarted under {rate} tasks/s", ended - began, "s", machine)
    yield Measurement("rolling", f"  requests of {len(load.samples):,} that failed", len(load.failed), "", machine, 0.0)
    for name, share in (("p50", 0.5), ("p99", 0.99), ("longest", 1.0)):
        yield Measurement("rolling", f"  accepted before, {name}", load.percentile_ms(share, 0.0, began), "ms", machine)
        yield Measurement(
            "rolling", f"  accepted meanwhile, {name}", load.percentile_ms(share, began, ended), "ms", machine
        )
