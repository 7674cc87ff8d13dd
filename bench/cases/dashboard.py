"""The time of dashboard pages with a large history, and the cost of open dashboards in bulk throughput."""

import http.client
import statistics
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import quorate
from bench import history
from bench.cases import BenchOptions
from bench.cluster import BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import cpu_s_of_tree, monitor_host

NOOP = {"handler": "builtin.noop"}
WARM_UP = 2_000
PEER = "a"
"""The peer that serves all pages. It also receives the bulk submissions, which makes it the busiest peer."""
SMALL_HISTORY = 1_000
MAX_SLOWDOWN = 3.0
MAX_THROUGHPUT_LOSS_PERCENT = 5.0
REFRESH_S = 2.0
"""The pause between a response and the next request, as in `dashboard.js`."""
IDLE_CORES = 0.1
IDLE_SAMPLE_S = 0.5
IDLE_TIMEOUT_S = 300.0


class Browser:
    """Requests pages over one keep-alive connection, as an open dashboard does."""

    def __init__(self, cluster: BenchCluster) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[PEER], timeout=60)

    def view(self, page: str, expected: str = "") -> float:
        """Return the milliseconds that a page took. Raises RuntimeError if it fails or lacks the expected text."""
        started = time.perf_counter()
        self._connection.request("GET", f"/ui/{page}", headers={"Quorate-Refresh": "1"})
        response = self._connection.getresponse()
        body = response.read()
        elapsed_ms = (time.perf_counter() - started) * 1e3
        if response.status != 200 or expected.encode() not in body:
            raise RuntimeError(f"GET /ui/{page} returned status {response.status}; expected 200 and {expected!r}")
        return elapsed_ms

    def close(self) -> None:
        self._connection.close()


def dashboard_history(options: BenchOptions) -> Iterator[Measurement]:
    case, rows = "dashboard-history", options.choose(1_000_000, 50_000)
    with (
        _cluster_with_history(options, rows) as large_cluster,
        _cluster_with_history(options, SMALL_HISTORY) as small_cluster,
        closing(Browser(small_cluster)) as small,
        closing(Browser(large_cluster)) as large,
    ):
        for list_pages, views, target in ((_required_pages, 41, MAX_SLOWDOWN), (_search_pages, 5, None)):
            small_pages, large_pages = list_pages(SMALL_HISTORY), list_pages(rows)
            for name in small_pages:
                with monitor_host(options.directory) as monitor:
                    times = [(small.view(*small_pages[name]), large.view(*large_pages[name])) for _ in range(views)]
                small_ms, large_ms = map(statistics.median, zip(*times, strict=True))
                label = f"{name}: {small_ms:.1f} -> {large_ms:,.1f} ms at {rows:,} rows"
                yield Measurement(case, label, large_ms / small_ms, "x", monitor.host, target)


