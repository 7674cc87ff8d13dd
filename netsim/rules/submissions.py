"""The rules for creating tasks: idempotency keys, unique keys, debouncing, limits and staged tasks."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from quorate.consensus.fsm.idempotency import find_key_use
from quorate.consensus.fsm.store import throttles
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules import signals
from quorate.netsim.rules.model import HELD, KeyUse, Model, TaskModel
from quorate.netsim.rules.outcomes import change
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, add_rejections, contract, permitted_if
from quorate.scheduling.model.declaration import apply_declaration
from quorate.scheduling.model.options import DEFAULT_OPTIONS
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, UniqueKey, live_bytes_of, unique_key_of
from quorate.scheduling.model.types import MAX_MS, TaskId
from quorate.scheduling.policy.graph import find_cycle

DECLARED_OPTIONS = ("total_timeout_ms", "requires", "where", "prefer", "on_failure")
"""The options that a manual retry takes from the handler's current declaration."""
DEBOUNCED_FIELDS = (
    "args", "options", "labels", "retry", "queue", "priority", "principal", "timeout_ms", "deadline_ms",
)  # fmt: skip
TOKEN = 1_000


class Plan(Struct):
    """What a request must do with its tasks, unless it is rejected."""

    model: Model
    lookup_index: int
    ending: str = ""
    """The task whose result is committed with the request, so that its unique key is free."""
    repeated: Mapping[TaskId, TaskModel] | None = None
    """If a workflow makes the request, its earlier calls that run again."""
    rejections: Rejections = {}
    ids: list[TaskId] = []
    new: dict[TaskId, NewTask] = {}
    aliases: dict[TaskId, TaskId] = {}
    keys: dict[tuple[str, str], KeyUse] = {}
    unique_keys: dict[UniqueKey, TaskId] = {}
    replacements: dict[TaskId, NewTask] = {}
    debounced: list[NewTask] = []
    """All that are merged into other tasks. Only the last for each task is among the `replacements`."""
    signals: list[tuple[NewTask, TaskId]] = []

    def reject(self, code: str, applies: bool | None = True) -> None:
        add_rejections(self.rejections, {code: applies})

    def add(
        self, tasks: Sequence[NewTask], found: Iterable[c.FinishedDependency], *, is_only_child: bool = False
    ) -> None:
        self.reject("stale_lookup", permitted_if(self.model.is_lookup_stale(self.lookup_index)))
        for new in tasks:
            original = self._find_by_key(new) if new.key else None
            if original is None:
                original = self._add_new(new)
            self.ids.append(original)
            if original != new.id:
                self.aliases[new.id] = original
        self.check_dependencies(found)
        self.check_admission(tasks, is_only_child=is_only_child)

    def _find_by_key(self, new: NewTask) -> TaskId | None:
        model, key = self.model, (new.namespace, new.key)
        use = self.keys.get(key)
        if use is None and (use := model.keys.get(key)):
            known = model.store.tasks.keys.get(key) or find_key_use(model.store, *key)
            if known and not isinstance(known, str) and model.tasks[use.task].was_adopted:
                use = KeyUse(known.id, known.digest)  # A peer without a quorum has accepted the key a second time.
            if not known:
                # The proposer would have found this use, unless its search of the history was too early.
                task = model.tasks[use.task]
                is_kept = model.is_retained(use.row) if use.row else not task.has_ended or model.is_retained(task.row)
                self.reject("stale_lookup", is_kept)
                return None
        if use is not None:
            self.reject("key_reused.task", use.digest != new.digest)
        return use and use.task

    def _add_new(self, new: NewTask) -> TaskId:
        """Plan a task that repeats no idempotency key. Return its ID, or that of the task that it is merged into."""
        model, key = self.model, unique_key_of(new)
        is_ended = new.id in model.machine.tombstones and new.id not in (self.repeated or ())
        self.reject("duplicate_id.task", new.id in self.new or new.id in model.live or is_ended)
        holders = model.list_key_holders(key, self.ending)
        original = latest = (key and self.unique_keys.get(key)) or (holders[-1].id if holders else None)
        if new.signal:
            receiver = model.find_receiver(key, self.ending)
            original = receiver.id if receiver else latest if latest in self.new else None
            self.signals.append((new, original or new.id))
        elif latest and _is_debounced(new) and self._is_replaceable(latest):
            self.replacements[latest] = new
            self.debounced.append(new)
        elif _is_debounced(new):
            original = None
        if original is None:
            self.new[new.id] = replace(new, after=(latest,), run_after_failure=True) if latest else new
            self.unique_keys |= {key: new.id} if key else {}
        if new.key:
            row = original and model.next_row(new.namespace)
            self.keys[new.namespace, new.key] = KeyUse(original or new.id, new.digest, row or None)
        return original or new.id

    def _is_replaceable(self, holder: TaskId) -> bool:
        if holder in self.new:
            return _is_debounced(self.new[holder]) and not self.new[holder].held
        task = self.model.live[holder]
        return _is_debounced(task.request) and not (task.attempts or task.state is HELD or task.is_failing)

    def check_dependencies(self, found: Iterable[c.FinishedDependency], staged: Iterable[TaskId] = ()) -> None:
        known = {each.id for each in found if each.state in TERMINAL_STATES} | {*self.new, *staged}
        for new in list(self.new.values()):
            if new.after:
                args = new.args
                for each in new.after:
                    args = args.replace(each.encode(), self.aliases.get(each, each).encode())
                after = tuple(dict.fromkeys([self.aliases.get(each, each) for each in new.after]))
                self.new[new.id] = replace(new, args=args, after=after)
                is_unknown = any(each not in known and not self.model.store.knows_task(each) for each in after)
                self.reject("unknown_dependency", is_unknown)
        graph = {new.id: new.after for new in self.new.values() if new.after}
        self.reject("cycle", bool(graph and find_cycle(graph)))

    def check_admission(self, tasks: Sequence[NewTask], *, is_only_child: bool = False) -> None:
        store = self.model.store
        changes = [*self.replacements.values(), *[request for request, _ in self.signals]]
        for namespace, count in Counter([new.namespace for new in self.new.values()]).items():
            self._check_quotas(namespace, count, is_only_child=is_only_child)
        for request in changes:
            self._check_quotas(request.namespace, 0, is_only_child=False)
        self._check_capacity(has_changes=bool(changes))
        for new in [*self.new.values(), *self.debounced]:
            options = new.options or DEFAULT_OPTIONS
            if options.throttle and (new.namespace, options.throttle.key) not in store.throttles.records:
                used = len(store.throttles.records)
                is_near = used + len(tasks) + len(store.staging.tasks.records) > throttles.THROTTLES_MAX
                self.reject("too_many_throttles", permitted_if(is_near))
            if options.config:
                name, _, version = options.config.rpartition("@")
                config = store.configs.records.get(name)
                self.reject("unknown_config", config is None)
                self.reject("stale_config", config is not None and str(config.version) != version)
                self.reject("inactive_config", config is not None and not config.config.active)
        staged = [each for each in store.staging.tasks.records.values() if each.task.key]
        for each in staged:
            if store.staging.attempts.records[each.parent].state != "discarded":
                others = [new for new in tasks if (new.namespace, new.key) == (each.task.namespace, each.task.key)]
                self.reject("key_reused", any(new.digest != each.task.digest for new in others))
        add_rejections(self.rejections, signals.reject_start_signals(self.model, self.signals))

    def _check_capacity(self, *, has_changes: bool) -> None:
        store = self.model.store
        limits = store.bounds
        count = len(self.model.live) + len(store.staging.tasks.records) + len(self.new)
        self.reject("too_many_tasks", bool(self.new) and count > limits.live_tasks)
        size = sum(map(live_bytes_of, self.new.values()))
        # Signals, debounced arguments and the results of dependencies count too, but the rule leaves their size open.
        is_exact = not (has_changes or any(new.after for new in self.new.values()))
        shrinks = bool(self.replacements)
        total = store.live_bytes + size
        self.reject(
            "too_many_bytes", (size > 0 and total > limits.live_bytes and not shrinks) or permitted_if(not is_exact)
        )
        if self.repeated is None and any(store.is_workflow(new.handler) for new in self.new.values()):
            is_half_full = (2 * total > limits.live_bytes and not shrinks) or 2 * count > limits.live_tasks
            self.reject("too_many_bytes.workflows", is_half_full or permitted_if(not is_exact))

    def _check_quotas(self, name: str, count: int, *, is_only_child: bool) -> None:
        store = self.model.store
        if (settings := store.namespaces.records.get(name)) is None:
            return
        self.reject("namespace_closed", settings.closed)
        if settings.rate:
            self.reject("quota_burst", count > settings.burst)
            self.reject("quota_rate", count_tokens(self.model, name) < count * TOKEN)
        if settings.live and count:
            live = [task for task in self.model.live.values() if task.request.namespace == name]
            staged = sum(each.task.namespace == name for each in store.staging.tasks.records.values())
            # A workflow may exceed the quota by one call if only workflows and throttled tasks fill it.
            stuck = sum(task.has_journal for task in live) + store.throttle_index.held_back.get(name, 0)
            self.reject("quota_burst.live", count > settings.live)
            self.reject(
                "quota", len(live) + staged + count > settings.live and not (is_only_child and stuck >= settings.live)
            )

    def admit(self, parent: TaskId | None = None) -> list[TaskModel]:
        """Expect the effects of the accepted request, and return the tasks that it creates for the first time."""
        model = self.model
        charge_tokens(model, self.new.values())
        model.keys |= self.keys
        created = []
        for new in self.new.values():
            if new.id not in (self.repeated or ()):
                task = model.tasks[new.id] = build_task(model, new, parent)
                model.expect(task, change("submitted", HELD if new.held else None))
                created.append(task)
        for holder, new in self.replacements.items():
            self._debounce(model.tasks[holder], new)
        for request, receiver in self.signals:
            signals.send_with_start(model, request, model.tasks[receiver])
        return created

    def _debounce(self, task: TaskModel, new: NewTask) -> None:
        later = build_task(self.model, new, None, task.debounce_limit)
        request = replace(task.request, **{name: getattr(later.request, name) for name in DEBOUNCED_FIELDS})
        fields: dict[str, Any] = {
            name: getattr(later, name) for name in ("start", "debounce_limit", "expiry", "own_options")
        }
        total_ms = later.options.total_timeout_ms
        fields |= {"total_at": total_ms and self.model.elapsed + total_ms, "wake": later.start, "is_escalated": False}
        throttle = task.throttle if task.has_declared_throttle and request.options else later.options.throttle
        fields |= {"throttle": throttle, "held_throttle": None}
        self.model.expect(task, change("debounced", request=request, **fields))


