"""Deliberate bugs in cron schedules."""

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import schedules
from quorate.consensus.protocol.commands import FireSchedule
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
