"""Time series of task activity. Every peer applies every task event, so each one aggregates the whole cluster.

Invariants:
- An event is counted at its own timestamp, so a peer that replays the log fills past intervals instead of the current.
- The depth is measured after every log entry instead of on a timer, so all peers report the same peaks.
- Memory is bounded by `MAX_NAMESPACES` series, each with `INTERVALS` + 1 intervals per window, about 15 MB in total.
- Time for which the peer has not seen the events does not count toward the duration of an interval.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import reduce
from itertools import accumulate, groupby
from operator import attrgetter
from typing import Final

from quorate.api.overview import DepthInfo, IntervalInfo, PercentilesInfo, StatisticsInfo, Window
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.events import TaskEvent
from quorate.scheduling.model.failures import is_open_failure
from quorate.scheduling.model.lifecycle import is_skipped
from quorate.scheduling.model.task import Task

INTERVALS: Final = 60
STEPS_MS: Final[Mapping[Window, int]] = {"5m": 5_000, "1h": 60_000, "24h": 1_440_000}
"""The length of an interval for each window. All are multiples of the shortest."""
MAX_NAMESPACES: Final = 100
"""The number of namespaces with a series of their own. The one that has been inactive for longest is dropped first."""

_SHORTEST_STEP_MS: Final = min(STEPS_MS.values())
_BOUNDS_MS: Final = sorted({0} | {round(2 ** (n / 3)) for n in range(80)})
"""The lower bounds of the histogram bins: three for each doubling, up to about a day."""

# The counters of an interval share one array: four totals and two histograms.
_SUBMITTED, _SUCCEEDED, _FAILED, _RETRIED, _WAIT_BINS = range(5)
_RUN_BINS: Final = _WAIT_BINS + len(_BOUNDS_MS)
_COUNTERS: Final = _RUN_BINS + len(_BOUNDS_MS)
_OUTCOME_COUNTERS: Final = {"succeeded": _SUCCEEDED, "failed": _FAILED, "retrying": _RETRIED}
_MAX_COUNT: Final = 2**32 - 1
_namespace_of = attrgetter("namespace")

_Depth = tuple[int, int, int]
"""The fields of `DepthInfo`."""
_EMPTY: Final = (0, 0, 0)


class _Interval:
    __slots__ = ("counters", "depths")

    def __init__(self) -> None:
        self.counters = array("I", [0]) * _COUNTERS
        self.depths: tuple[_Depth, _Depth] | None = None
        """The depth at the start of the interval, and its peak. None if the depth did not change."""


class _Series:
    """The intervals of one namespace or of the cluster, by their length and start time."""

    def __init__(self, since_ms: int) -> None:
        self.since_ms = since_ms
        self.updated_ms = since_ms
        self.by_step: dict[int, dict[int, _Interval]] = {step_ms: {} for step_ms in STEPS_MS.values()}

    def intervals_at(self, at_ms: int) -> list[_Interval]:
        """Return each window's interval that contains a time, and drop the intervals that have left their window."""
        self.updated_ms = max(self.updated_ms, at_ms)
        found = []
        for step_ms, intervals in self.by_step.items():
            start_ms = at_ms - at_ms % step_ms
            found.append(intervals.get(start_ms) or intervals.setdefault(start_ms, _Interval()))
            if len(intervals) > INTERVALS + 1:
                del intervals[min(intervals)]
        return found


