"""The overview page: headline figures, charts, health problems and open failures."""

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Final

from quorate.api import overview
from quorate.api.overview import IntervalInfo, PercentilesInfo, StatisticsInfo
from quorate.node.http.dashboard.charts import Chart, Series, build_chart
from quorate.node.http.dashboard.page import MENU, PageRequest, View, page
from quorate.node.http.dashboard.rendering import format_duration
from quorate.node.http.monitoring.statistics import INTERVALS

WINDOWS: Final = {"5m": "5 minutes", "1h": "hour", "24h": "24 hours"}
RELATED_PAGES: Final[dict[str, tuple[str, dict[str, str]]]] = {
    "breaker_open": ("breakers", {}),
    "paused": ("queues", {}),
    "no_suitable_peer": ("tasks", {"state": "ready", "reason": "no_suitable_peer"}),
    "needs_intervention": ("tasks", {"state": "held"}),
    "workflows_diverged": ("tasks", {"reason": "diverged"}),
    "signals_dropped": ("tasks", {"state": "failed", "open_failures": "true"}),
    "schedules_blocked": ("schedules", {}),
    "outbox_undelivered": ("reconciliation", {}),
    "conflicts_open": ("reconciliation", {}),
}
"""The page and query for each kind of health problem. The other kinds link to the cluster page."""


@page("overview")
async def show_overview(request: PageRequest) -> View:
    window = request.query.get("window", "5m")
    namespace = request.namespace
    statistics = await request.api.get(overview.STATISTICS, namespace=namespace, window=window)
    health = await request.api.get(overview.HEALTH, namespace=namespace)
    failures = await request.api.get(overview.FAILURES, namespace=namespace)
    context = {
        "window": window,
        "windows": WINDOWS,
        "span_s": statistics.step * INTERVALS,
        "statistics": statistics,
        "rate": _format_rate(statistics.total.succeeded / max(statistics.total.duration, 1)),
        "build_charts": partial(_build_charts, statistics),  # The template calls it, outside the event loop.
        "problems": [(problem, _related_page(request, problem.kind)) for problem in health.problems],
        "failures": failures,
    }
    return View("overview.html", context)


def _related_page(request: PageRequest, kind: str) -> tuple[str, str] | None:
    """Return the label and URL of the page on which to fix a problem, if the visitor may open it."""
    name, query = RELATED_PAGES.get(kind, ("cluster", {}))
    entry = next(entry for entries in MENU.values() for entry in entries if entry.page == name)
    return (entry.label, request.url(name, **query)) if request.may(entry.endpoint) else None


def _build_charts(statistics: StatisticsInfo) -> list[Chart]:
    step_s = statistics.step
    intervals = statistics.intervals
    if len(intervals) > 1 and intervals[-1].duration < step_s / 5:
        intervals = intervals[:-1]  # The rates of an interval that has just begun are mostly noise.
    intervals = intervals[-INTERVALS:]
    starts = [intervals[-1].start - timedelta(seconds=step_s * age) for age in reversed(range(INTERVALS))]
    times = [f"{start:%H:%M:%S} UTC" for start in starts]

    def values(read: Callable[[IntervalInfo], float | None]) -> list[float | None]:
        return [*[None] * (INTERVALS - len(intervals)), *(read(item) if item.duration else None for item in intervals)]

    def latency(title: str, read: Callable[[IntervalInfo], PercentilesInfo | None]) -> Chart:
        series = [
            Series("p50", "ready", values(lambda item: found.p50 if (found := read(item)) else None), filled=True),
            Series("p95", "accent", values(lambda item: found.p95 if (found := read(item)) else None)),
            Series("p99", "warn", values(lambda item: found.p99 if (found := read(item)) else None)),
        ]
        return build_chart(title, "", times, series, format_duration, is_duration=True)

    throughput = [
        Series("Succeeded", "good", values(lambda item: item.succeeded / max(item.duration, 1)), filled=True),
        Series("Submitted", "accent", values(lambda item: item.submitted / max(item.duration, 1))),
    ]
    failures = [
        Series("Failed", "bad", values(lambda item: item.failed), filled=True),
        Series("Retried", "warn", values(lambda item: item.retried)),
    ]
    depth = [
        Series("Ready", "ready", values(lambda item: item.depth.ready if item.depth else None), filled=True),
        Series("Running", "accent", values(lambda item: item.depth.running if item.depth else None)),
    ]
    return [
        build_chart("Throughput", "tasks per second", times, throughput, _format_rate),
        build_chart("Failures", f"per {format_duration(step_s)}", times, failures, "{:,}".format),
        build_chart("Queue depth", "peak", times, depth, "{:,}".format),
        latency("Waiting time", lambda item: item.wait_time),
        latency("Run time", lambda item: item.run_time),
    ]


def _format_rate(per_second: float) -> str:
    return f"{per_second:,.0f}/s" if per_second >= 10 else f"{per_second:.2g}/s"
