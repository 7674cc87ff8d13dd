"""Decide what one attempt of a workflow does next. The driver takes events and returns actions, and never blocks.

Invariants:
- Nothing is started until every committed entry has been delivered, so a divergent replay starts nothing.
- A step starts only when the cluster knows which signals the function has read.
- The outcome of a step is written before any further entry is delivered.
- No entry is delivered while a request is in flight, or while a synchronous step runs.
- The attempt suspends only while no step is running. The exception is a step that has changed a variable of the body,
  because only a replay restores the variable.
- A running step holds back no other work, unless it was cancelled. The calls that follow it then wait for it, as do
  all calls of a cancelled workflow.
"""

import enum
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field

from quorate.consensus.protocol.commands import Refused
from quorate.node.handlers.context import Context
from quorate.node.handlers.signals import LEASE_POLL_S
from quorate.node.workers.workflows.actions import (
    Action,
    Answered,
    ChildrenStaged,
    EndAttempt,
    Event,
    ExternalStaged,
    Proceed,
    StepEnded,
    StepRejected,
    StepTimedOut,
    Wait,
)
from quorate.node.workers.workflows.children import ChildSubmitter
from quorate.node.workers.workflows.external import ExternalCaller
from quorate.node.workers.workflows.journal import JournalClient
from quorate.node.workers.workflows.loop import WorkflowLoop
from quorate.node.workers.workflows.steps import StepScheduler
from quorate.scheduling.model.hlc import to_datetime
from quorate.scheduling.model.journal import (
    MAX_REPORTED_SIGNALS,
    CallCancelled,
    Ended,
    FinalWrite,
    Hold,
    JournalPage,
    Observed,
    Patched,
    Record,
    Replied,
    SignalSkipped,
    Suspend,
    Tick,
    WorkflowStatus,
    encode_subset,
)
from quorate.scheduling.model.task import Failed, Returned, TaskId
from quorate.scheduling.workflows.replay import Replay

REPORT_MS = 2_000
"""How long the records of running async steps wait for a write that carries them. Operators see them afterwards."""
DECIDED_KINDS = ("argument", "result", "signal", "encoding")
"""The kinds of `Observed` records whose value a replay of the same code could decide differently."""
IGNORED_PER_WRITE = 32
"""The peer adds the whole record of each failed child to the command."""
HANDOVER_AFTER_MS = 30_000
"""An older attempt hands over to a new one when no step is running, so that its slot and its worker can be freed."""
HANDOVER = "continuing in a new attempt"


class Blocker(enum.Enum):
    """Why an attempt starts no call."""

    JOURNAL_FULL = enum.auto()
    HANDOVER = enum.auto()
    """The next attempt should make the calls."""
    CANCELLED_STEPS = enum.auto()
    """The workflow is cancelled, and its cleanup must not overlap with the steps that it may undo."""


@dataclass
class BodyReport:
    """What the function tells operators about itself. It outlives an attempt."""

    progress: tuple[float, float | None, str] | None = None
    interventions: list[str] = field(default_factory=list)
    """Descriptions of the failed compensations that wait for an operator."""
    undeclared_signals: dict[str, None] = field(default_factory=dict)
    """The names of the undeclared signals that the function has used, in order."""
    loop: WorkflowLoop | None = None
    """The event loop of an async function, which knows the waits that the journal does not have."""