class TaskStatistics:
    """Aggregates task events and the queue depth."""

    def __init__(self, wall_ms: Callable[[], int], machine: Callable[[], StateMachine]) -> None:
        self._wall_ms = wall_ms
        self._machine = machine
        self.reset()

    def reset(self) -> None:
        """Discard all data. Call this when the peer has skipped events by installing a snapshot."""
        self._cluster = _Series(self._wall_ms())
        self._namespaces: dict[str, _Series] = {}
        self._dropped_until_ms = 0
        """The latest activity of any namespace whose series was dropped."""
        self._pending: dict[str, list[int]] = {}
        """The counters, by namespace, of the events from `_pending_ms` that have not been added to the series."""
        self._pending_depths: dict[str | None, tuple[_Depth, _Depth]] = {}
        """The same for `_Interval.depths`. The key None stands for the cluster."""
        self._depths: dict[str | None, _Depth] = {}
        """The depth after the last log entry, of the cluster and of each namespace that has unfinished tasks."""
        self._pending_ms = 0
        self._next_stamp = 0

    def observe(self, events: Sequence[TaskEvent]) -> None:
        """Count the events of one log entry, which share a timestamp, and then measure the unfinished tasks."""
        stamp = events[0].stamp
        if not self._pending_ms << 16 <= stamp < self._next_stamp:
            self._begin_interval(stamp >> 16)
        changed = set()
        for namespace, adjacent in groupby(events, _namespace_of):
            if namespace not in self._pending:
                if len(self._pending) >= MAX_NAMESPACES:
                    self._flush()
                self._pending[namespace] = [0] * _COUNTERS
            _count_events(self._pending[namespace], adjacent, stamp)
            changed.add(namespace)
        self._observe_depth(changed)

    def _observe_depth(self, changed: Iterable[str]) -> None:
        machine = self._machine()
        if not self._depths:  # The depth before the first entry is unknown.
            self._depths = {name: _measure_depth(machine, name) for name in (None, *machine.live_namespaces)}
        depths = self._depths
        (ready, running, deferred) = self._depths[None]
        for name in changed:
            old = depths.pop(name, _EMPTY)
            new = _measure_depth(machine, name)
            if new != _EMPTY:
                depths[name] = new
            self._raise_peak(name, old, new)
            ready += new[0] - old[0]
            running += new[1] - old[1]
            deferred += new[2] - old[2]
        self._raise_peak(None, depths[None], (ready, running, deferred))
        depths[None] = ready, running, deferred

    def _raise_peak(self, namespace: str | None, old: _Depth, new: _Depth) -> None:
        opening, peak = self._pending_depths.get(namespace) or (old, old)
        self._pending_depths[namespace] = opening, _higher(peak, new)

    def report(self, namespace: str | None, window: Window, stale_s: float = 0) -> StatisticsInfo:
        """Return the activity of a namespace, or of the cluster if `namespace` is None.

        The activity of the last `stale_s` seconds is unknown, because the peer has had no contact with a leader.
        """
        self._flush()
        now_ms = self._wall_ms()
        step_ms = STEPS_MS[window]
        series = self._cluster if namespace is None else self._namespaces.get(namespace)
        series = series or _Series(self._dropped_until_ms)
        current_ms = now_ms - now_ms % step_ms
        since_ms = min(now_ms, max(series.since_ms, self._cluster.since_ms, current_ms - INTERVALS * step_ms))
        known_ms = round(max(now_ms - stale_s * 1000, min(now_ms, self._next_stamp >> 16), since_ms))
        empty = _Interval()
        counters = []
        infos = []
        depth = current = _measure_depth(self._machine(), namespace)
        peaks = []
        for start_ms in reversed(range(since_ms - since_ms % step_ms, current_ms + 1, step_ms)):
            interval = series.by_step[step_ms].get(start_ms, empty)
            # An interval without changes has the depth with which the next one starts.
            depth, peak = interval.depths or (depth, depth)
            peaks.append(peak)
            duration_ms = max(0, min(known_ms, start_ms + step_ms) - max(since_ms, start_ms))
            counters.append(interval.counters)
            infos.append(_describe(start_ms, duration_ms, interval.counters, peak))
        sums = list(map(sum, zip(*counters, strict=True)))
        total = _describe(since_ms, known_ms - since_ms, sums, reduce(_higher, peaks))
        return StatisticsInfo(step_ms / 1000, DepthInfo(*current), total, infos[::-1])

    def _begin_interval(self, at_ms: int) -> None:
        if at_ms < self._pending_ms:
            self.reset()  # The clocks were set back, so the intervals lie in the future.
        self._flush()
        self._cluster.since_ms = min(self._cluster.since_ms, at_ms)
        self._pending_ms = at_ms - at_ms % _SHORTEST_STEP_MS
        self._next_stamp = (self._pending_ms + _SHORTEST_STEP_MS) << 16

    def _flush(self) -> None:
        for namespace, counters in self._pending.items():
            changes = [(position, count) for position, count in enumerate(counters) if count]
            for series in (self._cluster, self._series_of(namespace)):
                for interval in series.intervals_at(self._pending_ms):
                    totals = interval.counters
                    for position, count in changes:
                        totals[position] = min(totals[position] + count, _MAX_COUNT)
        self._pending.clear()
        for name, (opening, peak) in self._pending_depths.items():
            for interval in (self._cluster if name is None else self._series_of(name)).intervals_at(self._pending_ms):
                earlier = interval.depths or (opening, peak)
                interval.depths = earlier[0], _higher(earlier[1], peak)
        self._pending_depths.clear()

    def _series_of(self, namespace: str) -> _Series:
        """Return the series of a namespace, and make it the most recently used."""
        series = self._namespaces.pop(namespace, None) or _Series(self._dropped_until_ms)
        self._namespaces[namespace] = series
        if len(self._namespaces) > MAX_NAMESPACES:
            dropped = self._namespaces.pop(next(iter(self._namespaces)))
            self._dropped_until_ms = max(self._dropped_until_ms, dropped.updated_ms)
        return series