def _is_debounced(new: NewTask) -> bool:
    return new.options is not None and new.options.debounce_ms > 0


def count_tokens(model: Model, namespace: str) -> int:
    settings = model.store.namespaces.records[namespace]
    tokens, since = model.tokens[namespace]
    return min(settings.burst * TOKEN, tokens + (model.elapsed - since) * settings.rate)


def charge_tokens(model: Model, tasks: Iterable[NewTask]) -> None:
    for new in tasks:
        if new.namespace in model.tokens:
            model.tokens[new.namespace] = max(0, count_tokens(model, new.namespace) - TOKEN), model.elapsed


def build_task(model: Model, new: NewTask, parent: TaskId | None, debounce_limit: int = 0) -> TaskModel:
    """Return the model of a task that is created now. The time that it has spent in an outbox counts."""
    store = model.store
    declared = store.declaration_of(new.handler)
    request = apply_declaration(new, declared)
    if new.deadline_in_ms:
        request = replace(
            request, deadline_ms=max(1, min(store.scheduling_ms + new.deadline_in_ms - new.waited_ms, MAX_MS))
        )
    task = TaskModel(request, parent, start=(new.not_before_ms, False))
    options, defaults = task.options, (declared and declared.options) or DEFAULT_OPTIONS
    chosen = {
        name
        for name in DECLARED_OPTIONS
        if getattr(options, name) and getattr(options, name) != getattr(defaults, name)
    }
    task.own_options = frozenset(new.own_options).difference(DECLARED_OPTIONS) | chosen
    if new.delay_ms > new.waited_ms:
        task.start = store.age + new.delay_ms - new.waited_ms, True
    if options.debounce_ms:
        limits = [debounce_limit, options.debounce_max_ms and store.age + options.debounce_max_ms]
        task.debounce_limit = min(filter(None, limits), default=0)
        task.start = min(store.age + options.debounce_ms, task.debounce_limit or MAX_MS), True
    if options.expires_in_ms:
        task.expiry = max(1, store.age + options.expires_in_ms - new.waited_ms), True
    elif options.expires_at_ms:
        task.expiry = options.expires_at_ms, False
    return task


