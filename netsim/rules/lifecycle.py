"""The rule that every task event has a cause, and that every cause leads to its event."""

from collections.abc import Iterator
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules import outcomes
from quorate.netsim.rules.claims import is_deadlocked
from quorate.netsim.rules.model import (
    BLOCKED,
    FAILED,
    HELD,
    READY,
    RUNNING,
    SCHEDULED,
    SUCCEEDED,
    Attempt,
    Change,
    KeyUse,
    Model,
    TaskModel,
)
from quorate.netsim.rules.outcomes import change, with_fields
from quorate.netsim.rules.rule import Rule
from quorate.netsim.rules.submissions import build_task, charge_tokens
from quorate.scheduling.messages import Message
from quorate.scheduling.model.lifecycle import DEPENDENCY_ERROR, DEPENDENCY_FAILED, RETRIED_HOLDS
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.task import NewTask, State, Task, TaskError, unique_key_of

REQUEST_FIELDS = (
    "handler", "args", "namespace", "queue", "key", "deadline_ms", "timeout_ms", "after", "run_after_failure", "retry",
    "labels", "principal", "options", "has_recorded_arguments",
)  # fmt: skip
"""The fields that a task has in common with its submission."""
NOTICES = frozenset({"escalated", "prioritized", "cancel_requested", "restoring", "event", "checkpoint_rejected"})
"""The events that leave the state of a task as it is."""
RETURNS = frozenset({"running", "requeued", "handed_back", "withdrawn", "quarantined", "unquarantined"})
"""The events with which a task keeps its place in the queue."""
REASON_CHARS = 200

_request_of = attrgetter(*REQUEST_FIELDS)


def observe(record: Task) -> dict[str, Any]:
    """Return what a task's record shows, under the names of `TaskModel`."""
    runtime = record.runtime or EMPTY_RUNTIME
    shown: dict[str, Any] = {
        "state": record.state,
        "reason": record.reason,
        "result": record.result,
        "attempts": record.started_attempts,
        "fence": record.fence,
        "is_failing": runtime.failure_handler.is_active,
        "parent": record.lineage and record.lineage.parent,
        "dropped_signals": runtime.summary.dropped_signals,
        "failed_while_awaited": runtime.failed_while_awaited,
    }
    if record.state is not State.CANCELLED:  # A cancelled task may receive an error that only carries a stack.
        shown["error"] = record.error.type if record.error else ""
    if record.end_seq:
        return shown
    limits = runtime.limits
    expiry = limits.expires_at_age or limits.expires_at_ms
    return shown | {
        "failures": record.failures,
        "peer_failures": record.peer_failures,
        "wake": (record.due_ms, record.due_by_age) if record.state is SCHEDULED else None,
        "timeout_at": record.due_ms if record.state is RUNNING else 0,
        "total_at": limits.total_due,
        "expiry": (expiry, limits.expires_at_age > 0) if expiry else None,
        "is_escalated": limits.is_escalated,
        "throttle": record.throttle,
        "snoozes": runtime.snoozes,
        "stalled_age": runtime.stalled_age,
    }


def refresh_dependencies(model: Model, task: TaskModel) -> None:
    """Note whether a held task has learned that its dependencies have ended. No event shows that."""
    if task.awaits_dependencies and task.state is HELD and all(dep.has_ended for dep in model.iter_dependencies(task)):
        task.awaits_dependencies = model.store.tasks.records[task.id].pending_dependencies > 0


