"""Check the guarantee of durable workflows, from what the scripted workflows saw and did.

Invariants:
- A step or child whose success any execution has seen does not run again, and the tasks of such a step exist.
- All executions see the same values in the same order and at the same times, until a restart or a manual retry.
- A workflow reads its signals once and in order, and counts the other acknowledged signals as unread.
- A child has received exactly the signals that its parent has recorded as sent, and a key finds its own workflow.
- An attempt whose code no longer matches the journal runs no step, writes nothing and does not end the workflow.
- A child whose handler a deploy has changed or removed does not fail.
- A function runs only during an attempt, and continues only after an attempt that has left it in the cache.
- A compensation runs only after a failure or a cancellation. A saga that ends has run all of them, in reverse order.
- A workflow ends only as its script allows, and no timer fires early.
"""

from collections import defaultdict

import msgspec

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.checkers.deadlines import TOTAL_TIMEOUT
from quorate.netsim.world.workers import ERROR, REMOVED
from quorate.netsim.world.workflows import WORKFLOWS, Observation, ObservedAttempt, ObservedExecution, since_last
from quorate.scheduling.model.journal import (
    AcceptCancel,
    Called,
    CancelRequested,
    Ended,
    JournalEvent,
    Retried,
    Signalled,
    Started,
    Suspend,
    TimedOut,
)
from quorate.scheduling.model.task import TERMINAL_STATES, Failed, Returned, State, Task, TaskId
from quorate.scheduling.policy.recovery import TIMEOUT_ERROR_TYPE


class StepsCommittedOnce(TaskEventChecker):
    _submitted: set[TaskId] = set()

    def on_task_event(self, event: TaskEvent) -> None:
        self._submitted.add(event.task)

    def end(self) -> None:
        runs = self._list_runs()
        for execution in self.world.workflows.executions:
            for label, _, run, _ in execution.seen:
                if run is not None and run != max(found := runs[execution.results[label]], default=None):
                    raise self.violation(f"call {label} committed the run {run}, but its runs were {found}")
            for task in set(execution.staged) - self._submitted:
                raise self.violation(f"a step of workflow {execution.task} was committed without its task {task}")

    def _list_runs(self) -> defaultdict[TaskId, list[tuple[int, int]]]:
        """List the runs of each call, in the form of `Observation.run`."""
        runs: defaultdict[TaskId, list[tuple[int, int]]] = defaultdict(list)
        for start in self.world.started_attempts:
            runs[start.attempt.task].append((start.attempt.fence, 0))
        for number, step in enumerate(self.world.workflows.steps, 1):
            if step.attempt is not None:
                runs[step.call].append((step.attempt.attempt.fence, number))
        return runs


class ReplaysAgree(Checker):
    def end(self) -> None:
        longest: dict[tuple[Started | None, int], list[Observation]] = {}
        for execution in sorted(self.world.workflows.executions, key=lambda execution: -len(execution.seen)):
            if execution.is_changed:
                continue
            task = execution.task
            seen = execution.seen
            retries = sum(isinstance(event, Retried) for event in execution.first.journal)
            other = longest.setdefault((execution.first.started, retries), seen)
            if other[: len(seen)] != seen:
                raise self.violation(f"one execution of workflow {task} saw {seen}, and another saw {other}")
        changed = {execution.first for execution in self.world.workflows.executions if execution.is_changed}
        for observed in self.world.workflows.attempts.values():
            outcome = observed.outcome
            if isinstance(outcome, Suspend) and outcome.hold == "diverged" and observed not in changed:
                raise self.violation(f"workflow {observed.attempt.task} diverged with its own code: {outcome.reason}")


class SignalsDeliveredOnce(Checker):
    def end(self) -> None:
        most: defaultdict[TaskId, int] = defaultdict(int)
        read_by_fence: dict[int, int] = {}
        for execution in self.world.workflows.executions:
            task = execution.task
            before = execution.script.signals_read
            read_by_fence[max(execution.fences)] = count = before + len(execution.signals)
            most[task] = max(most[task], count)
            if execution.signals != list(range(before + 1, count + 1)):
                raise self.violation(f"workflow {task} read the signals {execution.signals} after {before}")
        for task, (acknowledged, sent) in self.record.signals.items():
            found = self.world.find_on_leader(task)
            if found is None or found.state not in TERMINAL_STATES:
                continue
            # An attempt that was stopped may have read signals without reporting it.
            unread = found.runtime.summary.unread_signals if found.runtime else 0
            has_excess = found.state is State.SUCCEEDED and read_by_fence.get(found.fence, 0) + unread > sent
            if most[task] + unread < acknowledged or has_excess:
                raise self.violation(
                    f"workflow {task} read {most[task]} signals and reports {unread} as unread, but {sent} were sent "
                    f"and {acknowledged} acknowledged"
                )