class Submissions(Rule):
    """A request creates each of its tasks, or returns the task that it duplicates, or creates nothing."""

    guarantee = "guarantees 2 and 6, and E11"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._staged: dict[TaskId, dict[TaskId, NewTask]] = {}
        """The tasks that each running attempt has staged in batches."""
        self._committed: dict[TaskId, tuple[NewTask, TaskId]] = {}
        """The staged tasks that housekeeping has yet to create, with their parents."""

    @contract(c.Submit)
    def submit(self, command: c.Submit) -> Contract:
        plan = Plan(self.model, command.lookup_index)
        plan.add(command.tasks, command.found)
        done = yield plan.rejections
        self.require(done.value == plan.ids, "a submission has returned {} instead of {}", done.value, plan.ids)
        plan.admit()

    @contract(Effects)
    def submit_with_result(self, effects: Effects) -> Contract:
        stages = [op for op in effects.ops if isinstance(op, c.StageTasks)]
        if stages:
            plan = Plan(self.model, min(stage.lookup_index for stage in stages), effects.task.id)
            plan.add(
                [new for stage in stages for new in stage.tasks], [each for stage in stages for each in stage.found]
            )
            yield plan.rejections
            plan.admit(effects.task.id)

    @contract(c.StageBatch)
    def stage(self, command: c.StageBatch) -> Contract:
        model, staging = self.model, self.model.store.staging
        staged = self._staged.get(command.task, {})
        tasks = [new for new in command.tasks.tasks if new.id not in staged]
        duplicates = Plan(model, command.tasks.lookup_index)
        duplicates.add(tasks, ())
        # Which tasks are duplicates is decided when they are created, so all of them count against the limits.
        plan = Plan(model, command.tasks.lookup_index)
        for new in tasks:
            plan.reject("duplicate_id.task", new.id in plan.new or new.id in staging.tasks.records)
            plan.reject("malformed.staged_signal", new.signal is not None)
            is_known = [each in plan.new or each not in {other.id for other in tasks} for each in new.after]
            plan.reject("unknown_dependency", not all(is_known))
            plan.new[new.id] = new
        plan.check_dependencies(command.tasks.found, staged)
        plan.check_admission(tasks)
        for code in ("stale_lookup", "key_reused.task", "duplicate_id.task"):
            plan.reject(code, duplicates.rejections.get(code, False))
        earlier = staging.attempts.records.get(command.task)
        plan.reject("overloaded.staging", earlier is not None and earlier.fence != command.fence)
        yield plan.rejections if model.find_attempt(command.task, command.fence) else {"stale_fence": True}
        charge_tokens(model, tasks)
        self._staged[command.task] = staged | {new.id: new for new in tasks}

    @contract(c.Finish)
    def commit_staged(self, command: c.Finish) -> Contract:
        if command.task in self._staged:
            done = yield {}
            if not done.value and any(isinstance(op, c.SetResult) for op in command.ops):
                self._committed |= {new.id: (new, command.task) for new in self._staged[command.task].values()}

    def on_event(self, event: Event) -> None:
        """Announce a staged task. This rule runs before `TaskLifecycle`."""
        if not isinstance(event, TaskEvent):
            return
        model = self.model
        if event.kind == "succeeded" and model.is_reconciling:  # An offline result can end an attempt that is current.
            self._committed |= {new.id: (new, event.task) for new in self._staged.get(event.task, {}).values()}
        if event.state != "running" or event.kind == "reconciled":
            self._staged.pop(event.task, None)
        task = model.tasks.get(event.task)
        if task and task.expected:
            return
        if event.kind == "submitted" and event.task in self._committed:
            new, parent = self._committed.pop(event.task)
            use = model.keys.get((new.namespace, new.key))
            is_used = use is not None and use.row is None and use.task in model.live
            holders = [] if _is_debounced(new) else model.list_key_holders(unique_key_of(new))
            task = model.promised[new.id] = build_task(model, new, parent)
            # If it turns out to be invalid, it is created without its options and fails at once.
            task.is_adopted = event.record.error is not None and event.record.error.type == "StagedRefused"
            self.require(task.is_adopted or not (is_used or holders), "the staged task {} is a duplicate", new.id)
            is_linked = task.is_adopted or bool(event.record.after) >= bool(new.after)
            self.require(is_linked, "the staged task {} has lost its dependencies", new.id)
        elif event.kind == "debounced" and task:
            task.is_adopted = any(unique_key_of(new) == task.unique_key for new, _ in self._committed.values())

    def after_step(self) -> None:
        """Forget the staged tasks that were duplicates. Their keys now lead to the originals."""
        model = self.model
        for new, _ in [each for task, each in self._committed.items() if task not in model.store.staging.tasks.records]:
            del self._committed[new.id]
            self.require(new.key or unique_key_of(new), "the staged task {} was never created", new.id)
            if new.key and (use := find_key_use(model.store, new.namespace, new.key)):
                model.keys[new.namespace, new.key] = KeyUse(use.id, use.digest, model.next_row(new.namespace))

    def when_settled(self) -> None:
        self.require(not self._committed, "the staged tasks {} were never created", list(self._committed))

    @contract(c.SetNamespace)
    def set_rate(self, command: c.SetNamespace) -> Contract:
        model = self.model
        full = (command.burst or command.rate) * TOKEN
        tokens = min(full, count_tokens(model, command.name)) if command.name in model.tokens else full
        yield {"malformed.namespace_name": not command.name, "too_many_queues": None, "too_many_namespaces": None}
        model.tokens.pop(command.name, None)
        if command.rate:
            model.tokens[command.name] = tokens, model.elapsed
        settings = model.store.namespaces.records.get(command.name) or c.SetNamespace(command.name)
        is_stored = all(
            getattr(settings, name) == getattr(command, name) for name in ("live", "running", "rate", "closed")
        )
        self.require(is_stored, "the settings of namespace {} were not stored", command.name)
