"""The rules for a manual retry, and for the calls that a retried workflow makes again."""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.protocol import commands as c
from quorate.netsim.rules import signals
from quorate.netsim.rules.lifecycle import refresh_dependencies
from quorate.netsim.rules.model import FAILED, SUCCEEDED, Journal, Model, TaskModel
from quorate.netsim.rules.outcomes import change
from quorate.netsim.rules.rule import Contract, Rejections, Rule, add_rejections, contract, permitted_if
from quorate.netsim.rules.submissions import DECLARED_OPTIONS, Plan, build_task, charge_tokens
from quorate.scheduling.model import journal as j
from quorate.scheduling.model.options import DEFAULT_OPTIONS, TaskOptions, Throttle
from quorate.scheduling.model.retries import RetryPoint, find_needed_choice, select_names
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import TaskId

KEPT_FIELDS = (
    "parent", "seq", "own_options", "was_adopted", "attempts", "fence", "was_retried", "start", "debounce_limit",
    "has_journal", "restarts", "updates", "published", "abandoned", "abandoned_throttle", "withheld", "is_ignored",
    "is_needed_for_retry", "is_superseded",
)  # fmt: skip
"""What a task keeps when it runs again. Everything else, such as its errors and timers, begins anew."""


def find_point(task: TaskModel) -> RetryPoint:
    """Return what the retry of a workflow would do. If it was ended from outside, all its calls may have run."""
    if task.journal.failure is not None:
        return task.journal.failure.point
    return RetryPoint(completed=select_names(call.name for call in task.journal.calls.values() if call.can_take_effect))


class Revival:
    """What the state machine has of an ended task that is about to run again."""

    def __init__(self, model: Model, task: TaskModel) -> None:
        self.model, self.task = model, task
        self.has_journal = model.machine.workflows.get(task.id) is not None
        self.must_start_again = task.has_journal and (task.has_obstacle or not self.has_journal)
        self.needs_restore = task.row is not None and model.machine.needs_restore(task.row)
        is_lost = (task.has_journal or bool(task.journal.inbox)) and not self.has_journal
        self.rejections: Rejections = {"stale_lookup": self.needs_restore or (is_lost and model.has_archive(task))}
        throttle = task.options.throttle
        self.throttle = throttle and model.store.throttles.records.get((task.request.namespace, throttle.key))
        for dependent in model.dependents.get(task.id, ()):
            refresh_dependencies(model, model.live[dependent])

    def needs_choice(self, children: RetryPoint, choice: str | None) -> bool:
        obstacle = "interrupted" if self.must_start_again else ""
        return find_needed_choice(find_point(self.task).including(children), obstacle, choice) is not None  # type: ignore[arg-type]

    def combine_options(self, current: TaskOptions | None, names: Sequence[str]) -> TaskOptions | None:
        """Return the task's options with some current ones. Its throttle must not bring back earlier limits."""
        task = self.task
        declared = self.model.store.declaration_of(task.request.handler)
        throttle, state = task.options.throttle, self.throttle
        if throttle and state:
            throttle = Throttle(throttle.key, state.running, state.starts, state.per_ms)
        throttle = throttle and ((declared and declared.options and declared.options.throttle) or throttle)
        options = replace(
            task.options, throttle=throttle, **{name: getattr(current or DEFAULT_OPTIONS, name) for name in names}
        )
        return task.request.options if options == task.options else options

    def expect(self, request: NewTask, choice: str | None) -> TaskModel:
        model, old = self.model, self.task
        task = model.tasks[old.id] = TaskModel(request, **{name: getattr(old, name) for name in KEPT_FIELDS})
        model.expect(task, change("retried"))
        model.revived.append(old)
        if not self.has_journal:
            task.has_journal, task.restarts = False, 0
            task.was_retried |= self.must_start_again
            return task
        journal = old.journal
        if old.dropped_signals:
            signals.withdraw_dropped(model, old)
        if old.has_journal and (choice == "start" or self.must_start_again):
            task.journal, task.has_journal, task.was_retried = signals.begin_again(journal), False, True
            return task
        kept = ("is_started", "seen", "calls", "checked_length", "inbox", "has_signals", "read", "noticed", "inherited")
        task.journal = Journal(**{name: getattr(journal, name) for name in kept}, has_choice=choice is not None)
        task.journal.unplaced, task.journal.inherited_fate = list(journal.inbox), journal.inherited_fate
        if journal.is_started or journal.has_signals or old.cancellation is not None:
            model.owe(task, j.Retried, None)
        return task


def _future_or_zero(model: Model, at_ms: int) -> int:
    return at_ms if at_ms > model.store.scheduling_ms else 0


