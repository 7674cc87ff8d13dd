"""The rules for what an operator sees: filtered lists of tasks, and what each workflow or schedule waits for."""

from collections.abc import Callable, Iterator
from typing import Any

from quorate.consensus.fsm import LAST_SEQ, TaskFilter
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import BLOCKED, READY, RUNNING, SCHEDULED, Model, TaskModel
from quorate.netsim.rules.rule import Rule
from quorate.scheduling.model.types import TaskId

MAX_LISTED = 20
"""A cluster with more unfinished tasks is not checked, which would take too long."""
PAGE_TASKS = 2


def _is_waiting(task: TaskModel) -> bool:
    return task.state in (BLOCKED, SCHEDULED) and task.suspended_at is not None and not task.hold


CRITERIA: dict[str, Callable[[Model, TaskModel], Any]] = {
    "namespace": lambda _, task: task.request.namespace,
    "queue": lambda _, task: task.request.queue,
    "handler": lambda _, task: task.request.handler,
    "state": lambda _, task: task.state,
    "reason": lambda _, task: task.state is not READY and task.reason,
    "schedule": lambda _, task: task.options.schedule,
    "parent": lambda _, task: task.parent,
    "root": lambda model, task: task.parent and model.find_root(task).id,
    "ids": lambda _, task: frozenset([task.id]),
    "waiting": lambda _, task: _is_waiting(task),
}
"""For some fields of `TaskFilter`, the value that selects a task. A false value selects nothing."""


class Listings(Rule):
    """A list has exactly the matching tasks, and a held task is shown for everything that it keeps waiting."""

    guarantee = "F10"

    def on_event(self, event: Event) -> None:
        if isinstance(event, TaskEvent) and event.kind == "failed" and not self.model.tasks[event.task].was_adopted:
            task, is_listed = self.model.tasks[event.task], TaskFilter(open_failures=True).matches(event.record)
            is_handled = task.failed_while_awaited or task.is_superseded
            self.require(is_listed != is_handled, "the list of open failures is wrong about task {}", task.id)

    def when_settled(self) -> None:
        model = self.model
        live = sorted(model.live.values(), key=lambda task: -task.seq)
        if not 0 < len(live) <= MAX_LISTED or any(task.was_adopted for task in live):
            return
        # One task and one criterion per log entry keep the check cheap.
        index = model.store.now.index
        name, value_of = list(CRITERIA.items())[index % len(CRITERIA)]
        task = live[index // len(CRITERIA) % len(live)]
        if value := value_of(model, task):
            expected = [each.id for each in live if value_of(model, each) == value]
            # The reason of a ready task depends on the peers, and the rules for claims check it.
            listed = self._list(TaskFilter(**{name: value}))
            found = [each for each in listed if name != "reason" or model.live[each].state is not READY]
            self.require(found == expected, "the filter {}={} selects {} instead of {}", name, value, found, expected)
        self._check_waits(task, live)

    def _list(self, task_filter: TaskFilter) -> Iterator[TaskId]:
        below: int | None = LAST_SEQ
        while below is not None:
            page = self.model.machine.select_newest(task_filter, below, PAGE_TASKS, 2 * PAGE_TASKS)
            self.require(len(page.tasks) <= PAGE_TASKS, "a page has {} tasks", len(page.tasks))
            yield from (task.id for task in page.tasks)
            below = page.stopped_at

    def _check_waits(self, task: TaskModel, live: list[TaskModel]) -> None:
        model, machine = self.model, self.model.machine
        record, caller = machine.tasks[task.id], model.find_caller(task)
        self.require(machine.workflows.is_waiting(record) == _is_waiting(task), "task {} shows the wrong wait", task.id)
        is_woken = caller is not None and not caller.hold and (caller.state is RUNNING or _is_waiting(caller))
        is_right = is_woken == (machine.workflows.waiting_parent(record) is not None)
        self.require(is_right, "the end of task {} is predicted to wake the wrong workflow", task.id)
        held = [each for each in live if each.is_held]
        readable = [each for each in held if each.request.namespace == task.request.namespace]
        shown = {each.id for each in machine.holds.descendants(record, task.request.namespace.__eq__)}
        expected = {each.id for each in readable if task in self._iter_waiting(each)}
        self.require(shown == expected, "workflow {} must show the held tasks {}", task.id, expected)
        blocked = list(machine.holds.blocked_schedules(bool))
        namespace, _, name = task.options.schedule.partition("/")
        own = machine.schedules.get(namespace, name)
        if own and (task in held or expected) and not (own.paused or task.awaits_turn):
            is_shown = any(each.schedule is own for each in blocked)
            self.require(is_shown or own.spec.overlap in ("allow", "replace"), "schedule {} skips unnoticed", name)
        for schedule, run, cause in blocked:
            waiting = [model.tasks[cause.id], *self._iter_waiting(model.tasks[cause.id])]
            is_right = waiting[0] in held and model.tasks[run] in waiting
            self.require(is_right, "schedule {} is shown as blocked by task {}", schedule.name, cause.id)

    def _iter_waiting(self, task: TaskModel) -> Iterator[TaskModel]:
        """Yield the workflows that wait for a task, directly or through their children."""
        while task.parent and (parent := self.model.tasks.get(task.parent)):
            if task.id not in parent.journal.children and task.id not in parent.abandoned:
                return
            yield (task := parent)
