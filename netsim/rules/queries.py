"""The rules for what peers read from the state machine, to answer a client or to start an attempt."""

from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import SUCCEEDED, TaskModel
from quorate.netsim.rules.rule import Rule
from quorate.scheduling.model.task import Task, UniqueKey


class Queries(Rule):
    """A lookup finds the task that the commands have left there, and an attempt receives the right inputs."""

    guarantee = "guarantees 5 and 12"

    def on_event(self, event: Event) -> None:
        if not isinstance(event, TaskEvent):
            return
        task = self.model.tasks[event.task]
        record = self.model.store.tasks.records.get(task.id)
        if record is None or task.was_adopted or task.is_failing:
            return
        if event.kind == "submitted":
            self._check_origin(task, record)
        elif event.kind == "running" and task.request.after and not task.has_journal:
            results = {each.id: each.result for each in self.model.iter_dependencies(task) if each.state is SUCCEEDED}
            is_right = self.model.machine.results_for(record) == results
            self.require(is_right, "task {} does not receive the results of its dependencies", task.id)

    def _check_origin(self, task: TaskModel, record: Task) -> None:
        """Check a new task's root, and the types by which a worker tells a deploy from invalid arguments."""
        model, root = self.model, task
        while root.parent is not None and root.parent in model.tasks:
            root = model.tasks[root.parent]
        self.require(not record.lineage or record.lineage.root == root.id, "task {} has the wrong root", task.id)
        declared = model.store.declaration_of(record.handler)
        # A run for unread signals has the types with which the oldest of them was sent.
        if declared and (declared.is_workflow or model.find_caller(task)) and not task.journal.inbox:
            self.require(record.types_digest == declared.types_digest, "task {} lacks its handler's types", task.id)

    def when_settled(self) -> None:
        model, machine = self.model, self.model.machine
        for key in {task.unique_key for task in model.live.values() if task.unique_key}:
            self._check_unique_key(key)
        for task in model.live.values():
            dependents = {each.id for each in machine.dependents_of(task.id)}
            self.require(dependents == set(model.dependents.get(task.id, ())), "task {} lacks a dependent", task.id)
            if task.request.key:
                is_found = machine.by_key(task.request.namespace, task.request.key) == task.id
                self.require(is_found, "task {} is not found by its idempotency key", task.id)
        for peer in model.sessions:
            running = {task for task, attempt in model.running.items() if attempt.peer == peer}
            self.require({each.id for each in machine.running_on(peer)} == running, "peer {} has other tasks", peer)

    def _check_unique_key(self, key: UniqueKey) -> None:
        """A request that names a unique key reaches the run that can read a signal, and otherwise the latest holder."""
        model = self.model
        latest = [task for task in model.list_key_holders(key) if not task.awaits_turn][-1]
        is_workflow = model.machine.workflows.is_workflow(model.store.tasks.records[latest.id])
        expected = (model.find_receiver(key) if is_workflow else None) or latest
        self.require(model.machine.by_unique_key(key) == expected.id, "the key {} misses task {}", key, expected.id)
