"""Decide what one attempt of a workflow does next. The driver takes events and returns actions, and never blocks.

Invariants:
- Nothing is started until every committed entry has been delivered, so a divergent replay starts nothing.
- The outcome of a step is written before any further entry is delivered.
- No entry is delivered while a request is in flight, or while a synchronous step runs.
- The attempt suspends only while no step is running, and early enough that a step gets most of the attempt's timeout.
  The exception is a step that has changed a variable of the body, because only a replay restores the variable.
"""

import itertools
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.consensus.protocol.handler_rpc import ReadJournal, RpcResponse
from quorate.conversion.blobs import find_blobs
from quorate.node.handlers.context import Context
from quorate.node.workers.errors import to_task_error
from quorate.node.workers.workflows.children import StagedChildren
from quorate.node.workers.workflows.journal import BATCH_RECORDS, JournalClient, Request
from quorate.node.workers.workflows.steps import StepEnded
from quorate.scheduling.model.hlc import to_datetime
from quorate.scheduling.model.journal import (
    MAX_UNFINISHED_CHILDREN,
    CallCancelled,
    Called,
    CancelRequested,
    Ended,
    Hold,
    JournalPage,
    Observed,
    Patched,
    Record,
    SignalSkipped,
    Suspend,
    Tick,
    WorkflowStatus,
)
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Snoozed, Succeeded
from quorate.scheduling.model.types import TaskError
from quorate.scheduling.policy.retry import next_retry_ms
from quorate.scheduling.workflows.replay import Call, Replay

REPORT_MS = 2_000
"""How long the records of running async steps wait for a write that carries them. Operators see them afterwards."""
CAPACITY_DELAY_MS = 1_000
CAPACITY_DELAY_MAX_MS = 30_000
STEP_DELAY_MAX_MS = 300_000
DELAYS = ("delayed", "stale_config")
"""The rejections that never reach the function. After the second, the tasks must be built again."""
DECISIONS = ("argument", "result", "signal")
"""The kinds of `Observed` records whose value a replay of the same code could decide differently."""
IDLE_YIELD = 0.1
"""After this fraction of its timeout, an attempt in which no step is running hands over to a new attempt."""
BUSY_YIELD = 0.5
"""After this fraction, it starts no step, and hands over when the running ones have ended."""
HANDOVER = "continuing in a new attempt"


# --- Events, besides the `JournalPage` that the peer pushes, `StepEnded` and `StagedChildren` ---


@dataclass(slots=True)
class Answered:
    response: RpcResponse


@dataclass(slots=True)
class StepRejected:
    """A step has changed a variable of the body."""

    call: Call
    error: TaskError


Event = JournalPage | Answered | StepEnded | StepRejected | StagedChildren


# --- Actions ---


class Proceed:
    """Deliver the next entry to the function. If the function has ended, nothing is left to write."""


@dataclass(slots=True)
class Send:
    request: ReadJournal | AppendJournal


@dataclass(slots=True)
class StageChildren:
    calls: Sequence[Call]


@dataclass(slots=True)
class StartSteps:
    calls: Sequence[Call]


@dataclass(slots=True)
class CancelSteps:
    """Cancel async steps, or withdraw a synchronous one if it has not started."""

    calls: Sequence[Call]


@dataclass(slots=True)
class Wait:
    """Ask again after the next event, or at the latest after the timeout."""

    timeout_s: float | None = None


@dataclass(slots=True)
class EndAttempt:
    outcome: AttemptOutcome
    may_cache: bool = False
    """Whether the function is in the state that a replay would reach, so that the next attempt could continue it."""


Action = Proceed | Send | StageChildren | StartSteps | CancelSteps | Wait | EndAttempt

_AGAIN = Wait(0)
"""The driver has only changed its own state, and must decide again."""


@dataclass
class BodyReport:
    """What the function tells operators about itself. It outlives an attempt."""

    progress: tuple[float, float | None, str] | None = None
    interventions: list[str] = field(default_factory=list)
    """Descriptions of the failed compensations that wait for an operator."""


