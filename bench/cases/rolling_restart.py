"""Request latency and errors during a rolling restart under 500 submissions per second."""

import asyncio
import threading
import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.client.rolling_restart import RestartTimeouts, rolling_restart

BASELINE_S = 10.0
TIMEOUTS = RestartTimeouts(drain_s=5.0, ready_s=60.0)


class OpenLoopLoad:
    """Submits tasks at a fixed rate without waiting for earlier requests. The client's normal retries apply."""

    def __init__(self, urls: list[str], rate: int) -> None:
        self._urls = urls
        self._rate = rate
        self._stopped = threading.Event()
        self.samples: list[tuple[float, float]] = []
        self.failed: list[str] = []
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))
        self._thread.start()

    async def _run(self) -> None:
        async with quorate.AsyncClient(self._urls, timeout=30.0) as client, asyncio.TaskGroup() as requests:
            due = time.perf_counter()
            while not self._stopped.is_set():
                requests.create_task(self._submit(client))
                due += 1 / self._rate
                await asyncio.sleep(max(0.0, due - time.perf_counter()))

    async def _submit(self, client: quorate.AsyncClient) -> None:
        started = time.perf_counter()
        try:
            await client.submit("builtin.noop")
        except quorate.QuorateError as error:
            self.failed.append(repr(error))
        self.samples.append((started, time.perf_counter() - started))

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()

    def percentile_ms(self, quantile: float, since: float, until: float) -> float:
        durations = sorted(duration for started, duration in self.samples if since <= started < until)
        return durations[min(int(len(durations) * quantile), len(durations) - 1)] * 1000


def measure_rolling_restart(options: BenchOptions) -> Iterator[Measurement]:
    rate = options.choose(500, 50)
    with BenchCluster(options.directory) as cluster, quorate.Client(cluster.urls) as client:

        def restart(peer: str, _http: str) -> None:
            cluster.stop(peer)
            cluster.start(peer)

        with monitor_host(options.directory) as monitor:
            load = OpenLoopLoad(cluster.urls, rate)
            try:
                time.sleep(BASELINE_S)
                started = time.perf_counter()
                for _ in rolling_restart(
                    client, lambda http: quorate.Client(http, timeout=2.0), IDS, restart, TIMEOUTS
                ):
                    pass
                ended = time.perf_counter()
            finally:
                load.close()
    host = monitor.host
    yield Measurement("rolling-restart", f"three peers restarted under {rate} tasks/s", ended - started, "s", host)
    yield Measurement(
        "rolling-restart", f"  failed requests out of {len(load.samples):,}", len(load.failed), "", host, 0.0
    )
    for name, quantile in (("p50", 0.5), ("p99", 0.99), ("longest", 1.0)):
        yield Measurement(
            "rolling-restart",
            f"  submit latency before, {name}",
            load.percentile_ms(quantile, 0.0, started),
            "ms",
            host,
        )
        yield Measurement(
            "rolling-restart",
            f"  submit latency during, {name}",
            load.percentile_ms(quantile, started, ended),
            "ms",
            host,
        )