class Driver:
    def __init__(self, replay: Replay, context: Context, report: BodyReport) -> None:
        self.journal = JournalClient(replay, context, lambda: self.status, self._find_step_timeout_ms)
        self.steps = StepScheduler(replay, context, self.journal)
        self.children = ChildSubmitter(replay, self.journal)
        self.external = ExternalCaller(replay, self.journal)
        self.forces_replay = False
        """Whether to end the attempt without caching as soon as a step has been recorded."""
        self.wanted_signal = ""
        """The signal for whose backlog the function waits in the middle of its code, if any."""
        self.final_write: FinalWrite | None = None
        """What the function has left to be written together with its result."""
        self.missing_child: Ended | None = None
        """The rejected child because of which the function must fail, although it has returned or restarted."""
        self.has_dropped_children = False
        """Whether a cancellation has removed children that the function had requested before it ended."""
        self._replay = replay
        self._context = context
        self._report = report
        self._has_rejected_step = False
        self._final_records: Sequence[Record] | None = None
        """Set when the function has ended."""
        self._has_result = self._has_sent_final_records = False
        self._reported_ignored: set[TaskId] = set()

    @property
    def status(self) -> WorkflowStatus:
        replay = self._replay
        return WorkflowStatus(
            replay.cursor,
            dict(replay.messages.read_counts),
            self._report.progress,
            self.steps.is_suspect,
            awaited=self._list_awaited(),
            undeclared_signals=tuple(self._report.undeclared_signals)[-MAX_REPORTED_SIGNALS:],
        )

    def _find_step_timeout_ms(self) -> int:
        return self.steps.find_longest_timeout_ms()

    def _list_awaited(self) -> tuple[str, ...]:
        return tuple(sorted(self._replay.messages.list_awaited())[:MAX_REPORTED_SIGNALS])

    # --- Events ---

    def handle(self, event: Event) -> None:
        match event:
            case JournalPage():
                self.journal.on_page(event)
            case Answered(response):
                self.journal.on_response(response)
            case ChildrenStaged():
                self.children.on_staged(event)
            case ExternalStaged():
                self.external.on_staged(event)
            case StepEnded(call, outcome):
                self.steps.on_ended(call, outcome)
            case StepTimedOut(call, stack):
                self.steps.on_timed_out(call, stack)
            case StepRejected(call, error):
                self._has_rejected_step = True
                self.steps.on_ended(call, Failed(error, retry_override="fail"))

    def on_function_ended(self, records: Sequence[Record], *, has_result: bool) -> None:
        """Begin to write what the function has left behind. With `records`, submit only the detached tasks."""
        self._final_records, self._has_result = records, has_result
        self.steps.abandon()
        if records:
            self._replay.calls.drop_attached_children()

    # --- Actions ---

    def next_action(self) -> Action:
        if self.wanted_signal:
            return self.journal.synchronize() or self.journal.load_backlog(self.wanted_signal) or Proceed()
        return self.complete_work() or self._decide()

    def complete_work(self) -> Action | None:
        """Complete what has been started. Return None once the function may see the journal again."""
        return self.journal.synchronize() or self.steps.await_synchronous() or self.steps.record()

    def _decide(self) -> Action:
        replay = self._replay
        if reason := self._context.find_stop_reason():
            return EndAttempt(Returned(reason))
        if self._context.awaits_lease:
            return Wait(LEASE_POLL_S)
        if self._final_records is not None:
            replay.finish("")
            self._drop_waiting_children()
            if self.has_dropped_children and self._has_result:
                return Proceed()  # The workflow cannot succeed without them.
            if replay.calls.queued_children:
                return self._start_work()
            if not self._final_records and not self._has_sent_final_records:
                self.missing_child = replay.calls.find_missing_child()
                if self.missing_child is not None:
                    return Proceed()
            return self._write_final_records(self._final_records)
        if self._report.loop is not None and (interference := self._report.loop.waits.interference):
            return self._suspend(None, interference, "deadlocked")
        # After a rejected step, a body that catches the error must not see the change.
        if self._has_rejected_step or (self.forces_replay and self.steps.has_recorded and not self.steps.running):
            return EndAttempt(Suspend(self.status, 0, HANDOVER))
        if replay.has_undelivered:
            return Proceed()
        return self.steps.stop_unwanted() or self._start_work()

    def _drop_waiting_children(self) -> None:
        """Remove the children for which a cancellation would wait after the function has returned or restarted."""
        replay = self._replay
        if replay.calls.queued_children and self.children.is_waiting and replay.has_cancellation_from(0):
            self.has_dropped_children |= replay.calls.drop_attached_children()

    def _start_work(self) -> Action:
        """Do the most urgent thing for a function that has seen every entry."""
        room, children = self._room, self._replay.calls.queued_children
        blocker = self._find_blocker(room)
        may_submit = blocker is None and not self.steps.must_wait(children)
        if may_submit and (action := self.children.submit(room)):
            return action
        if self._must_write(blocker):
            return self.journal.write()
        if blocker is not Blocker.JOURNAL_FULL and self._is_timer_due():
            return self.journal.write([Tick()])
        if blocker is None and (action := self._start_call()):
            return action
        return self._await_async_steps(blocker) if self.steps.running else self._leave(blocker)

    # --- What may start ---

    def _find_blocker(self, room: int) -> Blocker | None:
        """Return why no call may start now, or None if they may."""
        replay = self._replay
        if room < (1 if self._replay.calls.has_queued_requests else 0) or (
            replay.calls.queued_steps and not self.journal.page.room
        ):
            return Blocker.JOURNAL_FULL
        if self.journal.page.is_draining:
            return Blocker.HANDOVER  # The end of the drain's grace period would interrupt a new step.
        if self.steps.running:
            return Blocker.CANCELLED_STEPS if replay.cancellation.has_fired and self.steps.has_cancelled else None
        is_old = self.journal.writes > 0 and self._context.elapsed_ms > HANDOVER_AFTER_MS
        return Blocker.HANDOVER if is_old or self.steps.has_withdrawn else None

    @property
    def _room(self) -> int:
        """How many calls the journal accepts beyond those in the outbox."""
        return self.journal.page.room - self._replay.write_buffer.count_calls()

    def _is_timer_due(self) -> bool:
        due_ms = self._replay.timers.next_due_ms
        return due_ms is not None and due_ms <= self.journal.now_ms

    def _start_call(self) -> Action | None:
        calls = self._replay.calls.queued_external
        action = self.external.start() if calls and not self.steps.must_wait([calls[0]]) else None
        return action or (self.steps.start() if self._replay.calls.queued_steps else None)

    # --- What must be written ---

    def _must_write(self, blocker: Blocker | None) -> bool:
        """Return whether something cannot wait for the next write that the attempt needs anyway."""
        replay, is_full = self._replay, blocker is Blocker.JOURNAL_FULL
        # Without steps, the published values wait for the next write or the suspension, which follows at once.
        if replay.publications.pending and (self.steps.running or (blocker is None and replay.calls.queued_steps)):
            return True
        if blocker is None and replay.calls.queued_steps and not self.journal.has_reported_reads:
            return True  # If the workflow ended during the step, its signal would count as unread.
        if not is_full and self._must_report_waits():
            return True
        # An idle workflow writes its replies together with its next wait.
        is_busy = is_full or replay.calls.queued_steps or self.steps.running
        if is_busy and replay.write_buffer.has_replies:
            return True
        return any(map(self._is_urgent, replay.write_buffer.records))

    def _must_report_waits(self) -> bool:
        """Return whether the cluster would list the wrong awaited signals for as long as a step runs."""
        has_steps = bool(self._replay.calls.queued_steps or self.steps.running)
        return has_steps and self._list_awaited() != self.journal.page.awaited

    def _is_urgent(self, record: Record) -> bool:
        """Return whether a record has an effect. The others, such as a stopped timer, wait for the next write."""
        if isinstance(record, SignalSkipped) or (isinstance(record, Observed) and record.kind in DECIDED_KINDS):
            return bool(
                self._replay.calls.queued_steps
            )  # A step must not act on a value that a crash could still change.
        is_child = isinstance(record, CallCancelled) and self._replay.calls.by_id[record.call].record.kind != "timer"
        return is_child or isinstance(record, Ended | Patched)

    def _write_final_records(self, records: Sequence[Record]) -> Action:
        outbox, status, reported = self._replay.write_buffer.records, self.status, self.journal.reported
        if self._has_sent_final_records:
            return Proceed()
        if self.journal.page.room < sum([not isinstance(record, Observed) for record in outbox]):
            self._replay.write_buffer.drop_call_records()  # Only steps and timers that were never waited for are lost.
        if not records and (action := self._report_ignored()):
            return action
        # Only a replay needs the types of values, and none follows unless the function has failed.
        has_news = any(not isinstance(record, Observed) or record.kind != "types" for record in outbox)
        is_reported = (status.signals_read, status.progress) == (reported.signals_read, reported.progress)
        if not records and not has_news and is_reported and not self._replay.publications.pending:
            return Proceed()
        self._has_sent_final_records = self.journal.fits_outbox
        notes = [each for each in outbox if isinstance(each, Observed | SignalSkipped | Replied | CallCancelled)]
        has_only_notes = len(notes) == len(outbox) and not any(map(self._is_urgent, notes))
        if self._has_result and self._has_sent_final_records and has_only_notes:
            self.final_write = FinalWrite(self.journal.report(len(outbox)), tuple(notes))
            return Proceed()
        return self.journal.write(records)

    def _report_ignored(self) -> Action | None:
        """Report the next children that the function has ignored before it returned or restarted, if any."""
        ignored = [child for child in self._replay.calls.list_ignored_children() if child not in self._reported_ignored]
        if not (batch := ignored[:IGNORED_PER_WRITE]):
            return None

        def on_answer(rejection: Refused | None) -> None:
            if rejection is None:
                self._reported_ignored.update(batch)
            else:
                self.journal.give_up(rejection)

        return self.journal.write_ignored(batch, on_answer)

    # --- Why the attempt waits ---

    def _await_async_steps(self, blocker: Blocker | None) -> Action:
        queued = itertools.chain(self._replay.calls.queued_children, self._replay.calls.queued_external)
        may_start = blocker is None and not self.steps.must_wait(queued)
        wake_at_ms = None if blocker is Blocker.JOURNAL_FULL else self._find_wake_time(may_start=may_start)
        delays_ms = [] if wake_at_ms is None else [max(1, wake_at_ms - self.journal.now_ms)]
        if self._replay.write_buffer.records:
            delays_ms.append(self.journal.written_at_ms + REPORT_MS - self._context.elapsed_ms)
            if delays_ms[-1] <= 0:
                return self.journal.write()
        return self.steps.wait(*delays_ms)

    def _leave(self, blocker: Blocker | None) -> Action:
        """Record the waits of a function that has no running step, and suspend the workflow with the reason."""
        replay = self._replay
        if blocker is Blocker.JOURNAL_FULL:
            return self._suspend(None, "the journal has reached its limit in entries or bytes", "journal_full")
        if (waits := replay.messages.list_unrecorded_waits()[: self._room]) or replay.write_buffer.records:
            return self.journal.write(waits)
        if blocker is Blocker.HANDOVER and (replay.calls.queued_steps or self._replay.calls.has_queued_requests):
            return self._suspend(0, HANDOVER)
        if self._report.interventions and not self._replay.calls.has_queued_requests:
            return self._suspend(None, self._report.interventions[0], "needs_intervention")
        wait, loop = self._describe_wait(), self._report.loop
        is_idle = not wait and not self._replay.calls.has_queued_requests
        if loop is not None and (deadlock := loop.describe_deadlock(is_idle=is_idle)):
            return self._suspend(None, deadlock, "deadlocked")
        return self._suspend(self._find_wake_time(may_start=True), wait or "its cancellation")

    def _suspend(self, wake_at_ms: int | None, reason: str, hold: Hold = "") -> EndAttempt:
        may_cache = not hold and not self.journal.page.is_draining and self._final_records is None
        awaited = b""
        if wake_at_ms is None and not hold:
            # If a signal can continue the function too, it does not depend on any child.
            children = set() if self._replay.messages.list_awaited() else self._replay.calls.find_awaited_children()
            awaited = encode_subset(children, self._replay.recorded.unfinished_children)
        outcome = Suspend(self.journal.report(), wake_at_ms, reason[:1_000], hold, awaited_children=awaited)
        return EndAttempt(outcome, may_cache)

    def _find_wake_time(self, *, may_start: bool) -> int | None:
        """Return the Unix time of the next timer, or that at which delayed calls are made again."""
        times = [self._replay.timers.next_due_ms]
        if may_start:
            times += [self.children.delayed_until_ms, self.external.delayed_until_ms]
        return min([each for each in times if each is not None], default=None)

    def _describe_wait(self) -> str:
        replay = self._replay
        parts = replay.messages.describe_waits()
        children = replay.calls.list_unfinished_children()
        tasks = [f"task {call.record.name} ({call.id})" for call in children[:2]]
        tasks += [f"{len(children) - 2} more tasks"] * (len(children) > 2)
        parts += [", ".join(tasks)] if tasks else []  # The body may need all of them.
        parts += [f"a retry of step {call.record.name}" for call in replay.timers.list_retried_steps()[:2]]
        for queue in (self.children, self.external):
            if queue.delayed_until_ms is not None:
                parts.append(f"capacity ({queue.delay_reason})")
        if (due_ms := replay.timers.next_due_ms) is not None:
            parts.append(f"a timer at {to_datetime(due_ms):%Y-%m-%d %H:%M:%S} UTC")
        return " or ".join(parts)