class Driver:
    def __init__(self, replay: Replay, context: Context, report: BodyReport) -> None:
        self.journal = JournalClient(replay, context)
        self.forces_replay = False
        """Whether to hand over as soon as a step has been recorded. The fixture sets this."""
        self._replay = replay
        self._context = context
        self._report = report
        self._end: EndAttempt | None = None
        self._final_records: Sequence[Record] | None = None
        """Set when the function has ended."""
        self._is_finished = False
        self._running: set[Call] = set()
        self._cancelled: set[Call] = set()
        self._first_steps: Sequence[Call] = ()
        self._blocking: tuple[Call, int] | None = None
        """The synchronous step among the running ones, and the time in the attempt at which it was started."""
        self._outcomes: deque[tuple[Call, AttemptOutcome]] = deque()
        self._has_unwritten_outcome = False
        self._has_run_step = False
        self._has_rejected_step = False
        self._must_hand_over = False
        self._is_cancellation_pending = False
        self._batch_size = BATCH_RECORDS
        self._delayed: tuple[int, str] = (0, "")
        """Until when the children wait for capacity, and why."""

    @property
    def status(self) -> WorkflowStatus:
        is_suspect = any(call in self._running for call in self._first_steps)
        return WorkflowStatus(self._replay.cursor, dict(self._replay.signals_read), self._report.progress, is_suspect)

    # --- Events ---

    def handle(self, event: Event) -> None:
        match event:
            case JournalPage():
                self.journal.receive(event)
                self._is_cancellation_pending |= any(type(each.event) is CancelRequested for each in event.entries)
            case Answered(response):
                self.journal.on_response(response)
            case StagedChildren():
                on_answer = partial(self._on_children_answered, event)
                self.journal.write(self.status, on_answer, event.records, event.tasks)
            case StepEnded(call, outcome) if call in self._running:
                self._on_step_ended(call, outcome)
            case StepRejected(call, error) if call in self._running:
                self._has_rejected_step = True
                self._on_step_ended(call, Failed(error, retry_override="fail"))

    def _on_step_ended(self, call: Call, outcome: AttemptOutcome | None) -> None:
        self._running.remove(call)
        self._cancelled.discard(call)
        if self._blocking is not None and self._blocking[0] is call:
            self._blocking = None
        if outcome is None:
            self._replay.steps[call.id], self._must_hand_over = call, True
        else:
            self._outcomes.append((call, outcome))

    def finish(self, records: Sequence[Record]) -> None:
        """Note that the function and its steps have ended. With `records`, submit only the detached tasks."""
        self._final_records = records
        self._running.clear()
        self._outcomes.clear()
        if records:
            self._replay.children = deque(call for call in self._replay.children if call.record.kind == "detached")

    # --- Actions ---

    def next_action(self) -> Action:
        while (action := self._end or self._settle() or self._decide()) is _AGAIN:
            pass
        return action

    def _settle(self) -> Action | None:
        """Complete what has been started. Return None once the function may see the journal again."""
        journal = self.journal
        if journal.failure:
            return EndAttempt(Returned(journal.failure))
        if journal.request is not None:
            return self._follow(journal.request)
        if not journal.catch_up():
            return _AGAIN
        if self._blocking is not None:
            return self._await_blocking_step(*self._blocking)
        if self._outcomes:
            return self._record_step()
        # The journal has no seed if the claim did not know that the handler is a workflow.
        if self._has_unwritten_outcome or not self._replay.seed:
            return self._write()
        return None

    def _follow(self, request: Request) -> Action:
        elapsed_ms = self._context.elapsed_ms
        # A request is sent once even if the attempt must stop, because it may carry the outcome of a step.
        if (request.is_resend or request.send_at_ms is None) and (reason := self._context.find_stop_reason()):
            return EndAttempt(Returned(reason))
        if request.send_at_ms is None:
            return Wait()
        if request.send_at_ms > elapsed_ms:
            return Wait((request.send_at_ms - elapsed_ms) / 1000)
        request.send_at_ms = None
        return Send(request.message)

    def _decide(self) -> Action:
        replay = self._replay
        if reason := self._context.find_stop_reason():
            return EndAttempt(Returned(reason))
        if self._final_records is not None:
            replay.finish("")
            return self._work() if replay.children else self._write_final_records(self._final_records)
        if self._has_rejected_step:  # A body that catches the error must not see the change.
            return EndAttempt(Suspend(self.status, 0, HANDOVER))
        if self.forces_replay and self._has_run_step and not self._running:
            return self._suspend(0, HANDOVER)
        if replay.cursor < len(replay.entries):
            self._is_cancellation_pending = False
            return Proceed()
        return self._stop_steps() or self._work()

    def _work(self) -> Action:
        """Do the most urgent thing for a function that has seen every entry."""
        replay, page, due_ms = self._replay, self.journal.page, self._replay.next_due_ms
        room = page.room - sum([isinstance(record, Called) for record in replay.outbox])
        is_full = room < (1 if replay.children else 0) or (bool(replay.steps) and not page.room)
        may_start = not (is_full or self._is_leaving)
        if may_start and (children := self._select_children(room)):
            return StageChildren(children) if self.journal.fits_outbox else self._write()
        if any(map(self._is_urgent, replay.outbox)):
            return self._write()
        if due_ms is not None and due_ms <= self.journal.now_ms and not is_full:
            return self._write([Tick()])
        if may_start and replay.steps and len(self._running) < MAX_UNFINISHED_CHILDREN:
            return self._start_steps()
        if self._running:
            return self._await_async_steps(None if is_full else self._find_wake_time(may_start=may_start))
        if is_full:
            return self._suspend(None, "the journal has reached its limit in entries or bytes", "journal_full")
        if (waits := replay.list_unrecorded_waits()[:room]) or replay.outbox:
            return self._write(waits)
        if self._report.interventions and not (replay.steps or replay.children):
            return self._suspend(None, self._report.interventions[0], "needs_intervention")
        if not may_start and (replay.steps or replay.children):
            return self._suspend(0, HANDOVER)
        return self._suspend(self._find_wake_time(may_start=True), self._describe_wait())

    @property
    def _is_leaving(self) -> bool:
        """Whether the attempt starts nothing more."""
        limit_ms = (BUSY_YIELD if self._running else IDLE_YIELD) * self._context.assignment.timeout_ms
        is_old = self.journal.writes > 0 and 0 < limit_ms < self._context.elapsed_ms
        return is_old or self._must_hand_over or self.journal.page.is_draining

    # --- Writes ---

    def _is_urgent(self, record: Record) -> bool:
        """Return whether a record has an effect. The others, such as a stopped timer, wait for the next write."""
        if isinstance(record, SignalSkipped) or (isinstance(record, Observed) and record.kind in DECISIONS):
            return bool(self._replay.steps)  # A step must not act on a value that a crash could still change.
        is_child = isinstance(record, CallCancelled) and self._replay.calls[record.call].record.kind != "timer"
        return is_child or isinstance(record, Ended | Patched)

    def _write(self, records: Sequence[Record] = ()) -> Action:
        """Write the outbox. `records` follow it, but are omitted until the rest of the outbox fits into one write."""
        self.journal.write(self.status, self._on_answered, records if records and self.journal.fits_outbox else ())
        return _AGAIN

    def _on_answered(self, rejection: Refused | None) -> None:
        if rejection is None:
            self._has_unwritten_outcome &= bool(self._replay.outbox)
        else:
            hold: Hold = "journal_full" if rejection.reason == "journal_full" else ""
            reason = rejection.detail[:1_000]
            self._end = EndAttempt(Suspend(self.status, self.journal.now_ms + CAPACITY_DELAY_MS, reason, hold))

    def _write_final_records(self, records: Sequence[Record]) -> Action:
        outbox, status, reported = self._replay.outbox, self.status, self.journal.reported
        if self._is_finished:
            return Proceed()
        if self.journal.page.room < sum([not isinstance(record, Observed) for record in outbox]):
            # Only steps and timers that were never waited for are lost.
            kept = [record for record in outbox if not isinstance(record, Called)]
            outbox.clear()
            outbox.extend(kept)
        # Only a replay needs the types of values, and none follows unless the function has failed.
        has_news = any(not isinstance(record, Observed) or record.kind != "types" for record in outbox)
        is_reported = (status.signals_read, status.progress) == (reported.signals_read, reported.progress)
        self._is_finished = self.journal.fits_outbox
        return self._write(records) if records or has_news or not is_reported else Proceed()

    # --- Suspension ---

    def _suspend(self, wake_at_ms: int | None, reason: str, hold: Hold = "") -> EndAttempt:
        may_cache = not (hold or self._replay.outbox or self.journal.page.is_draining) and self._final_records is None
        return EndAttempt(Suspend(self.status, wake_at_ms, reason[:1_000], hold), may_cache)

    def _find_wake_time(self, *, may_start: bool) -> int | None:
        """Return the Unix time of the next timer, or that at which delayed children are submitted again."""
        times = [self._replay.next_due_ms, self._delayed[0] if may_start and self._are_children_delayed else None]
        return min([each for each in times if each is not None], default=None)

    def _describe_wait(self) -> str:
        replay = self._replay
        parts = [f"signal {name}" for name, arrival in replay.arrivals.items() if arrival.callbacks]
        children = sorted([replay.calls[each] for each in replay.unfinished_children], key=lambda call: call.number)
        tasks = [f"task {call.record.name} ({call.id})" for call in children[:2]]
        tasks += [f"{len(children) - 2} more tasks"] * (len(children) > 2)
        parts += [", ".join(tasks)] if tasks else []  # The body may need all of them.
        parts += [f"a retry of step {call.record.name}" for call in replay.list_retried_steps()[:2]]
        if self._are_children_delayed:
            parts.append(f"capacity ({self._delayed[1]})")
        if (due_ms := replay.next_due_ms) is not None:
            parts.append(f"a timer at {to_datetime(due_ms):%Y-%m-%d %H:%M:%S} UTC")
        return " or ".join(parts) or "nothing that the journal can deliver"

    # --- Children ---

    @property
    def _are_children_delayed(self) -> bool:
        return bool(self._replay.children) and self._delayed[0] > 0

    def _select_children(self, room: int) -> list[Call]:
        """Return as many of the queued children as the limits allow."""
        if self._delayed[0] > self.journal.now_ms:
            return []
        self._delayed = (0, "")
        window = MAX_UNFINISHED_CHILDREN - len(self._replay.unfinished_children)
        calls = []
        for call in itertools.islice(self._replay.children, max(0, min(room, self._batch_size))):
            window -= not call.is_cancelled
            if window < 0:
                break
            calls.append(call)
        return calls

    def _on_children_answered(self, staged: StagedChildren, rejection: Refused | None) -> None:
        replay = self._replay
        if rejection is None:
            self._batch_size = min(2 * self._batch_size, BATCH_RECORDS)
            for _ in range(staged.length):
                replay.children.popleft()
        elif rejection.reason == "journal_full" or not staged.tasks:
            self._on_answered(rejection)
        elif staged.length > 1:
            self._batch_size = staged.length // 2  # Find the child that was rejected, or submit as many as fit.
        elif rejection.reason in DELAYS:
            now_ms = self.journal.now_ms
            delay_ms = min(max((now_ms - replay.now_ms) // 4, CAPACITY_DELAY_MS), CAPACITY_DELAY_MAX_MS)
            self._delayed = now_ms + delay_ms, rejection.detail
        else:
            call = replay.children[0]
            self.handle(StagedChildren(1, [call.record, Ended(call.id, error=_to_staging_error(rejection))], ()))

    # --- Steps ---

    def _start_steps(self) -> Action:
        """Start the first synchronous step or, if there is none, all async ones."""
        steps = self._replay.steps
        calls = list(itertools.islice(steps.values(), MAX_UNFINISHED_CHILDREN - len(self._running)))
        for call in calls:
            if (outcome := call.payload.delayed_outcome) is not None:
                del steps[call.id]
                call.payload = call.payload._replace(delayed_outcome=None)
                self._outcomes.append((call, outcome))
                return _AGAIN
        if (blocking := next((call for call in calls if not call.payload.handler.is_async), None)) is not None:
            calls, self._blocking = [blocking], (blocking, self._context.elapsed_ms)
        else:
            self._first_steps = self._first_steps or calls
        for call in calls:
            del steps[call.id]
        self._running.update(calls)
        return StartSteps(calls)

    def _stop_steps(self) -> Action | None:
        """End the steps that the function has cancelled, and those that were running when an attempt timed out."""
        steps = self._replay.steps
        for call in [call for call in steps.values() if call.is_cancelled or call.has_timed_out]:
            del steps[call.id]
            if call not in self._running:
                self._queue_outcome(call, self._describe_stop(call))
        calls = [call for call in self._running if call.is_cancelled and call not in self._cancelled]
        self._cancelled.update(calls)
        return CancelSteps(sorted(calls, key=lambda call: call.number)) if calls else None

    def _describe_stop(self, call: Call) -> AttemptOutcome:
        if not call.has_timed_out:
            return Returned("cancelled")
        limit = f"the workflow's timeout of {self._context.assignment.timeout_ms / 1000:g} s for one attempt"
        error = to_task_error(TimeoutError(f"step {call.record.name} exceeded {limit}"))
        return Failed(replace(error, traceback=call.timeout_stack + error.traceback))

    def _await_blocking_step(self, call: Call, started_ms: int) -> Action:
        """Wait for a synchronous step. It may be waiting for a thread, and is then withdrawn if it should not start."""
        if call in self._cancelled:
            return Wait()
        patience_ms = IDLE_YIELD * self._context.assignment.timeout_ms
        left_ms = started_ms + patience_ms - self._context.elapsed_ms
        must_stop = self._is_cancellation_pending or self.journal.page.is_draining or self._context.find_stop_reason()
        if must_stop or (patience_ms and left_ms <= 0):
            self._cancelled.add(call)
            return CancelSteps([call])
        return Wait(left_ms / 1000 if patience_ms else None)

    def _await_async_steps(self, wake_at_ms: int | None) -> Action:
        delays_ms = [] if wake_at_ms is None else [max(1, wake_at_ms - self.journal.now_ms)]
        if self._replay.outbox:
            delays_ms.append(self.journal.written_at_ms + REPORT_MS - self._context.elapsed_ms)
            if delays_ms[-1] <= 0:
                return self._write()
        return Wait(min(delays_ms) / 1000 if delays_ms else None)

    def _record_step(self) -> Action:
        """Queue the next outcome of a step. One that the cluster could reject gets a write of its own."""
        call, outcome = self._outcomes[0]
        if isinstance(outcome, Succeeded) and (outcome.staged or outcome.effects or find_blobs(outcome.result)):
            if not self.journal.fits_outbox:
                return self._write()
            on_answer, ended = partial(self._on_effects_answered, call, outcome), Ended(call.id, outcome.result)
            self.journal.write(self.status, on_answer, [ended], outcome.staged, outcome.effects)
        else:
            self._has_unwritten_outcome = True
            self._queue_outcome(call, outcome)
        self._outcomes.popleft()
        self._has_run_step = True
        return _AGAIN

    def _on_effects_answered(self, call: Call, outcome: Succeeded, rejection: Refused | None) -> None:
        if rejection is None:
            self._on_answered(None)
            return
        if rejection.reason not in DELAYS:
            self._outcomes.appendleft((call, Failed(_to_staging_error(rejection))))
            return
        # The files of large values belong to this attempt, so a step that has written one has to run again.
        values = [outcome.result, *[task.args for task in outcome.staged]]
        if rejection.reason == "delayed" and not any(map(find_blobs, values)):
            call.payload = call.payload._replace(delayed_outcome=outcome)
        delay_ms = min(2 * CAPACITY_DELAY_MS << min(len(call.tries), 10), STEP_DELAY_MAX_MS)
        self._outcomes.appendleft((call, Snoozed(delay_ms)))

    def _queue_outcome(self, call: Call, outcome: AttemptOutcome) -> None:
        """Add the outcome of a step without side effects to the outbox."""
        outbox = self._replay.outbox
        if isinstance(outcome, Succeeded):
            outbox.append(Ended(call.id, outcome.result))
        elif call.is_cancelled:
            outbox.append(Ended(call.id))
        elif isinstance(outcome, Snoozed):
            outbox.append(Ended(call.id, retry_ms=outcome.delay_ms))
        elif isinstance(outcome, Failed):
            outbox.append(Ended(call.id, error=outcome.error, retry_ms=_retry_delay_ms(call, outcome)))
        else:
            self._end = EndAttempt(outcome)


def _retry_delay_ms(call: Call, failed: Failed) -> int | None:
    retry, failures = call.payload.handler.retry, 1 + sum([each.error is not None for each in call.tries])
    if failed.retry_override == "retry":
        return failed.delay_ms if retry is not None and failures <= retry.max else None
    return None if failed.retry_override else next_retry_ms(retry, call.id, failures, failed.error)


def _to_staging_error(rejection: Refused) -> TaskError:
    return TaskError("StagedRefused", f"the cluster rejected the call: {rejection.detail}", rejection.reason)
