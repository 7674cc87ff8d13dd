"""Deliberate bugs in cron schedules."""

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.records.schedules import ScheduleRecord, ScheduleSource
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import schedules
from quorate.consensus.protocol.commands import FireSchedule
from quorate.scheduling.cron.schedule import QueuedOccurrence, ScheduleSpec
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def fire_occurrence_on_every_proposal(patch: Patcher) -> None:
    """Create a task on every request to fire a schedule, even if the requested run is not the next one due."""

    def mutated(store: Store, command: FireSchedule) -> None:
        schedule = store.schedules.records.get((command.namespace, command.name))
        if schedule is not None:
            with store.schedules.edit(schedule):
                schedule.next_ms, schedule.last_ms = command.due_ms, 0
        schedules.fire(store, command)

    patch.setitem(dispatch.APPLY, FireSchedule, mutated)


def apply_declaration_on_every_restart(patch: Patcher) -> None:
    """Make a peer's definition of a schedule the newest one whenever the peer opens a session."""

    def mutated(store: Store, schedule: ScheduleRecord, peer: str, spec: ScheduleSpec) -> None:
        others = [source for source in schedule.sources if source.peer != peer]
        schedules._set_sources(store, schedule, [*others, ScheduleSource(peer, spec, store.now.index)])

    patch.setattr(schedules, "_put_source", mutated)


def recreate_schedule_on_restart(patch: Patcher) -> None:
    """Discard a declared schedule's pause and next run whenever a peer advertises it."""
    put_source = schedules._put_source

    def mutated(store: Store, schedule: ScheduleRecord, peer: str, spec: ScheduleSpec) -> None:
        with store.schedules.edit(schedule):
            schedule.paused, schedule.next_ms, schedule.starts_ms = False, 0, store.wall_ms
        put_source(store, schedule, peer, spec)

    patch.setattr(schedules, "_put_source", mutated)


def keep_undeclared_schedule(patch: Patcher) -> None:
    """Keep a peer's declaration after its code has stopped declaring the schedule."""
    patch.setattr(schedules, "_withdraw", always(None))


def replace_run_without_waiting(patch: Patcher) -> None:
    """Create the next run of a schedule with the policy `replace` as soon as the earlier one is asked to cancel."""
    replace_runs = schedules._replace_runs

    def mutated(store: Store, schedule: ScheduleRecord, occurrence: QueuedOccurrence) -> None:
        replace_runs(store, schedule, occurrence)
        if schedule.waiting:
            schedules.release_queued(store, schedule)

    patch.setattr(schedules, "_replace_runs", mutated)


def ignore_remains_of_ended_run(patch: Patcher) -> None:
    """Treat a run as ended when its task has finished, although its handler or its children are still running."""
    patch.setattr(schedules, "unfinished_runs", schedules.live_tasks)


def start_retried_run_without_waiting(patch: Patcher) -> None:
    """Start the manual retry of a run at once, although its schedule forbids overlaps and has another run."""
    patch.setattr(Store, "forbids_overlap", always(False))
