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
from quorate.node.workflows.actions import (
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
from quorate.node.workflows.children import ChildSubmitter
from quorate.node.workflows.external import ExternalCaller
from quorate.node.workflows.journal import JournalClient
from quorate.node.workflows.loop import WorkflowLoop
from quorate.node.workflows.steps import StepScheduler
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
"""The most ignored children in one write. It is small, because the peer adds the whole task of each failed one."""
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
    """Orders the work of the journal client, the steps, the children and the external calls in one attempt."""

    def __init__(self, replay: Replay, context: Context, report: BodyReport) -> None:
        self.journal = JournalClient(replay, context, lambda: self.status, self._find_step_timeout_ms)
        self.steps = StepScheduler(replay, context, self.journal)
        self.children = ChildSubmitter(replay, self.journal)
        self.external = ExternalCaller(replay, self.journal)
        self.forces_replay = False
        """Whether to end the attempt without caching once a step's outcome is recorded and no step is running.

        Only the workers of `quorate.testing` set it. The replay that follows exposes code that is not deterministic.
        """
        self.wanted_signal = ""
        """The name of the signal that must move from the backlog to the journal before the body can continue, or ""."""
        self.final_write: FinalWrite | None = None
        """The last buffered records of a function that has returned, if they can be committed with its result."""
        self.missing_child: Ended | None = None
        """The rejection of a child, if it fails a workflow whose function has returned or restarted."""
        self.has_dropped_children = False
        """Whether a cancellation has removed children that the function had requested before it ended."""
        self._replay = replay
        self._calls = replay.calls
        self._write_buffer = replay.write_buffer
        self._context = context
        self._report = report
        self._has_rejected_step = False
        """Whether a step has assigned a variable of the body. The attempt then ends, so that a replay restores it."""
        self._final_records: Sequence[Record] | None = None
        """The records to write last, or None until the function has ended.

        It has the `Raised` record after a failure or a cancellation, and is empty after a return or a restart.
        """
        self._has_result = False
        """Whether the function has returned. This tells a return from a restart, as neither has final records."""
        self._has_sent_final_records = False
        """Whether the last write of the ended function has been created, or has been left in `final_write`."""
        self._reported_ignored: set[TaskId] = set()
        """The children with an unread outcome that `_report_ignored` has already reported in a committed write."""

    @property
    def status(self) -> WorkflowStatus:
        """The function's state as the cluster stores it. `JournalClient.report` adds the published values."""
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
        return self.steps.find_longest_timeout_ms()  # The journal client is created before the step scheduler.

    def _list_awaited(self) -> tuple[str, ...]:
        return tuple(sorted(self._replay.messages.list_awaited())[:MAX_REPORTED_SIGNALS])

    # --- Events ---

    def handle(self, event: Event) -> None:
        """Pass an event to the part that it concerns. `next_action` then returns what follows from it."""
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
                self._has_rejected_step = True  # `_decide` then forces a replay, which restores the variable.
                self.steps.on_ended(call, Failed(error, retry_override="fail"))

    def on_function_ended(self, records: Sequence[Record], *, has_result: bool) -> None:
        """Keep the function's last `records` for a later write, and discard the outcomes of its running steps.

        After a failure or a cancellation, `records` has the `Raised` record. The queued children are then dropped, and
        only the detached tasks are still submitted. After a return or a restart, `records` is empty, and `has_result`
        is true only for the return.
        """
        self._final_records = records
        self._has_result = has_result
        self.steps.abandon()
        if records:
            self._calls.drop_attached_children()

    # --- Actions ---

    def next_action(self) -> Action:
        # `Execution.load_backlog` is blocking the function. A replay does not wait there, so no other work may start.
        if self.wanted_signal:
            return self.journal.synchronize() or self.journal.load_backlog(self.wanted_signal) or Proceed()
        return self.complete_work() or self._decide()

    def complete_work(self) -> Action | None:
        """Complete what has been started. Return None once the function may see the journal again."""
        return self.journal.synchronize() or self.steps.await_synchronous() or self.steps.record()

    def _decide(self) -> Action:
        """Choose the next action, at a time when no request is in flight and no synchronous step is running."""
        if reason := self._context.find_stop_reason():
            return EndAttempt(Returned(reason))
        if self._context.awaits_lease:  # The peer's lease has expired, and nothing may start until it is renewed.
            return Wait(LEASE_POLL_S)
        if self._final_records is not None:  # The function has ended.
            return self._finish(self._final_records)
        # If outside code has completed a future of the body, no replay could repeat what the body would do next.
        if self._report.loop is not None and (interference := self._report.loop.waits.interference):
            return self._suspend(None, interference, "deadlocked")
        is_replay_forced = self.forces_replay and self.steps.has_recorded_outcome and not self.steps.running
        # A step is rejected, and fails, if it assigns a variable of the body. The body may catch that error and go on,
        # so a replay must first restore the variable.
        if self._has_rejected_step or is_replay_forced:
            return EndAttempt(Suspend(self.status, 0, HANDOVER))
        if self._replay.has_undelivered:
            return Proceed()
        return self.steps.stop_unwanted() or self._start_work()

    def _start_work(self) -> Action:
        """Return the next action for a function that has seen every entry and is waiting.

        In order of priority, the actions are: submit children, write urgent changes, write a tick for a timer that is
        due, start an external call or steps, and wait for the running steps. If none applies, the attempt ends.
        """
        room = self._count_room()
        blocker = self._find_blocker(room)
        # A child that may react to the cancellation of a step, such as a rollback, must wait until that step has ended.
        may_submit = blocker is None and not self.steps.must_wait(self._calls.queued_children)
        if may_submit and (action := self.children.submit(room)):
            return action
        if self._must_write(blocker):
            return self.journal.write()
        due_ms = self._replay.timers.next_due_ms
        # Only an entry advances the workflow's clock, so a due timer needs a tick. A full journal has no room for one.
        if blocker is not Blocker.JOURNAL_FULL and due_ms is not None and due_ms <= self.journal.now_ms:
            return self.journal.write([Tick()])
        if blocker is None and (action := self._start_call()):
            return action
        return self._await_async_steps(blocker) if self.steps.running else self._end_idle_attempt(blocker)

    # --- What may start ---

    def _count_room(self) -> int:
        """Return how many calls the journal accepts beyond those in the write buffer."""
        return self.journal.page.room - self._write_buffer.count_calls()

    def _find_blocker(self, room: int) -> Blocker | None:
        """Return why no call may start now, or None if calls may start.

        `room` is the number of calls that the journal accepts beyond those in the write buffer, whereas `page.room`
        does not allow for the buffer.
        """
        # Steps and timers are already in the write buffer. A queued child or external call is not, so it needs room.
        needed_room = 1 if self._calls.has_queued_requests else 0
        # A queued step may have its record in the journal already, for example if this is a retry. It must still not
        # start if the journal is at its limit, because its outcome needs another entry.
        if room < needed_room or (self._calls.queued_steps and not self.journal.page.room):
            return Blocker.JOURNAL_FULL
        if self.journal.page.is_draining:
            return Blocker.HANDOVER  # The peer is draining or stopping, and could interrupt a new step.
        if self.steps.running:
            is_cancelling = self._replay.cancellation.has_fired and self.steps.is_cancelled_step_running
            return Blocker.CANCELLED_STEPS if is_cancelling else None
        # A long attempt hands over to free its worker. It must have written something first, or a workflow whose replay
        # alone takes that long would hand over forever.
        if self.journal.writes > 0 and self._context.elapsed_ms > HANDOVER_AFTER_MS:
            return Blocker.HANDOVER
        # A step is withdrawn if it gets no thread in this worker. The next attempt may find a thread on another peer.
        return Blocker.HANDOVER if self.steps.has_withdrawn_step else None

    def _start_call(self) -> Action | None:
        """Return the next action for the oldest external call or, if none is queued or it must wait, for the steps.

        Return None if no queued step can start either.
        """
        external = self._calls.queued_external
        # A call that undoes a cancelled step, such as a rollback, must wait until that step has stopped running.
        if external and not self.steps.must_wait([external[0]]):
            action = self.external.start()
            if action:
                return action
        return self.steps.start() if self._calls.queued_steps else None

    # --- What must be written ---

    def _must_write(self, blocker: Blocker | None) -> bool:
        """Return whether the attempt must write now.

        Buffered records and changes of the status normally wait, and travel with a later write or with the suspension.
        A step may run for a long time, however, so a change that clients or the cluster need cannot wait for its end.
        """
        is_full = blocker is Blocker.JOURNAL_FULL
        has_steps = bool(self._calls.queued_steps or self.steps.running)
        will_start_step = blocker is None and bool(self._calls.queued_steps)
        # Without steps, the published values wait for the next write or the suspension, which follows at once.
        if self._replay.publications.pending and (self.steps.running or will_start_step):
            return True
        if will_start_step and not self.journal.has_reported_reads:
            return True  # If the workflow ended during the step, the signals that it has read would count as unread.
        # A full journal starts no step, and the suspension that holds the workflow reports the awaited signals.
        if has_steps and not is_full and self._list_awaited() != self.journal.page.awaited:
            return True  # The cluster would list the wrong awaited signals for as long as a step runs.
        if (has_steps or is_full) and self._write_buffer.has_replies:
            return True  # The sender of an update would otherwise wait for the step, or for room in the journal.
        return any(map(self._is_urgent, self._write_buffer.records))

    def _is_urgent(self, record: Record) -> bool:
        """Return whether a buffered record needs a write now. Otherwise, it travels with a later write."""
        # These records fix the outcome of a conversion, which a replay could decide differently: a signal that did not
        # convert to its type, the converted form of an argument, result or signal, or a custom encoding.
        if isinstance(record, SignalSkipped) or (isinstance(record, Observed) and record.kind in DECIDED_KINDS):
            return bool(self._calls.queued_steps)  # A step must not act on a value that a crash could still change.
        if isinstance(record, CallCancelled):
            # A running child stops only when this record is committed. A cancelled timer has nothing to stop.
            return self._calls.by_id[record.call].record.kind != "timer"
        # `Ended` is the outcome of a step, which a crash would otherwise run again. `Patched` is a decision of
        # `quorate.patched`, which must be committed before any step acts on it.
        return isinstance(record, Ended | Patched)

    # --- After the function has ended ---

    def _finish(self, final_records: Sequence[Record]) -> Action:
        """Submit the remaining children and write the remaining records. Return `Proceed` when that is done.

        The driver calls this again after each write. `final_records` is empty if the function has returned or
        restarted. In two cases, this method returns `Proceed` early, and `run.py` changes the outcome:

        - The function has returned or restarted, but a child was rejected (`missing_child`). The workflow fails.
        - The function has returned, but a cancellation has dropped children that were waiting for capacity
          (`has_dropped_children`). The workflow is cancelled.
        """
        # Skip the entries that have arrived since the function ended. `how` is only text for a divergence error.
        self._replay.finish(how="")
        # The queued children can wait for capacity indefinitely. Drop them if the journal has a cancellation, so that
        # they delay neither that nor the workflow's total timeout.
        if self._calls.queued_children and self.children.is_waiting and self._replay.has_cancellation_from(position=0):
            self.has_dropped_children |= self._calls.drop_attached_children()
        if self.has_dropped_children and self._has_result:
            return Proceed()
        if self._calls.queued_children:
            return self._start_work()  # `Replay.finish` has dropped all other queued calls, so only children start.
        if self._has_sent_final_records:
            return Proceed()
        if not final_records:
            self.missing_child = self._calls.find_missing_child()
            if self.missing_child is not None:
                return Proceed()
        return self._write_final_records(final_records)

    def _write_final_records(self, final_records: Sequence[Record]) -> Action:
        """Return the next write for a function that has ended, or `Proceed` if no separate write is needed.

        The write buffer may need several writes, and `final_records` go with the last one. They are empty if the
        function has returned or restarted. After a return, the last buffered records may instead be left in
        `final_write`, which the cluster commits together with the result.
        """
        buffered = self._write_buffer.records  # This is the buffer itself, so it reflects `drop_call_records` below.
        # `room` is what the journal can still take before it is full. Observations do not count against it.
        needed_room = sum([not isinstance(record, Observed) for record in buffered])
        if self.journal.page.room < needed_room:
            self._write_buffer.drop_call_records()  # Only steps and timers that were never waited for are lost.
        if not final_records:  # The function has returned or restarted.
            if action := self._report_ignored():
                return action
            if not self._has_unreported_changes():
                return Proceed()
        # If the whole buffer fits into one write, that write is the last and includes `final_records`. Otherwise,
        # `write` leaves them out, and `_finish` calls this method again after that write.
        self._has_sent_final_records = self.journal.can_write_all
        # `FinalWrite` accepts only these types. The cancellation of a running child is urgent, and gets its own write.
        accepted = [each for each in buffered if isinstance(each, Observed | SignalSkipped | Replied | CallCancelled)]
        can_go_with_result = len(accepted) == len(buffered) and not any(map(self._is_urgent, accepted))
        if self._has_result and self._has_sent_final_records and can_go_with_result:
            self.final_write = FinalWrite(self.journal.report(len(buffered)), tuple(accepted))
            return Proceed()
        return self.journal.write(final_records)

    def _has_unreported_changes(self) -> bool:
        """Return whether a function that has returned or restarted has left anything that the cluster needs."""
        # Every buffered record needs a write, except a "types" observation, which has the Python types of a value. Only
        # a replay reads those, and this journal is not replayed after a return or a restart.
        if any(not isinstance(record, Observed) or record.kind != "types" for record in self._write_buffer.records):
            return True
        status = self.status
        reported = self.journal.reported
        has_new_status = status.signals_read != reported.signals_read or status.progress != reported.progress
        return has_new_status or bool(self._replay.publications.pending)

    def _report_ignored(self) -> Action | None:
        """Return the write that reports the next batch of ignored children to the cluster, or None if none is left.

        A child is *ignored* if it has failed or may still fail, and the function has returned or restarted without
        reading its outcome. No workflow will act on its error, so its failure must be shown to operators.
        """
        ignored = [child for child in self._calls.list_ignored_children() if child not in self._reported_ignored]
        batch = ignored[:IGNORED_PER_WRITE]
        if not batch:
            return None

        def on_answer(rejection: Refused | None) -> None:
            if rejection is None:
                self._reported_ignored.update(batch)
            else:
                self.journal.suspend_or_hold(rejection)

        return self.journal.write_ignored(batch, on_answer)

    # --- Why the attempt waits ---

    def _await_async_steps(self, blocker: Blocker | None) -> Action:
        """Wait for a running step, but no longer than until a timer, a delayed call or a journal write is due.

        `blocker` is the reason why the attempt may start no call, if there is one. If the write is already due, return
        it instead of a wait.
        """
        delays_ms = []
        if blocker is not Blocker.JOURNAL_FULL:  # A full journal has no room for a tick or a call.
            queued = itertools.chain(self._calls.queued_children, self._calls.queued_external)
            # A delayed call ends the wait only if it could start, which a blocker or a cancelled step can prevent.
            wake_at_ms = self._find_wake_time(may_start=blocker is None and not self.steps.must_wait(queued))
            if wake_at_ms is not None:
                delays_ms.append(max(1, wake_at_ms - self.journal.now_ms))
        if self._write_buffer.records:
            # Operators see a running step only once its record is written, so the buffer waits `REPORT_MS` at most.
            report_in_ms = self.journal.written_at_ms + REPORT_MS - self._context.elapsed_ms
            if report_in_ms <= 0:
                return self.journal.write()
            delays_ms.append(report_in_ms)
        return self.steps.wait(*delays_ms)

    def _end_idle_attempt(self, blocker: Blocker | None) -> Action:
        """Return the next action for ending an attempt that has no running step.

        The action is a write while records or waits for signals are unwritten, and then the workflow's suspension.
        `blocker` is what keeps the attempt from starting more calls, if anything does.
        """
        if blocker is Blocker.JOURNAL_FULL:
            return self._suspend(None, "the journal has reached its limit in entries or bytes", "journal_full")
        # A wait for a signal is recorded only if the attempt ends during it. This method runs again after the write.
        waits = self._replay.messages.list_unrecorded_waits()[: self._count_room()]
        if waits or self._write_buffer.records:
            return self.journal.write(waits)
        has_queued_requests = self._calls.has_queued_requests
        if blocker is Blocker.HANDOVER and (self._calls.queued_steps or has_queued_requests):
            return self._suspend(0, HANDOVER)  # A wake time in the past makes the workflow ready again at once.
        # A compensation has failed, so the workflow is held for an operator. That is put off while calls wait for
        # capacity, because a held workflow does not wake by itself and would not submit them.
        if self._report.interventions and not has_queued_requests:
            return self._suspend(None, self._report.interventions[0], "needs_intervention")
        reason = self._describe_wait()
        is_idle = not reason and not has_queued_requests
        if self._report.loop is not None and (deadlock := self._report.loop.describe_deadlock(is_idle=is_idle)):
            return self._suspend(None, deadlock, "deadlocked")
        # Without a reason, the function waits for something like `sleep(math.inf)`, which only a cancellation ends.
        return self._suspend(self._find_wake_time(may_start=True), reason or "its cancellation")

    def _suspend(self, wake_at_ms: int | None, reason: str, hold: Hold = "") -> EndAttempt:
        """Suspend the workflow until its journal gets another entry, or until the Unix time `wake_at_ms`.

        With a `hold`, the workflow waits for an operator instead. Its function may stay cached unless the workflow is
        held, the peer is draining, or the function has ended (which sets `_final_records`).
        """
        may_cache = not hold and not self.journal.page.is_draining and self._final_records is None
        awaited = b""
        if wake_at_ms is None and not hold:
            # No timer will wake the function, so it may be part of a deadlock: it may wait for a child that needs a
            # throttle which this workflow holds. The cluster detects that from the children that are reported here.
            # No child is reported if the function also waits for a signal, because the signal could still wake it.
            children = set() if self._replay.messages.list_awaited() else self._calls.find_awaited_children()
            awaited = encode_subset(children, self._replay.recorded.unfinished_children)
        outcome = Suspend(self.journal.report(), wake_at_ms, reason[:1_000], hold, awaited_children=awaited)
        return EndAttempt(outcome, may_cache)

    def _find_wake_time(self, *, may_start: bool) -> int | None:
        """Return the Unix time of the next timer or, if calls `may_start`, of the next try of a delayed call."""
        times = [self._replay.timers.next_due_ms]
        if may_start:
            times += [self.children.delayed_until_ms, self.external.delayed_until_ms]
        return min([each for each in times if each is not None], default=None)

    def _describe_wait(self) -> str:
        """Describe to an operator which events can continue the function, or return "" if none can."""
        timers = self._replay.timers
        alternatives = self._replay.messages.describe_waits()
        if children := self._calls.list_unfinished_children():
            tasks = [f"task {call.record.name} ({call.id})" for call in children[:2]]
            if len(children) > 2:
                tasks.append(f"{len(children) - 2} more tasks")
            alternatives.append(", ".join(tasks))  # The body may need all of them.
        alternatives += [f"a retry of step {call.record.name}" for call in timers.list_retried_steps()[:2]]
        for queue in (self.children, self.external):
            if queue.delayed_until_ms is not None:
                alternatives.append(f"capacity ({queue.delay_reason})")
        if (due_ms := timers.next_due_ms) is not None:
            alternatives.append(f"a timer at {to_datetime(due_ms):%Y-%m-%d %H:%M:%S} UTC")
        return " or ".join(alternatives)