class TaskLifecycle(Rule):
    """Follows the task events. The other rules run after this one, so the model already shows the event."""

    guarantee = "guarantee 2, B3 and C5"

    def on_event(self, event: Event) -> None:
        if not isinstance(event, TaskEvent):
            return
        model = self.model
        task = model.tasks.get(event.task)
        if task is None or (event.kind == "submitted" and not task.expected):
            task = self._create(event)
        model.changed[task.id] = None
        is_revived = task.id not in model.live
        cause = None if task.is_adopted else self._find_cause(task, event)
        if cause is None:
            self.require(model.is_reconciling or task.is_adopted, "{} has no cause", _describe(event))
            task.is_adopted = task.was_adopted = True
            error = event.record.error.type if event.record.error else ""
            cause = change(event.kind, event.state, result=event.record.result, error=error)
            if event.kind == "reconciled":  # An offline attempt replaces the running one.
                cause = with_fields(cause, revokes=False)
        if is_revived:
            self._begin(task, event)
        self._apply(task, cause, event)
        if task.has_ended:
            self._end(task)

    def _create(self, event: TaskEvent) -> TaskModel:
        """Return the model of a task that no command has announced."""
        model, record = self.model, event.record
        task = model.promised.pop(event.task, None)
        failure = None
        if task is None and model.next_runs and unique_key_of(record) == model.next_runs[0].task.unique_key:
            run, must_fail = model.next_runs.pop(0)
            task = replace(build_task(model, run.request, None), journal=run.journal, updates=run.updates)
            charge_tokens(model, [run.request])
            failure = change("failed", FAILED, error="SignalsNotRead") if must_fail else None
        if task is None:
            task = model.tasks[event.task] = TaskModel(NewTask(record.id, record.handler, record.args))
            self._copy_request(task, record)
            return task
        # The dependencies follow from the duplicates and the holders of a unique key at this moment.
        known = {name: getattr(record, name) for name in ("id", "after", "run_after_failure")}
        task.request = replace(task.request, **known, args=record.args if record.after else task.request.args)
        model.tasks[task.id] = task
        task.expected = [change("submitted", HELD if task.request.held else None), *filter(None, [failure])]
        return task

    def _find_cause(self, task: TaskModel, event: TaskEvent) -> Change | None:
        if task.expected and _matches(task.expected[0], event):
            return task.expected.pop(0)
        if task.has_ended or task.state is None:
            return None
        if event.kind == "failed" and event.detail == "ThrottleDeadlockError" and is_deadlocked(self.model, task):
            return outcomes.give_up(task, "fail", "ThrottleDeadlockError")
        if event.kind == "failed" and task.is_failing and _has_deadlocked(event.record):
            return change("failed", FAILED) if is_deadlocked(self.model, task) else None
        return next((cause for cause in self._iter_due(task) if _matches(cause, event)), None)

    def _iter_due(self, task: TaskModel) -> Iterator[Change]:
        """Yield what must happen to an unfinished task without a further command."""
        yield from self._iter_overdue(task)
        if task.is_orphan and (cancellation := outcomes.cancel_gracefully(task, "parent_ended")):
            is_optional = task.cancellation is not None  # It may have been asked while it was cleaning up.
            yield with_fields(cancellation, is_orphan=False)._replace(is_optional=is_optional)
        if task.awaits_dependencies:
            yield from self._iter_dependency_effects(task)
        if task.must_wake or self.model.is_due(task.wake) or self._has_news(task):
            yield change("ready", READY, reason=task.reason if task.reason in RETRIED_HOLDS else "")

    def _iter_overdue(self, task: TaskModel) -> Iterator[Change]:
        model = self.model
        if 0 < task.timeout_at <= model.elapsed:
            yield with_fields(outcomes.fail_by_policy(model, task, TaskError("TimeoutError", "")), revokes=True)
        if model.is_due(task.expiry):
            yield outcomes.cancel("expired")
        if 0 < task.total_at <= model.elapsed:
            failure = outcomes.fail_from_outside(task, "deadline", "TotalTimeout")
            if failure.kind != "parked" and outcomes.can_clean_up(task):
                yield with_fields(outcomes.request_cancellation(task, "total_timeout"), has_total_timeout_error=True)
            else:
                yield with_fields(failure, revokes=True, total_at=0)
        is_late = 0 < task.request.deadline_ms <= model.store.scheduling_ms
        if not is_late or task.is_escalated or task.cancellation is not None:
            return
        if task.options.at_deadline == "escalate":
            request = replace(task.request, priority=100, inherits_priority=False)
            yield change("escalated", task.state, is_escalated=True, request=request)
        elif task.options.at_deadline == "cancel" and (cancellation := outcomes.cancel_gracefully(task, "deadline")):
            yield cancellation

    def _iter_dependency_effects(self, task: TaskModel) -> Iterator[Change]:
        dependencies = list(self.model.iter_dependencies(task))
        for each in () if task.request.run_after_failure else dependencies:
            if each.has_ended and each.state is not SUCCEEDED:
                failure = outcomes.fail_from_outside(task, "dependency", DEPENDENCY_ERROR, DEPENDENCY_FAILED + each.id)
                is_optional = each.id not in task.unnoticed_failures
                yield with_fields(failure, unnoticed_failures=set())._replace(is_optional=is_optional)
        if task.state is BLOCKED and all(each.has_ended for each in dependencies) and not task.unnoticed_failures:
            kind = "ready" if self.model.is_due(task.start) else "scheduled"
            yield change(kind, awaits_dependencies=False)

    def _has_news(self, task: TaskModel) -> bool:
        """Return whether the journal of a suspended workflow has grown, which must wake it."""
        if task.suspended_at is None or task.state not in (SCHEDULED, BLOCKED):
            return False
        record = self.model.machine.workflows.get(task.id)
        return record is not None and record.length > task.suspended_at

    def _begin(self, task: TaskModel, event: TaskEvent) -> None:
        """Add a new or retried task to the unfinished ones."""
        model, request = self.model, task.request
        task.seq = event.record.seq
        task.throttle = task.options.throttle
        task.total_at = task.options.total_timeout_ms and model.elapsed + task.options.total_timeout_ms
        # A retry that arrives before a failed workflow has cancelled its children counts as preceding the failure.
        abandoned = model.store.workflows.abandoned.records.get(task.parent) if task.parent else None
        task.is_orphan = abandoned is not None and task.id in abandoned.to_cancel
        if request.key:
            model.keys[request.namespace, request.key] = KeyUse(task.id, request.digest)
        if task.unique_key:
            self._join_key(task, is_new=event.kind == "submitted")
        for dependent in model.dependents.get(task.id, ()):
            model.live[dependent].unnoticed_failures.discard(task.id)
        for dependency in request.after:  # The dependency may be created later in the same step.
            model.dependents[dependency][task.id] = None
        for each in model.iter_dependencies(task):
            kept = model.machine.tombstones.get(each.id) if event.kind == "retried" else None
            if kept and each.has_ended and (each.was_retried or each.was_adopted) and not model.is_retained(each.row):
                # The dependency has run again and was deleted. Only the outcome that this task had seen remains.
                each.state, each.result = kept.state, kept.result
            if each.has_ended and each.state is not SUCCEEDED and not request.run_after_failure:
                task.unnoticed_failures.add(each.id)
        # A task may also wait briefly for a dependency that has ended, until the earlier dependents have been told.
        is_waiting = event.state is BLOCKED or (event.state is HELD and bool(request.after))
        is_unfinished = any(not each.has_ended for each in model.iter_dependencies(task))
        task.awaits_dependencies = bool(request.after) and (
            is_waiting or is_unfinished or bool(task.unnoticed_failures)
        )
        model.live[task.id] = task

    def _join_key(self, task: TaskModel, *, is_new: bool) -> None:
        model, key = self.model, task.unique_key
        assert key is not None
        holders = model.list_key_holders(key)
        if is_new:
            model.newest_with_key[key] = task.id
            task.awaits_turn = len(holders) > 1 or any(each.awaits_turn for each in holders)
            for holder in holders:
                holder.is_superseded |= holder.options.debounce_ms > 0
            if task.request.supersedes in model.tasks:
                model.tasks[task.request.supersedes].is_superseded = True
        elif holders and not task.is_adopted:
            task.awaits_turn = True
        model.key_holders[key][task.id] = None

    def _apply(self, task: TaskModel, cause: Change, event: TaskEvent) -> None:
        model, fields = self.model, dict(cause.fields)
        needs_stack = fields.pop("revokes", None)
        if entry := fields.pop("entry", None):
            model.owe(task, *entry)
        if event.kind not in NOTICES:
            if (attempt := model.running.pop(task.id, None)) and needs_stack is not None:
                model.stopping[task.id] = attempt._replace(needs_stack=needs_stack and not task.is_failing)
            task.reason, task.timeout_at, task.wake, task.must_wake = "", 0, task.start, False
            if event.kind not in RETURNS and not (event.kind == "debounced" and task.state is READY):
                task.ready_at = model.elapsed
        for name, value in fields.items():
            setattr(task, name, value)
        task.reason = task.reason[:REASON_CHARS]
        queued = BLOCKED if task.awaits_dependencies else READY if model.is_due(task.start) else SCHEDULED
        task.state = cause.state or queued
        self.require(event.state is task.state, "{} must leave it {}", _describe(event), task.state)
        if task.state is not SCHEDULED:
            task.wake = None
        if event.kind in ("running", "reconciled"):
            model.running[task.id] = Attempt(task, event.fence, event.peer, task.throttle, task.options)

    def _end(self, task: TaskModel) -> None:
        model = self.model
        del model.live[task.id]
        for each in task.request.after:
            model.dependents[each].pop(task.id, None)
        for dependent in [model.live[each] for each in model.dependents.get(task.id, ())]:
            if (
                dependent.awaits_dependencies
                and task.state is not SUCCEEDED
                and not dependent.request.run_after_failure
            ):
                dependent.unnoticed_failures.add(task.id)
        if key := task.unique_key:
            del model.key_holders[key][task.id]
            if holders := model.list_key_holders(key):
                holders[0].awaits_turn = False

    def after_step(self) -> None:
        model = self.model
        for task in [model.tasks[each] for each in model.changed]:
            missing = [cause.kind for cause in task.expected if not cause.is_optional]
            self.require(task.is_adopted or not missing, "task {} lacks the events {}", task.id, missing)
            task.expected = []
            record = model.store.tasks.records.get(task.id) or task.row
            if record is None:
                raise self.violation(f"task {task.id} is neither unfinished nor in the history")
            if task.is_adopted:
                self._adopt(task, record)
            self._compare(task, record)

    def _compare(self, task: TaskModel, record: Task) -> None:
        for name, value in observe(record).items():
            if getattr(task, name) != value:
                raise self.violation(f"the {name} of task {task.id} is {value!r} instead of {getattr(task, name)!r}")
        if _request_of(record) != _request_of(task.request):
            name = next(name for name in REQUEST_FIELDS if getattr(record, name) != getattr(task.request, name))
            value, expected = getattr(record, name), getattr(task.request, name)
            raise self.violation(f"the {name} of task {task.id} is {value!r} instead of {expected!r}")
        has_priority = task.request.inherits_priority or record.priority == task.request.priority
        self.require(has_priority, "the priority of task {} is {}", task.id, record.priority)

    def _copy_request(self, task: TaskModel, record: Task) -> None:
        names = (*REQUEST_FIELDS, "priority", "digest")
        task.request = replace(task.request, **{name: getattr(record, name) for name in names})

    def _adopt(self, task: TaskModel, record: Task) -> None:
        model, runtime = self.model, record.runtime or EMPTY_RUNTIME
        self._copy_request(task, record)
        for name, value in observe(record).items():
            setattr(task, name, value)
        task.is_adopted, task.has_declared_throttle = False, runtime.throttle is not None
        if (settings := model.store.namespaces.records.get(record.namespace)) and settings.rate:
            model.tokens[record.namespace] = settings.tokens, settings.filled_elapsed
        task.start = (runtime.delay.until_age, True) if runtime.delay.until_age else (record.not_before_ms, False)
        task.debounce_limit, task.awaits_turn = runtime.delay.limit_age, record.key_turn > 0
        task.awaits_dependencies = record.pending_dependencies > 0
        task.unnoticed_failures = set()
        task.own_options, task.ready_at = frozenset(runtime.own_options), record.ready_elapsed
        task.is_needed_for_retry = runtime.is_needed_for_retry
        if (attempt := model.store.stopping.records.get(task.id)) and task.id not in model.stopping:
            throttle = task.throttle if attempt.throttle else None
            model.stopping[task.id] = Attempt(task, attempt.fence, attempt.peer, throttle, task.options)

    def when_settled(self) -> None:
        model = self.model
        records = model.store.tasks.records
        self.require(len(records) == len(model.live), "{} tasks are unfinished, not {}", len(records), len(model.live))
        self.require(not model.next_runs, "no run was created for the unread signals of a workflow")
        for task in model.live.values():
            record = records[task.id]
            refresh_dependencies(model, task)
            overdue = [cause.kind for cause in self._iter_due(task) if not cause.is_optional]
            self.require(
                not overdue, "task {} is still {}, although the events {} are due", task.id, task.state, overdue
            )
            task.is_orphan = False
            self._compare(task, record)
            pending = sum(not each.has_ended for each in model.iter_dependencies(task)) * task.awaits_dependencies
            self.require(record.pending_dependencies == pending, "task {} must await {} dependencies", task.id, pending)
            self.require(bool(record.key_turn) == task.awaits_turn, "task {} has the wrong turn", task.id)


def _describe(event: TaskEvent) -> str:
    detail = event.detail.phrases[0].code if isinstance(event.detail, Message) else event.detail
    return f"the event {event.kind!r} ({detail or event.state}) of task {event.task}"


def _has_deadlocked(record: Task) -> bool:
    error = (record.runtime or EMPTY_RUNTIME).failure_handler.error
    return error is not None and error.type == "ThrottleDeadlockError"


def _matches(cause: Change, event: TaskEvent) -> bool:
    """Return whether an event can be that of a cause. Several causes can be due at once, and the detail names one."""
    fields = cause.fields
    if cause.kind != event.kind:
        return False
    if event.kind == "parked" and isinstance(event.detail, Message):
        return dict(event.detail.phrases[0].arguments).get("error") == fields["error"] or "failures" in fields
    if event.kind in ("failed", "failing", "cancelled", "cancel_requested"):
        detail = fields.get("cancellation") or fields.get("reason") or fields.get("error")
        return not detail or detail[: REASON_CHARS - 10] == str(event.detail)[: REASON_CHARS - 10]
    return True