class SignalsSentOnce(Checker):
    def end(self) -> None:
        log = self.world.workflows
        calls = {event.call: event for _, _, event in log.appended if isinstance(event, Called)}
        sent: defaultdict[TaskId, list[bytes]] = defaultdict(list)
        for task, _, event in log.appended:
            if not isinstance(event, Ended) or event.call not in calls:
                continue
            call = calls[event.call]
            if call.kind == "find" and (event.error or event.result not in (None, msgspec.json.encode(task))):
                raise self.violation(f"workflow {task} looked up its own key, and got {event}")
            if call.kind == "send":
                arguments = msgspec.json.decode(call.arguments)
                sent[arguments["to"]] += [b"%d" % arguments["value"]] if event.result else []
        for task, journal in log.list_journals():
            received = [event.value for event in journal if isinstance(event, Signalled)]
            if task in sent and received != sent[task]:
                raise self.violation(f"workflow {task} was sent the signals {sent[task]}, but received {received}")


class DivergenceHeld(Checker):
    def end(self) -> None:
        log = self.world.workflows
        for observed in [execution.first for execution in log.executions if execution.is_changed]:
            outcome = observed.outcome
            steps = [step.label for step in log.steps if step.attempt is observed]
            is_held = isinstance(outcome, Suspend) and outcome.hold == "diverged"
            if steps or observed.writes or not (is_held or _was_interrupted(observed)):
                raise self.violation(
                    f"workflow {observed.attempt.task} diverged, but wrote {len(observed.writes)} times, ran the steps "
                    f"{steps} and ended with {outcome}"
                )


def _was_interrupted(observed: ObservedAttempt) -> bool:
    outcome = observed.outcome
    has_timed_out = isinstance(outcome, Failed) and outcome.error.type == TIMEOUT_ERROR_TYPE
    return outcome is None or isinstance(outcome, Returned) or has_timed_out


class ChildrenSurviveDeploys(Checker):
    def end(self) -> None:
        for task, _, event in self.world.workflows.appended:
            if isinstance(event, Ended) and event.error == REMOVED:
                raise self.violation(f"a deploy failed the child {event.call} of {task}")