class RepeatedCalls:
    """The calls of a journal write that a retry makes again. One that has succeeded since does not run again."""

    def __init__(self, model: Model, workflow: TaskModel, command: c.AppendJournal, calls: list[NewTask]) -> None:
        self._model, self._workflow, self._calls = model, workflow, {new.id for new in calls}
        self._revivals: dict[TaskId, Revival] = {}
        self.results: list[c.FinishedDependency] = []
        self.rejections: Rejections = {}
        for new in calls:
            old = model.tasks.get(new.id)
            if old is not None and old.has_ended:
                is_purged = old.row is not None and old.row.end_seq in model.deleted
                is_found = model.store.find_task(old.id) is not None or (old.id in command.history and not is_purged)
                add_rejections(self.rejections, self._add(old) if is_found else self._reject_forgotten(old, new))
        self.rerun = {call: revival.task for call, revival in self._revivals.items()}

    def _add(self, old: TaskModel) -> Rejections:
        if old.parent != self._workflow.id:
            return {"duplicate_id.task": True}
        if old.state is SUCCEEDED:
            self.results.append(c.FinishedDependency(old.id, SUCCEEDED, old.result))
            return {}
        revival = self._revivals[old.id] = Revival(self._model, old)
        needs_choice = not self._workflow.journal.has_choice and revival.needs_choice(RetryPoint(), None)
        return revival.rejections | {"needs_choice": needs_choice}

    def _reject_forgotten(self, old: TaskModel, new: NewTask) -> Rejections:
        """A child workflow without its journal would run its steps again, which only the operator may allow."""
        is_unsafe = self._model.store.is_workflow(new.handler) and not self._workflow.journal.has_choice
        has_run = old.attempts > 0
        return {
            "stale_lookup": self._model.is_retained(old.row),
            "needs_choice.expired": is_unsafe and (has_run or None),
        }

    def filter(self, tasks: Sequence[NewTask]) -> list[NewTask]:
        """Return the tasks that run. A repeated call loses a deadline or an expiry time that has passed."""
        succeeded = {each.id for each in self.results}
        return [self._renew(new) if new.id in self._calls else new for new in tasks if new.id not in succeeded]

    def _renew(self, new: NewTask) -> NewTask:
        options = new.options and replace(
            new.options, expires_at_ms=_future_or_zero(self._model, new.options.expires_at_ms)
        )
        return replace(new, deadline_ms=_future_or_zero(self._model, new.deadline_ms), options=options)

    def expect(self, plan: Plan) -> None:
        for call, revival in self._revivals.items():
            old, fresh = revival.task, build_task(self._model, plan.new[call], None)
            names = ("after", "deadline_ms", "queue", "retry", "timeout_ms", "has_recorded_arguments")
            request = replace(old.request, **{name: getattr(fresh.request, name) for name in names})
            args = old.request.args if old.restarts and revival.has_journal else fresh.request.args
            options = revival.combine_options(fresh.request.options, DECLARED_OPTIONS)
            if options and len(plan.new) > 1 and (record := self._model.store.find_task(call)) and record.options:
                options = replace(options, throttle=record.options.throttle)  # Another call may have set its limits.
            priority = old.row.priority if old.row else old.request.priority
            choice = "failure" if self._workflow.journal.has_choice else None
            revival.expect(
                replace(request, args=args, options=options, priority=priority), choice
            ).own_options = fresh.own_options


