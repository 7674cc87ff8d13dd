"""The rules for what peers read from the state machine, to answer a client or to start an attempt."""

from collections import Counter, defaultdict

from quorate.consensus.fsm.tasks import releases
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import FAILED, HELD, READY, RUNNING, SUCCEEDED, Model, TaskModel
from quorate.netsim.rules.rule import Contract, Rule, contract
from quorate.scheduling.model.declaration import Declaration, accepts_arguments
from quorate.scheduling.model.failures import list_skip_causes
from quorate.scheduling.model.lifecycle import DEPENDENCY_FAILED
from quorate.scheduling.model.task import Task, UniqueKey
from quorate.scheduling.model.types import TaskId


class Queries(Rule):
    """A lookup finds the task that the commands have left there, and an attempt receives the right inputs."""

    guarantee = "guarantees 5 and 12"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._replaced_types: defaultdict[str, list[tuple[int, Declaration]]] = defaultdict(list)
        """The earlier declarations of each handler, each with the `seq` of the last task before its replacement."""

    @contract(c.OpenSession, c.ExpireDeclarations, c.ActivateShard, c.RecordOwners, c.TransferNamespace)
    def deploy(self, _command: object) -> Contract:
        store = self.model.store
        earlier = [store.declaration_of(name) for name in store.handlers.records]
        yield {}
        for old in filter(None, earlier):
            if (new := store.declaration_of(old.name)) and new.types_digest != old.types_digest:
                self._replaced_types[old.name].append((store.now.seq, old))

    def on_event(self, event: Event) -> None:
        if not isinstance(event, TaskEvent):
            return
        task = self.model.tasks[event.task]
        record = self.model.store.tasks.records.get(task.id)
        if event.kind == "failed" and task.reason.startswith(DEPENDENCY_FAILED) and not task.was_adopted:
            self._check_skipped(task, event.record)
        if record is None or task.was_adopted or task.is_failing:
            return
        if event.kind == "submitted":
            self._check_origin(task, record)
        elif event.kind == "running" and record.types_digest:
            self._check_expected_types(task, record)
        if event.kind == "running" and task.request.after and not task.has_journal:
            results = {each.id: each.result for each in self.model.iter_dependencies(task) if each.state is SUCCEEDED}
            is_right = self.model.machine.results_for(record) == results
            self.require(is_right, "task {} does not receive the results of its dependencies", task.id)

    def _check_origin(self, task: TaskModel, record: Task) -> None:
        """Check a new task's root, and the types by which a worker tells a deploy from invalid arguments."""
        model, root = self.model, self.model.find_root(task)
        self.require(not record.lineage or record.lineage.root == root.id, "task {} has the wrong root", task.id)
        declared = model.store.declaration_of(record.handler)
        # A run for unread signals has the types with which the oldest of them was sent.
        if declared and (declared.is_workflow or model.find_caller(task)) and not task.journal.inbox:
            self.require(record.types_digest == declared.types_digest, "task {} lacks its handler's types", task.id)

    def _check_expected_types(self, task: TaskModel, record: Task) -> None:
        """A workflow may have written a call's arguments for any types that the handler has had since its start."""
        root = task
        while caller := self.model.find_caller(root):
            root = caller
        replaced = self._replaced_types[record.handler][-releases.MAX_REPLACED_TYPES :]
        fitting = [old for seq, old in replaced if seq >= root.seq and accepts_arguments(old, record.args)]
        is_right = not fitting or self.model.machine.find_expected_types(record) == fitting[0].types_digest
        self.require(is_right, "a worker cannot tell that a deploy has changed the types of task {}", task.id)

    def _check_skipped(self, task: TaskModel, record: Task) -> None:
        """A skipped task names the failure in its namespace that has caused this, so that a bulk retry finds it."""
        cause = self.model.store.find_task(TaskId(task.reason.removeprefix(DEPENDENCY_FAILED)))
        if cause is not None and cause.state is FAILED and not task.was_retried:  # A retry keeps its earlier causes.
            is_named = bool(list_skip_causes(record))
            self.require(is_named == (cause.namespace == record.namespace), "task {} has the wrong causes", task.id)

    def _check_counts(self) -> None:
        machine = self.model.machine
        states = defaultdict[str, Counter[str]](Counter)
        for task in self.model.live.values():
            states[task.request.namespace][task.state or ""] += 1
        self.require(machine.live_namespaces == sorted(states), "the namespaces with tasks are not {}", sorted(states))
        for name, counts in states.items():
            shown = machine.live_in(name), machine.ready_in(name), machine.running_in(name)
            is_right = shown == (counts.total(), counts[READY], counts[RUNNING])
            self.require(is_right and machine.queues.totals(name, None) == counts, "namespace {} is miscounted", name)

    def when_settled(self) -> None:
        model, machine = self.model, self.model.machine
        self._check_counts()
        held = [task for task in model.live.values() if task.state is HELD and task.reason]
        for reason in {task.reason for task in held}:
            expected = {task.id for task in held if task.reason == reason}
            self.require(
                set(machine.list_held(reason)) == expected, "the tasks held as {} are not {}", reason, expected
            )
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