class CacheIsCurrent(TaskEventChecker):
    _previous: dict[int, int] = {}
    """For the fencing token of each claim, that of the claim of the same workflow before it, or 0."""
    _latest: dict[TaskId, int] = {}
    _suspended: set[int] = set()
    """The attempts whose suspension was committed, unless an operator or a retry has intervened since."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.handler not in WORKFLOWS:
            return
        if event.kind == "running":
            self._previous[event.fence] = self._latest.get(event.task, 0)
            self._latest[event.task] = event.fence
        elif event.kind == "suspended":
            self._suspended.add(event.fence)
        elif event.state is State.HELD or event.state in TERMINAL_STATES:
            self._suspended.discard(self._latest.get(event.task, 0))

    def end(self) -> None:
        log = self.world.workflows
        for step in log.steps:
            if step.attempt is None:
                raise self.violation(f"the step {step.label} started while its workflow had no attempt")
        for execution in log.executions:
            if 0 in execution.fences:
                raise self.violation(f"the function of workflow {execution.task} continued without an attempt")
            fence = max(execution.fences)
            while fence > execution.first.attempt.fence:
                self._check_continuation(execution, fence)
                fence = self._previous[fence]
        replayed = {execution.first for execution in log.executions}
        for fence, observed in log.attempts.items():
            resumed = observed.attempt.resumed_fence
            task = observed.attempt.task
            is_cached = isinstance(observed.outcome, Suspend) and observed.outcome.is_cached
            if is_cached and not resumed and observed not in replayed:
                raise self.violation(f"attempt {fence} of workflow {task} had to replay, but continued a function")
            if resumed and (resumed != self._previous[fence] or not self._has_cached(resumed)):
                raise self.violation(
                    f"attempt {fence} of workflow {task} may continue the function of attempt "
                    f"{resumed}, which is not a cached attempt directly before it"
                )

    def _check_continuation(self, execution: ObservedExecution, fence: int) -> None:
        previous = self._previous[fence]
        attempts = self.world.workflows.attempts
        if not self._has_cached(previous) or attempts[previous].process != execution.first.process:
            raise self.violation(
                f"attempt {fence} of workflow {execution.task} continued the function of attempt "
                f"{execution.first.attempt.fence}, although attempt {previous} had not left it in the cache"
            )

    def _has_cached(self, fence: int) -> bool:
        observed = self.world.workflows.attempts.get(fence)
        outcome = None if observed is None else observed.outcome
        return fence in self._suspended and isinstance(outcome, Suspend) and outcome.is_cached and not outcome.hold


class SagasCompensate(Checker):
    def end(self) -> None:
        log = self.world.workflows
        for step in log.steps:
            if step.is_compensation and step.attempt and not any(map(_is_abort, log.journal_of(step.attempt))):
                raise self.violation(f"the compensation {step.label} ran without a failure or a cancellation")
        for observed in log.attempts.values():
            execution = observed.execution
            has_raised = isinstance(observed.outcome, Failed | AcceptCancel) and not _was_interrupted(observed)
            if execution is None or not has_raised:
                continue
            steps = [step for step in log.steps if step.attempt and step.attempt.is_same_pass(observed)]
            labels = [step.label for step in steps if step.label in execution.compensations]
            if list(dict.fromkeys(labels)) != execution.compensations[::-1]:
                raise self.violation(f"a saga needed {execution.compensations}, but ended after running {labels}")


def _is_abort(event: JournalEvent) -> bool:
    """Return whether an event is a cancellation, or the end of a call that has failed or was cancelled."""
    has_failed = isinstance(event, Ended) and event.result is None and event.retry_ms is None
    return has_failed or isinstance(event, CancelRequested)


class ScriptsFollowed(TaskEventChecker):
    _ended: list[Task] = []

    def on_task_event(self, event: TaskEvent) -> None:
        if event.handler in WORKFLOWS and event.kind in ("succeeded", "failed"):
            self._ended.append(event.record)

    def end(self) -> None:
        log = self.world.workflows
        injected = self.world.injected
        has_steady_clocks = not (injected["clock_jump"] or injected["clock_jump_all"])
        for execution in log.executions:
            task = execution.task
            script = execution.script
            if script.restarts != execution.first.restarts:
                raise self.violation(f"workflow {task} ran {script} after {execution.first.restarts} restarts")
            # Both the duration and the clock are rounded to milliseconds.
            if has_steady_clocks and any(slept_ms < script.run_s * 1000 - 1 for slept_ms in execution.sleeps_ms):
                raise self.violation(f"workflow {task} slept for {execution.sleeps_ms} ms instead of {script.run_s} s")
        returned = {max(execution.fences) for execution in log.executions if execution.has_returned}
        for ended in self._ended:
            if ended.state is State.SUCCEEDED and ended.fence not in returned:
                raise self.violation(f"workflow {ended.id} succeeded, although its function had not returned")
            if ended.state is State.FAILED and not self._may_fail(ended):
                raise self.violation(f"workflow {ended.id} failed unexpectedly with {ended.error}")

    def _may_fail(self, task: Task) -> bool:
        """A script fails with the error of a child, at its total timeout, or after two timeouts without progress."""
        assert task.error is not None
        if task.error.type == "SignalsNotRead":  # The run only keeps the signals that the one before has dropped.
            return not task.attempt and task.runtime is not None and task.runtime.summary.dropped_signals > 0
        if task.error.type in (ERROR.type, TOTAL_TIMEOUT):
            return True
        if task.error.type != TIMEOUT_ERROR_TYPE:
            return False
        observed = self.world.workflows.attempts.get(task.fence)
        if observed is None or not _was_interrupted(observed):
            return True  # It never started, or has passed on the error of a child.
        has_progress = any(isinstance(event, Called) for event in since_last(TimedOut, observed.journal))
        return TimedOut() in observed.journal and not has_progress
