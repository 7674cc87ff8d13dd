"""Recurring tasks in the state, beside a dumb simulator of the overlap rules."""

from dataclasses import dataclass, field
from random import Random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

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
from quorate.consensus.protocol.commands.configs import PutConfig
from quorate.consensus.protocol.events import OccurrenceEvent, TaskEvent
from quorate.scheduling.cron.schedule import Overlap, ScheduleSpec
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.task import NewTask, Task, TaskId, TaskOptions
from quorate.scheduling.model.types import MAX_MS
from tests.consensus.fsm.harness import START_MS, LogHarness, check_invariants, id_of

EVERY_MS = 1_000
TEMPLATE = NewTask(TaskId(""), "h", b'{"n":1}', priority=3, options=TaskOptions(at_deadline="cancel"))


class ScheduleDriver:
    """A log with one schedule, and somebody who fires its occasions."""

    def __init__(self, overlap: Overlap = "allow") -> None:
        self.log = LogHarness()
        self.minted = 0
        self.log.done(self.set_command(overlap, START_MS + EVERY_MS))

    def set_command(self, overlap: Overlap, next_ms: int, rule: str = "every 1s") -> SetSchedule:
        return SetSchedule("shop", "report", ScheduleSpec(rule, "UTC", TEMPLATE, overlap=overlap), next_ms)

    def fire_of(self, asked: ScheduleSpec) -> FireSchedule:
        """The next occasion of another rule, when it has come."""
        self.log.done(SetSchedule("shop", "report", asked, self.schedule.next_ms))
        self.log.wait(max(0, self.schedule.next_ms - self.log.wall_ms))
        return self.fire()

    def new_id(self) -> TaskId:
        self.minted += 1
        return id_of(self.minted)

    @property
    def schedule(self) -> ScheduleRecord:
        found = self.log.machine.schedules.get("shop", "report")
        assert found is not None
        return found

    def fire(self) -> FireSchedule:
        """What a leader would propose for the next occasion."""
        schedule = self.schedule
        due_ms = schedule.next_ms
        return FireSchedule("shop", "report", schedule.generation, due_ms, due_ms, due_ms + EVERY_MS, self.new_id())

    def fire_next(self) -> Applied:
        """The next occasion comes and fires."""
        self.log.wall_ms = max(self.log.wall_ms, self.schedule.next_ms)
        return self.log.do(self.fire())

    def trigger(self, *, forced: bool = False, key: str = "") -> TriggerSchedule:
        return TriggerSchedule("shop", "report", self.new_id(), forced, key)

    def live(self) -> list[Task]:
        return list(self.log.machine.tasks.values())


def test_an_occasion_creates_the_task_that_was_asked_for() -> None:
    fires = ScheduleDriver()
    fires.fire_next()
    (task,) = fires.live()
    assert (task.handler, task.args, task.namespace, task.priority) == ("h", b'{"n":1}', "shop", 3)
    assert task.options == TaskOptions(at_deadline="cancel", schedule="shop/report", occasion_ms=START_MS + EVERY_MS)
    assert (fires.schedule.fired, fires.schedule.last_task) == (1, task.id)


def test_an_occasion_fires_once_however_often_and_by_whom_it_is_proposed() -> None:
    fires = ScheduleDriver()
    fires.log.wait(EVERY_MS)
    first, second = fires.fire(), fires.fire()
    fires.log.done(first)
    fires.log.rejected(second, "decided")
    assert len(fires.live()) == 1


def test_a_deadline_beyond_all_times_is_the_last_of_them_so_that_a_snapshot_can_be_read() -> None:
    fires = ScheduleDriver()
    far = msgspec.structs.replace(fires.set_command("allow", START_MS + EVERY_MS).spec, deadline_after_ms=MAX_MS)
    fires.log.done(SetSchedule("shop", "report", far, START_MS + EVERY_MS))
    fires.fire_next()
    assert fires.log.task(1).deadline_ms == MAX_MS
    check_invariants(fires.log.machine)


def test_nothing_fires_before_its_time() -> None:
    fires = ScheduleDriver()
    fires.log.rejected(fires.fire(), "too_early")


def test_what_was_reckoned_for_an_earlier_form_of_the_schedule_is_refused() -> None:
    fires = ScheduleDriver()
    fires.log.wait(EVERY_MS)
    old = fires.fire()
    fires.log.done(fires.set_command("skip", START_MS + EVERY_MS))
    fires.log.rejected(old, "decided")


def test_a_change_of_what_is_run_keeps_the_next_occasion_and_a_change_of_the_rule_brings_none_back() -> None:
    fires = ScheduleDriver()
    fires.fire_next()
    at_ms = fires.schedule.next_ms
    fires.log.done(fires.set_command("skip", START_MS + 77))
    assert fires.schedule.next_ms == at_ms
    fires.log.done(fires.set_command("allow", START_MS + EVERY_MS, rule="every 500ms"))
    fires.log.done(fires.fire())
    assert len(fires.live()) == 1, "that occasion has fired already, under the old rule"