class ManualRetries(Rule):
    """A failed task can be retried with its handler's current options, unless that could repeat work unnoticed."""

    guarantee = "guarantees 12 and 14"

    @contract(c.RetryTask)
    def retry(self, command: c.RetryTask) -> Contract:
        model = self.model
        task = model.tasks.get(command.task)
        rejections = self._reject_unless_failed(task, command)
        if task is None or any(rejections.values()):
            yield rejections
            return
        revival = Revival(model, task)
        plan = Plan(model, command.lookup_index, rejections=rejections)
        plan.new[task.id] = NewTask(
            task.id, task.request.handler, task.request.args, task.request.namespace, after=task.request.after
        )
        plan.check_admission([])
        for conditions in (
            revival.rejections,
            self._reject_unsafe(task, command),
            self._reject_dependencies(task, command),
        ):
            add_rejections(rejections, conditions)
        plan.reject("needs_choice", revival.needs_choice(command.children, command.choice))
        yield rejections
        charge_tokens(model, [task.request])
        retried = revival.expect(self._build_request(revival), command.choice)
        retried.was_retried = True
        namespace, _, name = task.options.schedule.partition("/")
        schedule = model.machine.schedules.get(namespace, name)
        retried.awaits_turn = schedule is not None and schedule.spec.overlap != "allow"

    def _reject_unless_failed(self, task: TaskModel | None, command: c.RetryTask) -> Rejections:
        model = self.model
        rejections: Rejections = {"stale_lookup": permitted_if(model.is_lookup_stale(command.lookup_index))}
        if model.store.find_task(command.task) is None:
            if task is None or task.row is None or not command.record or unpack_task(command.record) != task.row:
                # The record is missing, outdated or corrupt. Only the last may be accepted, if it looks valid.
                codes = (
                    "not_found.task",
                    "not_found.purged",
                    "malformed.history_record",
                    "not_failed",
                    "already_retried",
                )
                return rejections | dict.fromkeys(codes) | {"not_found.task": True}
            key = task.request.namespace, task.request.key
            rejections["not_found.purged"] = task.row.end_seq in model.deleted and (
                model.machine.is_purged(task.row.end_seq) or None
            )
            rejections["key_reused.retry"] = bool(task.request.key) and key in model.store.tasks.keys
        assert task is not None
        has_failed_again = command.ended_by is not None and task.row is not None and task.row.end_seq > command.ended_by
        if task.state is not FAILED and task.row is not None:
            rejections["stale_lookup"] = None  # Its archive may have to be restored first.
        if task.was_retried and (task.state is not FAILED or has_failed_again):
            return rejections | {"already_retried": True}
        return rejections | {"not_ended": not task.has_ended, "not_failed": task.has_ended and task.state is not FAILED}

    def _reject_unsafe(self, task: TaskModel, command: c.RetryTask) -> Rejections:
        model, journal = self.model, task.journal
        if command.choice == "start" and task.has_journal:
            is_running = bool(task.abandoned) or task.id in model.stopping
        else:  # A child workflow that is still cleaning up may yet need a choice.
            failure = journal.failure or j.Raised()
            repeated = {*failure.repeated, *journal.unfinished}.difference(failure.discarded).intersection(
                task.abandoned
            )
            is_running = any(
                call in journal.calls and model.store.is_workflow(journal.calls[call].name) for call in repeated
            )
        newest = model.tasks[model.newest_with_key[task.unique_key]] if task.unique_key else task
        is_outdated = task.options.debounce_ms > 0 and newest.seq > task.seq
        # The history is searched only for the task that has ended last, which can be the retry of an older one.
        rows = [each.row for each in model.tasks.values() if is_outdated and each.unique_key == task.unique_key]
        is_latest = newest.row is not None and all(row.end_seq <= newest.row.end_seq for row in rows if row)
        is_known = task.is_superseded or not newest.has_ended or (is_latest and model.is_retained(newest.row))
        return {
            "call_of_workflow": task.failed_while_awaited,
            "children_running": is_running,
            "superseded_task": is_outdated and (is_known or None),
            "unique_key_taken": self._blocks_key_holder(task),
        }

    def _blocks_key_holder(self, task: TaskModel) -> bool:
        """Return whether a task that has the same unique key waits for this one, directly or indirectly."""
        model = self.model
        holders = {each.id for each in model.list_key_holders(task.unique_key) if not each.awaits_turn}
        reached = [task.id]
        for each in reached:
            dependents = [model.live[dependent] for dependent in model.dependents.get(each, ())]
            for dependent in dependents:
                refresh_dependencies(model, dependent)
            reached += [
                dependent.id
                for dependent in dependents
                if dependent.awaits_dependencies and dependent.id not in reached
            ]
        return not holders.isdisjoint(reached)

    def _reject_dependencies(self, task: TaskModel, command: c.RetryTask) -> Rejections:
        """The outcomes of the dependencies that had ended before a task must last as long as that task."""
        model = self.model
        found = {each.id for each in command.found}
        missing = {each for each in task.request.after if each not in found and not model.store.knows_task(each)}
        is_archived = missing & model.tasks.keys() <= task.kept_dependencies
        return {"dependency_lost": not is_archived or permitted_if(missing and not model.has_archive(task))}

    def _build_request(self, revival: Revival) -> NewTask:
        task = revival.task
        request, own = task.request, task.own_options
        request = replace(request, deadline_ms=_future_or_zero(self.model, request.deadline_ms))
        declared = self.model.store.declaration_of(request.handler)
        if declared is None:
            return replace(request, options=revival.combine_options(None, ()))
        return replace(
            request,
            queue=request.queue if "queue" in own else declared.queue or "default",
            retry=request.retry if "retry" in own or declared.retry is None else declared.retry,
            timeout_ms=request.timeout_ms if "timeout" in own or declared.timeout_ms is None else declared.timeout_ms,
            options=revival.combine_options(declared.options, [name for name in DECLARED_OPTIONS if name not in own]),
        )
