"""Tests for schedules and their overlap policies."""

from random import Random

import msgspec
import pytest

from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.tasks.schedules import MAX_LIVE
from quorate.consensus.protocol.commands import (
    Applied,
    Cancel,
    Command,
    DeleteSchedule,
    Done,
    FireSchedule,
    PauseSchedule,
    Refused,
    ResumeSchedule,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.commands.resources import PutConfig
from quorate.consensus.protocol.events import OccurrenceEvent, TaskEvent
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.schedules import Overlap
from quorate.scheduling.model.task import NewTask, Task, TaskId, TaskOptions
from quorate.scheduling.model.types import MAX_MS
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, id_of

EVERY_MS = 1_000
TEMPLATE = NewTask(TaskId(""), "h", b'{"n":1}', priority=3, options=TaskOptions(at_deadline="cancel"))


class ScheduleDriver:
    """A test harness with one schedule. It triggers the scheduled runs as the leader would."""

    def __init__(self, overlap: Overlap = "allow") -> None:
        self.log = LogHarness()
        self.last_number = 0
        self.log.done(self.set_command(overlap, START_MS + EVERY_MS))

    def set_command(self, overlap: Overlap, next_ms: int, rule: str = "every 1s") -> SetSchedule:
        return SetSchedule("shop", "report", ScheduleSpec(rule, "UTC", TEMPLATE, overlap=overlap), next_ms)

    def fire_of(self, spec: ScheduleSpec) -> FireSchedule:
        """Replace the schedule, wait until it is due, and return the command that fires it."""
        self.log.done(SetSchedule("shop", "report", spec, self.schedule.next_ms))
        self.log.wait(max(0, self.schedule.next_ms - self.log.wall_ms))
        return self.fire()

    def new_id(self) -> TaskId:
        self.last_number += 1
        return id_of(self.last_number)

    @property
    def schedule(self) -> ScheduleRecord:
        found = self.log.machine.schedules.get("shop", "report")
        assert found is not None
        return found

    def fire(self) -> FireSchedule:
        """Return the command that the leader would propose for the next occurrence."""
        schedule = self.schedule
        due_ms = schedule.next_ms
        return FireSchedule("shop", "report", schedule.generation, due_ms, due_ms, due_ms + EVERY_MS, self.new_id())

    def fire_next(self) -> Applied:
        """Advance the clock to the next occurrence and fire it."""
        self.log.wall_ms = max(self.log.wall_ms, self.schedule.next_ms)
        return self.log.do(self.fire())

    def trigger(self, *, forced: bool = False) -> TriggerSchedule:
        return TriggerSchedule("shop", "report", self.new_id(), forced)

    def live(self) -> list[Task]:
        return list(self.log.machine.tasks.values())


def test_occurrence_creates_task_from_template() -> None:
    driver = ScheduleDriver()
    driver.fire_next()
    (task,) = driver.live()
    assert (task.handler, task.args, task.namespace, task.priority) == ("h", b'{"n":1}', "shop", 3)
    assert task.options == TaskOptions(at_deadline="cancel", schedule="shop/report", occurrence_ms=START_MS + EVERY_MS)
    assert (driver.schedule.fired, driver.schedule.last_task) == (1, task.id)


def test_occurrence_fires_only_once() -> None:
    driver = ScheduleDriver()
    driver.log.wait(EVERY_MS)
    first, second = driver.fire(), driver.fire()
    driver.log.done(first)
    driver.log.rejected(second, "decided")
    assert len(driver.live()) == 1


def test_relative_deadline_is_capped_at_maximum_time() -> None:
    driver = ScheduleDriver()
    far = msgspec.structs.replace(driver.set_command("allow", START_MS + EVERY_MS).spec, deadline_after_ms=MAX_MS)
    driver.log.done(SetSchedule("shop", "report", far, START_MS + EVERY_MS))
    driver.fire_next()
    assert driver.log.task(1).deadline_ms == MAX_MS
    check_invariants(driver.log.machine)


def test_firing_schedule_before_it_is_due_is_rejected() -> None:
    driver = ScheduleDriver()
    driver.log.rejected(driver.fire(), "too_early")


def test_firing_outdated_version_of_schedule_is_rejected() -> None:
    driver = ScheduleDriver()
    driver.log.wait(EVERY_MS)
    old = driver.fire()
    driver.log.done(driver.set_command("skip", START_MS + EVERY_MS))
    driver.log.rejected(old, "decided")


def test_updating_schedule_neither_skips_nor_repeats_occurrence() -> None:
    driver = ScheduleDriver()
    driver.fire_next()
    at_ms = driver.schedule.next_ms
    driver.log.done(driver.set_command("skip", START_MS + 77))
    assert driver.schedule.next_ms == at_ms
    driver.log.done(driver.set_command("allow", START_MS + EVERY_MS, rule="every 500ms"))
    driver.log.done(driver.fire())
    assert len(driver.live()) == 1, "the occurrence already fired under the old rule"


def test_paused_schedule_does_not_fire_until_resumed() -> None:
    driver = ScheduleDriver()
    driver.log.wait(EVERY_MS)
    proposed = driver.fire()
    driver.log.done(PauseSchedule("shop", "report"))
    driver.log.rejected(proposed, "decided")
    assert driver.log.machine.schedules.next_ms() is None
    later = START_MS + 9 * EVERY_MS
    driver.log.rejected(ResumeSchedule("shop", "report", 1, later), "conflict")
    driver.log.done(ResumeSchedule("shop", "report", driver.schedule.generation, later))
    assert driver.log.machine.schedules.next_ms() == later


def test_deleting_schedule_does_not_cancel_its_unfinished_task() -> None:
    driver = ScheduleDriver("queue")
    driver.fire_next()
    driver.fire_next()
    driver.log.done(DeleteSchedule("shop", "report"))
    driver.log.rejected(DeleteSchedule("shop", "report"), "not_found")
    assert len(driver.live()) == 1
    driver.log.cancel(1)
    assert not driver.live()
    check_invariants(driver.log.machine)


def test_skip_policy_counts_skipped_occurrences() -> None:
    driver = ScheduleDriver("skip")
    driver.fire_next()
    driver.fire_next()
    assert (len(driver.live()), driver.schedule.skipped) == (1, 1)


def occurrence_events(log: LogHarness) -> list[tuple[str, str, int, int]]:
    events = [event for change in log.changes for event in change.events if isinstance(event, OccurrenceEvent)]
    return [(event.kind, f"{event.namespace}/{event.schedule}", event.occurrence_ms, event.count) for event in events]


def test_skipped_and_missed_occurrences_emit_events() -> None:
    driver = ScheduleDriver("skip")
    driver.fire_next()
    assert occurrence_events(driver.log) == []
    second_ms = driver.schedule.next_ms
    driver.fire_next()
    third_ms = driver.schedule.next_ms
    driver.log.wall_ms = third_ms + 10 * EVERY_MS
    late = msgspec.structs.replace(driver.fire(), fires_ms=0, next_ms=third_ms + 11 * EVERY_MS, missed=11)
    driver.log.done(late)
    assert occurrence_events(driver.log) == [
        ("skipped", "shop/report", second_ms, 1),
        ("missed", "shop/report", third_ms, 11),
    ]


def test_replace_policy_cancels_unfinished_task_of_previous_run() -> None:
    driver = ScheduleDriver("replace")
    driver.fire_next()
    first = driver.live()[0].id
    driver.fire_next()
    assert [task.id for task in driver.live()] != [first]
    record = driver.log.machine.tombstones[first].record
    assert record is not None
    assert (str(record.state), record.reason) == ("cancelled", "replaced")


def test_queue_policy_runs_occurrences_in_order_up_to_limit() -> None:
    driver = ScheduleDriver("queue")
    for _ in range(103):
        driver.fire_next()
    schedule = driver.schedule
    assert (len(driver.live()), len(schedule.waiting), schedule.skipped) == (1, 100, 2)
    driver.log.cancel(1)
    (task,) = driver.live()
    assert task.options is not None
    assert task.options.occurrence_ms == START_MS + 2 * EVERY_MS
    check_invariants(driver.log.machine)


def test_manual_trigger_respects_overlap_policy_unless_forced() -> None:
    driver = ScheduleDriver("skip")
    driver.log.done(driver.trigger())
    driver.log.rejected(driver.trigger(), "overlaps")
    driver.log.done(driver.trigger(forced=True))
    assert (len(driver.live()), driver.schedule.triggered) == (2, 2)


@pytest.mark.parametrize("overlap", ["allow", "skip", "queue", "replace"])
def test_forced_trigger_is_rejected_when_schedule_has_too_many_unfinished_tasks(overlap: Overlap) -> None:
    driver = ScheduleDriver(overlap)
    for _ in range(MAX_LIVE):
        driver.log.done(driver.trigger(forced=True))
    driver.log.rejected(driver.trigger(forced=True), "overlaps")
    assert len(driver.live()) == MAX_LIVE


def test_schedule_does_not_advance_if_creating_its_task_is_rejected() -> None:
    from quorate.consensus.protocol.commands import Limits, SetLimits

    driver = ScheduleDriver()
    driver.log.done(SetLimits(Limits(live_tasks=0)))
    at_ms = driver.schedule.next_ms
    outcome = driver.fire_next()
    assert isinstance(outcome, Refused)
    assert outcome.reason == "too_many_tasks"
    assert driver.schedule.next_ms == at_ms


@pytest.mark.parametrize("seed", range(4))
def test_occurrence_creates_at_most_one_task_with_competing_leaders(seed: int) -> None:
    rng, driver = Random(seed), ScheduleDriver("allow")
    seen: list[Command] = []
    occurrences: list[int] = []
    for _ in range(400):
        driver.log.wall_ms += rng.choice((0, 300, 1_000, 5_000))
        if rng.random() < 0.6 and not driver.schedule.paused:
            seen.append(driver.fire())
        if seen and rng.random() < 0.7:
            driver.log.do(rng.choice(seen[-6:]))
        roll = rng.random()
        if roll < 0.05:
            driver.log.done(PauseSchedule("shop", "report"))
        elif roll < 0.15:
            now_ms = driver.log.wall_ms // EVERY_MS * EVERY_MS
            driver.log.do(ResumeSchedule("shop", "report", driver.schedule.generation, now_ms))
        elif roll < 0.2:
            rule = rng.choice(("every 1s", "every 2s"))
            driver.log.do(driver.set_command("allow", driver.log.wall_ms // EVERY_MS * EVERY_MS, rule))
        elif roll < 0.5 and driver.live():
            driver.log.done(Cancel(rng.choice(driver.live()).id))
    for change in driver.log.changes:
        for event in change.events:
            if isinstance(event, TaskEvent) and event.kind == "submitted":
                options = event.record.options
                occurrences += [options.occurrence_ms] if options is not None and options.occurrence_ms else []
    assert len(occurrences) > 30
    assert len(occurrences) == len(set(occurrences))
    check_invariants(driver.log.machine)


def test_schedule_count_is_limited() -> None:
    driver = ScheduleDriver()
    driver.log.machine._store.schedules.records.update(
        {("x", f"s{n}"): driver.schedule for n in range(10_000)}  # Fill the table directly, for speed.
    )
    outcome = driver.log.do(SetSchedule("y", "one-more", ScheduleSpec("every 1s", "UTC", TEMPLATE), START_MS))
    assert isinstance(outcome, Refused)
    assert outcome.reason == "too_many_schedules"
    assert not isinstance(outcome, Done)


def test_scheduled_task_uses_current_config() -> None:
    driver = ScheduleDriver()
    log, next_ms = driver.log, driver.schedule.next_ms
    spec = ScheduleSpec("every 1s", "UTC", TEMPLATE, overlap="allow", config="c", overrides=("retry",))
    log.rejected(driver.fire_of(spec), "unknown_config", "config")
    assert "config 'c' does not exist" in str(log.machine.schedules.problem_of(driver.schedule))
    for timeout_ms in (60_000, 90_000):
        (version,) = log.done(PutConfig("c", TaskConfig(timeout_ms=timeout_ms, retries=3)))
        assert log.machine.schedules.problem_of(driver.schedule) == ""
        log.wait(max(0, driver.schedule.next_ms - log.wall_ms))
        log.done(driver.fire())
        task = log.task(driver.last_number)
        assert (task.timeout_ms, task.retry, task.options and task.options.config) == (timeout_ms, None, f"c@{version}")
    assert driver.schedule.next_ms > next_ms
    check_invariants(log.machine)
