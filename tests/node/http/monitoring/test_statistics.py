"""Aggregation of task events into time series."""

import math

import msgspec
import pytest

from quorate.api.overview import StatisticsInfo, Window
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.events import TaskEvent
from quorate.node.http.monitoring.statistics import INTERVALS, MAX_NAMESPACES, TaskStatistics
from quorate.scheduling.model.task import State
from tests.node.history.rows import row
from tests.node.http.conftest import Site

NOW_MS = 1_800_000_000_000


class Recorder:
    """Feeds statistics that were created at `NOW_MS`."""

    def __init__(self) -> None:
        self.now_ms = NOW_MS
        self.statistics = TaskStatistics(lambda: self.now_ms, StateMachine)

    def add(self, kind: str, at_ms: int, namespace: str = "default", took_ms: int = 1) -> None:
        began = (at_ms - took_ms) << 16
        task = msgspec.structs.replace(
            row(1, state=State.FAILED if kind == "failed" else State.SUCCEEDED), ready_stamp=began, started_stamp=began
        )
        self.statistics.observe(
            [TaskEvent(kind, task.id, namespace, "mail", task.handler, task.state, at_ms << 16, 1, 1, "b", 1, "", task)]
        )

    def report(self, namespace: str | None = None, window: Window = "5m") -> StatisticsInfo:
        return self.statistics.report(namespace, window)


def test_replayed_events_are_counted_at_their_own_time() -> None:
    recorder = Recorder()
    for age_ms in (600_000, 600_000, 60_000):
        recorder.add("succeeded", NOW_MS - age_ms)
    recent = recorder.report()
    assert [item.start.timestamp() for item in recent.intervals if item.succeeded] == [NOW_MS / 1000 - 60]
    assert [item.succeeded for item in recorder.report(window="1h").intervals] == [2, *[0] * 8, 1, 0]


def test_time_before_a_snapshot_install_is_omitted() -> None:
    recorder = Recorder()
    recorder.add("failed", NOW_MS)
    recorder.now_ms += 100_000
    recorder.statistics.reset()
    recorder.now_ms += 7_000
    assert [(item.duration, item.failed) for item in recorder.report().intervals] == [(5, 0), (2, 0)]


@pytest.mark.parametrize(("stale_s", "durations"), [(8, [5, 5, 2, 0, 0]), (math.inf, [5, 0, 0, 0, 0])])
def test_time_without_a_quorum_has_no_data(stale_s: float, durations: list[int]) -> None:
    recorder = Recorder()
    recorder.add("succeeded", NOW_MS)
    recorder.now_ms += 20_000
    report = recorder.statistics.report(None, "5m", stale_s)
    assert [item.duration for item in report.intervals] == durations
    assert report.total.duration == sum(durations)


def test_old_intervals_leave_the_window() -> None:
    recorder = Recorder()
    for _ in range(3 * INTERVALS):
        recorder.now_ms += 5_000
        recorder.add("submitted", recorder.now_ms)
    assert recorder.report().total.submitted == INTERVALS + 1
    assert recorder.report(window="24h").total.submitted == 3 * INTERVALS


@pytest.mark.exhaustive
@pytest.mark.parametrize("unit_ms", [1, 40, 30_000])
def test_percentiles_are_close_to_the_exact_values(unit_ms: int) -> None:
    recorder = Recorder()
    for n in range(1, 1001):
        recorder.add("running", NOW_MS, took_ms=n * unit_ms)
        recorder.add("succeeded", NOW_MS, took_ms=2 * n * unit_ms)
    total = recorder.report().total
    for estimate, factor in ((total.wait_time, 1), (total.run_time, 2)):
        assert estimate is not None
        exact = [quantile * unit_ms * factor for quantile in (0.5, 0.95, 0.99)]
        assert [estimate.p50, estimate.p95, estimate.p99] == pytest.approx(exact, rel=0.25)


def test_least_recently_active_namespace_is_dropped_but_stays_in_the_total() -> None:
    recorder = Recorder()
    recorder.now_ms += 60_000
    for n in range(MAX_NAMESPACES + 1):
        recorder.add("failed", NOW_MS + 30_000, f"n{n}")
    assert recorder.report().total.failed == MAX_NAMESPACES + 1
    assert recorder.report("n1").total.failed == 1
    dropped = recorder.report("n0").total
    assert (dropped.failed, dropped.duration) == (0, 30)


async def test_depth_has_short_peaks_and_persists_through_quiet_intervals(site: Site) -> None:
    peer = site.peer
    waiting = peer.put(namespace="bank")
    peer.advance_time(10)
    for task in [peer.put(namespace="shop") for _ in range(45)]:  # No timer fires during the burst.
        peer.succeed(task)
    peer.advance_time(10)
    peer.succeed(waiting)
    peer.advance_time(10)
    for query, peaks in (("", [1, 1, 46, 1, 1, 0, 0]), ("?namespace=shop", [0, 0, 45, 0, 0, 0, 0])):
        _, body = await site.get(f"/v1/statistics{query}")
        assert [item["depth"]["ready"] for item in body["intervals"]] == peaks


async def test_endpoint_reports_the_cluster_or_one_namespace(site: Site) -> None:
    peer = site.peer
    peer.succeed(peer.put(namespace="shop"))
    peer.fail(peer.put(namespace="bank"))
    peer.start(peer.put(namespace="shop"))
    peer.put(namespace="shop", held=True)
    peer.put(namespace="bank")
    for query, counts, depth in (("", (5, 1, 1), [1, 1, 1]), ("?namespace=shop&window=1h", (3, 1, 0), [0, 1, 1])):
        _, body = await site.get(f"/v1/statistics{query}")
        assert (body["total"]["submitted"], body["total"]["succeeded"], body["total"]["failed"]) == counts
        assert list(body["depth"].values()) == depth


@pytest.mark.parametrize("field", ["window", "namespace"])
async def test_endpoint_rejects_invalid_parameter(site: Site, field: str) -> None:
    status, problem = await site.get(f"/v1/statistics?{field}=%20")
    assert (status, problem["field"]) == (400, field)