def test_a_paused_schedule_fires_nothing_and_goes_on_with_what_comes_after_its_pause() -> None:
    fires = ScheduleDriver()
    fires.log.wait(EVERY_MS)
    proposed = fires.fire()
    fires.log.done(PauseSchedule("shop", "report"))
    fires.log.rejected(proposed, "decided")
    assert fires.log.machine.schedules.next_ms() is None
    later = START_MS + 9 * EVERY_MS
    fires.log.rejected(ResumeSchedule("shop", "report", 1, later), "conflict")
    fires.log.done(ResumeSchedule("shop", "report", fires.schedule.generation, later))
    assert fires.log.machine.schedules.next_ms() == later


def test_a_dropped_schedule_is_forgotten_and_its_live_task_goes_on() -> None:
    fires = ScheduleDriver("queue")
    fires.fire_next()
    fires.fire_next()
    fires.log.done(DeleteSchedule("shop", "report"))
    fires.log.rejected(DeleteSchedule("shop", "report"), "not_found")
    assert len(fires.live()) == 1
    fires.log.cancel(1)
    assert not fires.live()
    check_invariants(fires.log.machine)


def test_skip_counts_what_it_skips() -> None:
    fires = ScheduleDriver("skip")
    fires.fire_next()
    fires.fire_next()
    assert (len(fires.live()), fires.schedule.skipped) == (1, 1)


def occurrence_events(log: LogHarness) -> list[tuple[str, str, int, int]]:
    events = [event for change in log.changes for event in change.events if isinstance(event, OccurrenceEvent)]
    return [(event.kind, f"{event.namespace}/{event.schedule}", event.occasion_ms, event.count) for event in events]


def test_what_is_skipped_or_missed_is_told_with_its_occasion() -> None:
    fires = ScheduleDriver("skip")
    fires.fire_next()
    assert occurrence_events(fires.log) == []
    second_ms = fires.schedule.next_ms
    fires.fire_next()
    third_ms = fires.schedule.next_ms
    fires.log.wall_ms = third_ms + 10 * EVERY_MS
    late = msgspec.structs.replace(fires.fire(), fires_ms=0, next_ms=third_ms + 11 * EVERY_MS, missed=11)
    fires.log.done(late)
    assert occurrence_events(fires.log) == [
        ("skipped", "shop/report", second_ms, 1),
        ("missed", "shop/report", third_ms, 11),
    ]


def test_replace_cancels_what_lives_and_says_why() -> None:
    fires = ScheduleDriver("replace")
    fires.fire_next()
    first = fires.live()[0].id
    fires.fire_next()
    assert [task.id for task in fires.live()] != [first]
    record = fires.log.machine.tombstones[first].record
    assert record is not None
    assert (str(record.state), record.reason) == ("cancelled", "replaced by the next occasion")


def test_a_queued_occasion_begins_when_the_one_before_it_has_ended_and_the_line_is_bounded() -> None:
    fires = ScheduleDriver("queue")
    for _ in range(103):
        fires.fire_next()
    schedule = fires.schedule
    assert (len(fires.live()), len(schedule.waiting), schedule.skipped) == (1, 100, 2)
    fires.log.cancel(1)
    (task,) = fires.live()
    assert task.options is not None
    assert task.options.occasion_ms == START_MS + 2 * EVERY_MS
    check_invariants(fires.log.machine)


def test_a_trigger_obeys_the_overlap_rule_unless_forced_and_is_repeated_in_safety() -> None:
    fires = ScheduleDriver("skip")
    (task,) = fires.log.done(fires.trigger(key="k"))
    assert fires.log.done(fires.trigger(key="k")) == [task]
    fires.log.rejected(fires.trigger(), "overlaps")
    fires.log.done(fires.trigger(forced=True))
    assert (len(fires.live()), fires.schedule.triggered) == (2, 2)


@pytest.mark.parametrize("overlap", ["allow", "skip", "queue", "replace"])
def test_a_trigger_that_could_create_nothing_is_refused_even_if_forced(overlap: Overlap) -> None:
    """It is not answered as if it had been done."""
    fires = ScheduleDriver(overlap)
    for _ in range(MAX_LIVE):
        fires.log.done(fires.trigger(forced=True))
    fires.log.rejected(fires.trigger(forced=True), "overlaps")
    assert len(fires.live()) == MAX_LIVE


def test_an_occasion_that_a_limit_refuses_stays_the_next_one() -> None:
    from quorate.consensus.protocol.commands import Limits, SetLimits

    fires = ScheduleDriver()
    fires.log.done(SetLimits(Limits(live_tasks=0)))
    at_ms = fires.schedule.next_ms
    outcome = fires.fire_next()
    assert isinstance(outcome, Refused)
    assert outcome.reason == "too_many_tasks"
    assert fires.schedule.next_ms == at_ms