def _required_pages(rows: int) -> Mapping[str, tuple[str, str]]:
    """Return each page's URL and a text that proves that it shows rows of the history."""
    middle = history.task_id(rows // 2)
    return {
        "task list": ("tasks", history.task_id(rows)),
        "deep page": (f"tasks?cursor={rows // 2 + 1}", middle),
        "failed tasks": ("tasks?state=failed", history.task_id(rows - rows % history.FAILURE_EVERY)),
        "rare handler": (f"tasks?handler={history.RARE_HANDLER}", history.task_id(history.last_rare_handler(rows))),
        "small tenant": (f"tasks?namespace={history.TENANT}", history.task_id(history.last_of_tenant(rows))),
        "task page": (f"task?id={middle}", history.order_number(rows // 2)),
        "overview": ("overview", history.ERROR.type),
    }


def _search_pages(rows: int) -> Mapping[str, tuple[str, str]]:
    oldest = history.task_id(1)
    return {
        "search, many matches": ("tasks?search=order-", history.task_id(rows)),
        "search, one match": (f"tasks?search={history.order_number(1)}", oldest),
        "label, many matches": ("tasks?label=shop%3Dmain", history.task_id(rows)),
        "label, one match": (f"tasks?label=order%3D{history.order_number(1)}", oldest),
    }


@contextmanager
def _cluster_with_history(options: BenchOptions, rows: int) -> Iterator[BenchCluster]:
    """Start a cluster in which `PEER` has a synthetic history. It must run no tasks, whose rows would collide."""
    with BenchCluster(options.directory) as cluster:
        cluster.stop(PEER)
        history.write_history(cluster.directory / PEER, rows)
        cluster.start(PEER)
        cluster.wait_until_ready()
        # A peer checks the whole database in the background after it starts.
        wait_until(lambda: _is_idle(cluster), IDLE_TIMEOUT_S, "the end of the history's integrity check")
        yield cluster


def _is_idle(cluster: BenchCluster) -> bool:
    before_s = _peer_cpu_s(cluster)
    time.sleep(IDLE_SAMPLE_S)
    return _peer_cpu_s(cluster) - before_s < IDLE_CORES * IDLE_SAMPLE_S


def _peer_cpu_s(cluster: BenchCluster) -> float:
    return cpu_s_of_tree(cluster.processes[PEER].pid)


def dashboard_load(options: BenchOptions) -> Iterator[Measurement]:
    case, count, pairs = "dashboard-load", options.choose(30_000, 8_000), options.choose(10, 2)
    with BenchCluster(options.directory) as cluster, quorate.Client(cluster.urls) as client:
        (task,) = client.submit_many([NOOP])
        pages = ["overview", "tasks", "tasks?state=running", f"task?id={task.id}", "cluster"]
        times_ms: dict[str, list[float]] = {page: [] for page in pages}
        with _open_dashboards(cluster, {page: [] for page in pages}):
            submit_and_await(client, WARM_UP)

        def measure_rate(*, watched: bool) -> float:
            with _open_dashboards(cluster, times_ms if watched else {}):
                return count / submit_and_await(client, count)[1]

        rates: dict[bool, list[float]] = {False: [], True: []}
        with monitor_host(options.directory) as monitor:
            for pair in range(pairs):
                # Alternate the order, because the history grows with each run.
                for watched in (False, True) if pair % 2 else (True, False):
                    rates[watched].append(measure_rate(watched=watched))
        host = monitor.host
        losses = [100 * (1 - watched / alone) for alone, watched in zip(rates[False], rates[True], strict=True)]
        label = f"throughput lost to five dashboards, median of {pairs} pairs"
        yield Measurement(case, label, statistics.median(losses), "%", host, MAX_THROUGHPUT_LOSS_PERCENT)
        yield Measurement(case, "  standard error of the mean loss", statistics.stdev(losses) / pairs**0.5, "%", host)
        yield Measurement(case, "  without dashboards", statistics.median(rates[False]), "/s", host)
        yield Measurement(case, "  with dashboards", statistics.median(rates[True]), "/s", host)
        for page in pages:
            name = page.partition("?id=")[0]
            yield Measurement(
                case, f"  {name}: response time under load", statistics.median(times_ms[page]), "ms", host
            )
            cpu_ms = _measure_cpu_ms(cluster, page, options.choose(200, 50))
            yield Measurement(case, f"  {name}: CPU per view on the idle peer", cpu_ms, "ms", host)


@contextmanager
def _open_dashboards(cluster: BenchCluster, times_ms: Mapping[str, list[float]]) -> Iterator[None]:
    """Refresh each page of `times_ms` in a thread of its own, and record the response times there."""
    closed = threading.Event()

    def refresh(position: int, page: str) -> None:
        pause_s = REFRESH_S * position / len(times_ms)
        with closing(Browser(cluster)) as browser:
            while True:
                closed.wait(pause_s)
                if closed.is_set() and times_ms[page]:
                    return
                times_ms[page].append(browser.view(page))
                pause_s = REFRESH_S

    with ThreadPoolExecutor(max(1, len(times_ms))) as pool:
        threads = [pool.submit(refresh, position, page) for position, page in enumerate(times_ms)]
        try:
            yield
        finally:
            closed.set()
        for thread in threads:
            thread.result()


def _measure_cpu_ms(cluster: BenchCluster, page: str, views: int) -> float:
    with closing(Browser(cluster)) as browser:
        before_s = _peer_cpu_s(cluster)
        for _ in range(views):
            browser.view(page)
        return (_peer_cpu_s(cluster) - before_s) / views * 1e3


def submit_and_await(client: quorate.Client, count: int) -> tuple[float, float]:
    """Run `count` no-op tasks, and return the seconds until all were submitted and until all had finished."""
    started = time.perf_counter()
    handles = client.submit_many(NOOP for _ in range(count))
    submit_s = time.perf_counter() - started
    for handle in handles:
        handle.result()
    return submit_s, time.perf_counter() - started
