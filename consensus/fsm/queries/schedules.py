"""What may be read of the recurring tasks."""

from collections.abc import Iterator

from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.schedules import validate_next
from quorate.scheduling.model.task import TaskId


class ScheduleQueries:
    """A view of the replicated schedules; read-only."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.records = store.schedules.records
        """By namespace and name."""

    def get(self, namespace: str, name: str) -> ScheduleRecord | None:
        return self._store.schedules.records.get((namespace, name))

    def in_namespace(self, namespace: str) -> list[ScheduleRecord]:
        """By name; all namespaces for ""."""
        records = self._store.schedules.records
        return [records[key] for key in sorted(records) if not namespace or key[0] == namespace]

    def live(self, schedule: ScheduleRecord) -> list[TaskId]:
        """Its live tasks, oldest first."""
        tasks = self._store.tasks.records
        return sorted(self._store.schedule_index.live.get(schedule.full_name, ()), key=lambda task: tasks[task].seq)

    def problem_of(self, schedule: ScheduleRecord) -> str:
        """Why it stands still, or why its last occasion created no task; "" if all is well."""
        refused = None if schedule.problem else validate_next(self._store, schedule)
        return schedule.problem if refused is None else f"{refused.reason}: {refused.detail}"

    def next_ms(self) -> int | None:
        """The earliest occasion of any."""
        due = self._store.schedule_index.due
        return due[0][0] if due else None

    def stuck(self) -> list[ScheduleRecord]:
        """Those whose next occasion could not be reckoned, by name."""
        records = self._store.schedules.records
        return [records[address] for address in sorted(self._store.schedule_index.stopped) if records[address].problem]

    def due(self, wall_ms: int) -> Iterator[ScheduleRecord]:
        """Those whose next occasion has come, the earliest first."""
        records = self._store.schedules.records
        for at_ms, namespace, name in self._store.schedule_index.due:
            if at_ms > wall_ms:
                return
            yield records[namespace, name]