# --- the simulator ------------------------------------------------------------------------------------------------


@dataclass
class OverlapModel:
    """The overlap rules by the words of the guide."""

    overlap: Overlap
    live: list[int] = field(default_factory=list)
    queued: list[int] = field(default_factory=list)

    def occur(self, number: int, *, forced: bool = False) -> None:
        if (not self.live and not self.queued) or self.overlap == "allow" or forced:
            self.live.append(number)
        elif self.overlap == "queue":
            self.queued.append(number)
        elif self.overlap == "replace":
            self.live = [number]

    def ended(self, number: int) -> None:
        self.live.remove(number)
        if not self.live and self.queued:
            self.live.append(self.queued.pop(0))


@settings(deadline=None)
@given(st.sampled_from(["allow", "skip", "queue", "replace"]), st.lists(st.integers(0, 9), max_size=30))
def test_what_lives_after_any_occasions_and_ends_is_what_the_overlap_rule_says(
    overlap: Overlap, choices: list[int]
) -> None:
    fires, model = ScheduleDriver(overlap), OverlapModel(overlap)
    for choice in choices:
        if choice < 5:
            fires.fire_next()
            model.occur(fires.minted)
        elif choice < 6:
            fires.log.do(fires.trigger(forced=True))
            model.occur(fires.minted, forced=True)
        elif model.live:
            number = model.live[choice % len(model.live)]
            fires.log.done(Cancel(id_of(number)))
            model.ended(number)
        assert [task.id for task in fires.live()] == [id_of(number) for number in model.live]
    check_invariants(fires.log.machine)


@pytest.mark.parametrize("seed", range(4))
def test_whatever_leaders_propose_no_occasion_has_two_tasks(seed: int) -> None:
    """Several that hold themselves for the leader, late, doubled, on what they saw long ago; changes in between."""
    chance, fires = Random(seed), ScheduleDriver("allow")
    seen: list[Command] = []
    occasions: list[int] = []
    for _ in range(400):
        fires.log.wall_ms += chance.choice((0, 300, 1_000, 5_000))
        if chance.random() < 0.6 and not fires.schedule.paused:
            seen.append(fires.fire())
        if seen and chance.random() < 0.7:
            fires.log.do(chance.choice(seen[-6:]))
        roll = chance.random()
        if roll < 0.05:
            fires.log.done(PauseSchedule("shop", "report"))
        elif roll < 0.15:
            now_ms = fires.log.wall_ms // EVERY_MS * EVERY_MS
            fires.log.do(ResumeSchedule("shop", "report", fires.schedule.generation, now_ms))
        elif roll < 0.2:
            rule = chance.choice(("every 1s", "every 2s"))
            fires.log.do(fires.set_command("allow", fires.log.wall_ms // EVERY_MS * EVERY_MS, rule))
        elif roll < 0.5 and fires.live():
            fires.log.done(Cancel(chance.choice(fires.live()).id))
    for change in fires.log.changes:
        for event in change.events:
            if isinstance(event, TaskEvent) and event.kind == "submitted":
                terms = event.record.options
                occasions += [terms.occasion_ms] if terms is not None and terms.occasion_ms else []
    assert len(occasions) > 30
    assert len(occasions) == len(set(occasions))
    check_invariants(fires.log.machine)


def test_a_full_table_of_schedules_refuses_one_more() -> None:
    fires = ScheduleDriver()
    fires.log.machine._store.schedules.records.update(
        {("x", f"s{n}"): fires.schedule for n in range(10_000)}  # stands for records that came one by one
    )
    outcome = fires.log.do(SetSchedule("y", "one-more", ScheduleSpec("every 1s", "UTC", TEMPLATE), START_MS))
    assert isinstance(outcome, Refused)
    assert outcome.reason == "too_many_schedules"
    assert not isinstance(outcome, Done)


def test_each_task_of_a_schedule_follows_its_configuration_as_it_is_then() -> None:
    """But for what the task says itself. Without the configuration nothing comes about, and it is said why."""
    made = ScheduleDriver()
    log, next_ms = made.log, made.schedule.next_ms
    asked = ScheduleSpec("every 1s", "UTC", TEMPLATE, overlap="allow", config="c", overrides=("retry",))
    log.rejected(made.fire_of(asked), "unknown_config", "config")
    assert "there is no configuration 'c'" in log.machine.schedules.problem_of(made.schedule)
    for timeout_ms in (60_000, 90_000):
        (version,) = log.done(PutConfig("c", TaskConfig(timeout_ms=timeout_ms, retries=3)))
        assert log.machine.schedules.problem_of(made.schedule) == ""
        log.wait(max(0, made.schedule.next_ms - log.wall_ms))
        log.done(made.fire())
        task = log.task(made.minted)
        assert (task.timeout_ms, task.retry, task.options and task.options.config) == (timeout_ms, None, f"c@{version}")
    assert made.schedule.next_ms > next_ms
    check_invariants(log.machine)
