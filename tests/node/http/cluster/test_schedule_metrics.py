"""Tests of the metrics and events that report the runs of recurring schedules."""

import msgspec
import pytest

from quorate.consensus.fsm import ApplyResult
from quorate.consensus.protocol.events import OccurrenceEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.http.cluster.metrics import TaskMetrics
from quorate.node.http.event_info import encode_event
from quorate.node.http.monitoring.statistics import TaskStatistics
from tests.consensus.fsm.harness import START_MS
from tests.consensus.fsm.tasks.test_schedules import EVERY_MS, ScheduleDriver


def stamped(changes: list[ApplyResult]) -> list[IndexedEvent]:
    return [
        IndexedEvent(index, n, event) for index, change in enumerate(changes) for n, event in enumerate(change.events)
    ]


@pytest.mark.parametrize("is_replay", [False, True])
def test_metric_counts_scheduled_runs_by_outcome_unless_they_are_replayed(is_replay: bool) -> None:
    fires = ScheduleDriver("skip")
    fires.fire_next()
    fires.fire_next()
    fires.log.done(fires.trigger(forced=True))
    fires.log.wall_ms = fires.schedule.next_ms + 10 * EVERY_MS
    next_ms = fires.log.wall_ms + EVERY_MS
    fires.log.done(msgspec.structs.replace(fires.fire(), fires_ms=0, next_ms=next_ms, missed=11))
    statistics = TaskStatistics(lambda: fires.log.wall_ms, lambda: fires.log.machine)
    metrics = TaskMetrics("a", lambda: fires.log.machine, statistics, lambda: fires.log.wall_ms + 1 if is_replay else 0)
    metrics.on_events(stamped(fires.log.changes))
    (family,) = [family for family in metrics.collect() if family.name == "quorate_schedule_occurrences"]
    counted = {sample.labels["outcome"]: sample.value for sample in family.samples if sample.value}
    assert counted == ({} if is_replay else {"fired": 1, "triggered": 1, "skipped": 1, "missed": 11})


def test_event_for_missed_scheduled_runs_says_which_schedule_and_when_and_how_many() -> None:
    name, data = encode_event(OccurrenceEvent("missed", "shop", "report", START_MS, 3, START_MS << 16))
    assert name == b"occurrence"
    assert msgspec.json.decode(data) == {
        "kind": "missed",
        "namespace": "shop",
        "schedule": "report",
        "occurrence": "2023-11-14T22:13:20.000Z",
        "count": 3,
        "at": "2023-11-14T22:13:20.000Z",
    }