def _count_events(counters: list[int], events: Iterable[TaskEvent], stamp: int) -> None:
    for event in events:
        kind = event.kind
        if kind == "submitted":
            counters[_SUBMITTED] += 1
        elif kind == "running":
            # The search starts at 1, so that a negative duration falls into the first bin.
            counters[_WAIT_BINS - 1 + bisect_right(_BOUNDS_MS, (stamp - event.record.ready_stamp) >> 16, 1)] += 1
        elif kind in _OUTCOME_COUNTERS:
            counters[_OUTCOME_COUNTERS[kind]] += kind != "failed" or _has_failed_by_itself(event.record)
            if event.peer and (started := event.record.started_stamp):
                counters[_RUN_BINS - 1 + bisect_right(_BOUNDS_MS, (stamp - started) >> 16, 1)] += 1


def _measure_depth(machine: StateMachine, namespace: str | None) -> _Depth:
    """Count the unfinished tasks of a namespace, or of the cluster if `namespace` is None."""
    ready = running = live = 0
    for name in machine.live_namespaces if namespace is None else (namespace,):
        ready += machine.ready_in(name)
        running += machine.running_in(name)
        live += machine.live_in(name)
    return ready, running, live - ready - running


def _higher(one: _Depth, other: _Depth) -> _Depth:
    return max(one[0], other[0]), max(one[1], other[1]), max(one[2], other[2])


def _describe(start_ms: int, duration_ms: int, counters: Sequence[int], depth: _Depth) -> IntervalInfo:
    return IntervalInfo(
        start=datetime.fromtimestamp(start_ms / 1000, UTC),
        duration=duration_ms / 1000,
        submitted=counters[_SUBMITTED],
        succeeded=counters[_SUCCEEDED],
        failed=counters[_FAILED],
        retried=counters[_RETRIED],
        wait_time=_estimate_percentiles(counters[_WAIT_BINS:_RUN_BINS]),
        run_time=_estimate_percentiles(counters[_RUN_BINS:]),
        depth=DepthInfo(*depth) if duration_ms else None,
    )


def _estimate_percentiles(bins: Sequence[int]) -> PercentilesInfo | None:
    """Interpolate linearly within the bin that contains each percentile, as Prometheus does."""
    cumulative = list(accumulate(bins))
    if not cumulative[-1]:
        return None
    seconds = []
    for quantile in (0.5, 0.95, 0.99):
        rank = quantile * cumulative[-1]
        position = bisect_left(cumulative, rank)
        lower = _BOUNDS_MS[position]
        upper = _BOUNDS_MS[min(position + 1, len(bins) - 1)]
        seconds.append(round((upper - (upper - lower) * (cumulative[position] - rank) / bins[position]) / 1000, 4))
    return PercentilesInfo(*seconds)


def _has_failed_by_itself(task: Task) -> bool:
    return is_open_failure(task) and not is_skipped(task.state, task.reason)
