"""Do what a blocked workflow is waiting for: write the journal, submit children, run steps, or suspend.

Invariants:
- Nothing is written or run until every committed entry has been delivered, so a divergent replay starts nothing.
- A write is repeated with the same number until its outcome is known.
- The attempt suspends only while no step is running, and early enough that a step gets most of the attempt's timeout.
  The exception is a step that has changed a variable of the body, because only a replay restores the variable.
"""

import asyncio
import contextlib
import contextvars
import dis
import functools
import itertools
import sys
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from types import FrameType
from typing import Any, NamedTuple, NoReturn

import msgspec

from quorate.consensus.protocol.commands import Refused, StageTasks
from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.consensus.protocol.handler_rpc import ReadJournal
from quorate.conversion.blobs import find_blobs
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import EffectBuffer
from quorate.node.handlers.rpc import OperationTimeoutError, to_error
from quorate.node.workers.errors import to_task_error
from quorate.node.workers.invocation import CoroutineRunner, invoke_async_handler, invoke_handler, log_failure
from quorate.node.workers.workflows.closures import Variable
from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.hlc import to_datetime
from quorate.scheduling.model.journal import (
    MAX_UNFINISHED_CHILDREN,
    CallCancelled,
    Called,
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
from quorate.scheduling.model.task import AttemptOutcome, Failed, NewTask, Returned, Snoozed, Succeeded
from quorate.scheduling.model.types import TaskError
from quorate.scheduling.policy.retry import next_retry_ms
from quorate.scheduling.workflows.replay import Call, Replay

BATCH_RECORDS = 256
BATCH_BYTES = 1024 * 1024
LINGER_MS = 1_000
"""How long a workflow keeps an idle worker slot for a child or a timer, which saves a replay."""
LINGER_PER_ENTRY_MS = 10
LINGER_MAX_MS = 10_000
STEP_POLL_MS = 250
"""The interval at which a workflow looks for events while async steps are running."""
PROGRESS_MS = 1_000
"""The interval at which a waiting workflow stores its progress, if no other write carries it."""
RESEND_S = 0.05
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
UNWIND_PATIENCE = 100
"""After this many `Unwind` exceptions in one attempt, a function that keeps catching them is forced out of its loop."""


class Unwind(BaseException):
    """Ends an attempt before the function has finished. Do not catch it."""


class Unwinder:
    """Creates `Unwind` exceptions, and breaks a loop that catches them all, which would otherwise spin forever."""

    def __init__(self) -> None:
        self._count = 0
        self._last: Unwind | None = None
        self._catcher: FrameType | None = None
        self._trace = sys.gettrace()

    def create(self) -> Unwind:
        error, self._count = Unwind(), self._count + 1
        if self._count < UNWIND_PATIENCE:
            return error
        # A traceback starts at the frame that has caught the exception.
        catcher = self._last.__traceback__.tb_frame if self._last and self._last.__traceback__ else None
        if catcher is not None and catcher is self._catcher:
            catcher.f_trace = functools.partial(_raise_at_loop_start, catcher.f_lasti, catcher.f_lineno)
            sys.settrace(lambda *_: None)  # Python calls `f_trace` only in a thread that has a trace function.
        self._last, self._catcher = error, catcher
        return error

    def close(self) -> None:
        self._last = self._catcher = None
        if self._count >= UNWIND_PATIENCE:
            sys.settrace(self._trace)


def _raise_at_loop_start(call_offset: int, call_line: int, frame: FrameType, event: str, _argument: object) -> Any:
    # The body of a `while True` loop ends with a jump, which may lead straight into the `try` block.
    is_repeating = frame.f_lineno < call_line and dis.opname[frame.f_code.co_code[frame.f_lasti]] == "JUMP_BACKWARD"
    if event == "line" and (is_repeating or frame.f_lasti < call_offset):
        raise Unwind
    return frame.f_trace


class ChildPayload(NamedTuple):
    request: Mapping[str, Any]
    variables: contextvars.Context
    """The context variables of the call, for the submit middleware."""


class StepPayload(NamedTuple):
    handler: Handler
    args: bytes
    variables: contextvars.Context
    closure: Sequence[Variable]


class Driver:
    """Connects the replay of one attempt with the peer."""

    def __init__(self, replay: Replay, context: Context, run: CoroutineRunner | None) -> None:
        self.outcome: AttemptOutcome | None = None
        """Set when the attempt starts to unwind."""
        self.progress: tuple[float, float | None, str] | None = None
        self.interventions: list[str] = []
        """Descriptions of the failed compensations that wait for an operator."""
        self.page = JournalPage((), 0, 0)
        self.values = context.open_values()
        self._replay = replay
        self._attempt = context.assignment
        self._context = context
        self._runner = asyncio.Runner(loop_factory=context.loop_factory)
        self._run = run or self._runner.run
        self._buffer: EffectBuffer | None = None
        self._running: dict[Call, asyncio.Task[AttemptOutcome]] = {}
        self._first_steps: Sequence[Call] = ()
        self._cancelled_steps: set[Call] = set()
        self._unwinder = Unwinder()
        self._writes = 0
        self._reported = WorkflowStatus(0)
        self._batch_size = BATCH_RECORDS
        self._delayed: tuple[int, str] = (0, "")
        """Until when the children wait for capacity, and why."""
        self._lag_ms = 0
        """How far the timestamp of the last write was behind this worker's estimate of the cluster's time."""
        self._active_at_ms = 0
        self._written_at_ms = 0

    def unwind(self, outcome: AttemptOutcome) -> NoReturn:
        self.outcome = self.outcome or outcome
        if isinstance(sys.exception(), GeneratorExit):
            raise GeneratorExit  # Python would report any other exception as an error.
        raise self._unwinder.create()

    def check_active(self) -> None:
        if self.outcome is not None or (reason := self._context.find_stop_reason()):
            self.unwind(self.outcome or Returned(reason))

    @property
    def status(self) -> WorkflowStatus:
        is_suspect = any(call in self._running for call in self._first_steps)
        return WorkflowStatus(self._replay.cursor, dict(self._replay.signals_read), self.progress, is_suspect)

    @property
    def _now_ms(self) -> int:
        return self._context.cluster_time_ms() - self._lag_ms

    # --- Requests to the peer ---

    def open(self) -> None:
        """Load the whole journal."""
        self._request(ReadJournal(self._attempt.task, 0))
        if not self._replay.seed:  # The claim did not know that the handler is a workflow.
            self._append(())

    def _request(self, request: ReadJournal | AppendJournal) -> Refused | None:
        """Send a request, and load the entries that the journal has gained. Return a write's rejection."""
        replay, is_resend = self._replay, False
        while not isinstance(response := self._context.channel.call(request), JournalPage):
            error = to_error(response)
            if not isinstance(error, OperationTimeoutError):
                # After a resend, the first copy may still be applied.
                if is_resend or error.reason == "stale_fence" or isinstance(request, ReadJournal):
                    self.unwind(Returned(error.reason))
                return Refused(error.reason, str(error))
            is_resend |= error.reason == "unknown"
            self._context.notifier.wait_until(lambda: bool(self._context.find_stop_reason()), RESEND_S)
            self.check_active()
        start = request.start if isinstance(request, ReadJournal) else request.status.seen
        self.page = response
        replay.load(response.entries[len(replay.entries) - start :])
        if response.entries:
            self._active_at_ms = self._context.elapsed_ms
        while len(replay.entries) < self.page.length:
            self._request(ReadJournal(self._attempt.task, len(replay.entries)))
        return None

    def _append(
        self, records: Sequence[Record], tasks: Sequence[NewTask] = (), effects: Sequence[Effect] = ()
    ) -> Refused | None:
        """Write the outbox followed by `records`. After a rejection, the outbox keeps what was not written."""
        outbox = self._replay.outbox
        while (count := _count_batch(outbox)) < len(outbox):
            self._write_or_suspend(list(itertools.islice(outbox, count)))
            for _ in range(count):
                outbox.popleft()
        if tasks or effects or any(isinstance(each, Ended) and find_blobs(each.result or b"") for each in records):
            if (rejection := self._write([*outbox, *records], tasks, effects)) is not None:
                return rejection
        else:
            self._write_or_suspend([*outbox, *records])
        outbox.clear()
        return None

    def _write_or_suspend(self, records: Sequence[Record]) -> None:
        if (rejection := self._write(records)) is not None:
            hold: Hold = "journal_full" if rejection.reason == "journal_full" else ""
            self._suspend(self._now_ms + CAPACITY_DELAY_MS, rejection.detail, hold)

    def _write(
        self, records: Sequence[Record], tasks: Sequence[NewTask] = (), effects: Sequence[Effect] = ()
    ) -> Refused | None:
        self._writes += 1
        task, fence, status = self._attempt.task, self._attempt.fence, self.status
        sent_ms, stage = self._context.cluster_time_ms(), StageTasks(tuple(tasks)) if tasks else None
        command = AppendJournal(task, fence, self._writes, status, tuple(records), stage, tuple(effects))
        if (rejection := self._request(command)) is None:
            self._reported, self._written_at_ms = status, self._context.elapsed_ms
            self._lag_ms = max(0, sent_ms - self._replay.entries[-1].at_ms) if records else self._lag_ms
        return rejection

    def _suspend(self, wake_at_ms: int | None, reason: str, hold: Hold = "") -> NoReturn:
        self.unwind(Suspend(self.status, wake_at_ms, reason[:1_000], hold))

    # --- Making progress ---

    def work(self) -> None:
        """Do the most urgent thing. Every entry must have been delivered."""
        self.check_active()
        replay, due_ms = self._replay, self._replay.next_due_ms
        for call in [call for call in replay.steps.values() if call.is_cancelled or call.has_timed_out]:
            del replay.steps[call.id]
            if call not in self._running:
                limit = f"the workflow's timeout of {self._attempt.timeout_ms / 1000:g} s for one attempt"
                error = to_task_error(TimeoutError(f"step {call.record.name} exceeded {limit}"))
                self._record_step(call, Failed(error) if call.has_timed_out else Returned("cancelled"))
        room = self.page.room - sum([isinstance(record, Called) for record in replay.outbox])
        is_full = room < (1 if replay.children else 0) or (bool(replay.steps) and not self.page.room)
        is_leaving = bool(self._running) and self.page.is_draining
        may_start = not (is_full or is_leaving or self._has_run_for(BUSY_YIELD if self._running else IDLE_YIELD))
        if may_start and self._submit_children(room):
            return
        if any(map(self._is_urgent, replay.outbox)):
            self._append(())
        elif due_ms is not None and due_ms <= self._now_ms and not is_full:
            self._append((Tick(),))
        elif self._running or (may_start and replay.steps):
            self._run_steps(may_start)
            if self.page.should_suspend and not self._running:
                self._suspend(0, "continuing in a new attempt")
        elif is_full:
            self._suspend(None, "the journal has reached its limit in entries or bytes", "journal_full")
        elif (waits := replay.list_unrecorded_waits()[:room]) or replay.outbox or self._is_progress_due():
            self._append(waits)
        elif not may_start:
            self._suspend(0, "continuing in a new attempt")
        else:
            self._wait(due_ms)

    def _is_progress_due(self) -> bool:
        return self.progress != self._reported.progress and self._context.elapsed_ms - self._written_at_ms > PROGRESS_MS

    def _is_urgent(self, record: Record) -> bool:
        """Return whether a record has an effect. The others, such as a stopped timer, wait for the next write."""
        if isinstance(record, SignalSkipped) or (isinstance(record, Observed) and record.kind in DECISIONS):
            return bool(self._replay.steps)  # A step must not act on a value that a crash could still change.
        is_child = isinstance(record, CallCancelled) and self._replay.calls[record.call].record.kind != "timer"
        return is_child or isinstance(record, Ended | Patched)

    def _has_run_for(self, fraction: float) -> bool:
        return self._writes > 0 and 0 < fraction * self._attempt.timeout_ms < self._context.elapsed_ms

    def _wait(self, due_ms: int | None) -> None:
        replay = self._replay
        if self.interventions:
            self._suspend(None, self.interventions[0], "needs_intervention")
        if replay.children and self._delayed[0] > self._now_ms:
            due_ms = min(self._delayed[0], due_ms or self._delayed[0])
        linger_ms = min(LINGER_MS + LINGER_PER_ENTRY_MS * len(replay.entries), LINGER_MAX_MS)
        if self._attempt.timeout_ms:
            linger_ms = min(linger_ms, round(IDLE_YIELD * self._attempt.timeout_ms))
        left_ms = self._active_at_ms + linger_ms - self._context.elapsed_ms
        due_in_ms = LINGER_MAX_MS + 1 if due_ms is None else max(1, due_ms - self._now_ms)
        if left_ms > 0 and (replay.unfinished_children or due_in_ms <= left_ms):
            self._request(ReadJournal(self._attempt.task, replay.cursor, min(left_ms, due_in_ms)))
            if replay.cursor < len(replay.entries) or not self.page.should_suspend:
                return
        self._suspend(due_ms, self._describe_wait())

    def _describe_wait(self) -> str:
        replay = self._replay
        parts = [f"signal {name}" for name, arrival in replay.arrivals.items() if arrival.callbacks]
        calls = [call for call in replay.calls.values() if not call.has_fired]
        children = [call for call in calls if call.id in replay.unfinished_children]
        tasks = [f"task {call.record.name} ({call.id})" for call in children[:2]]
        tasks += [f"{len(children) - 2} more tasks"] * (len(children) > 2)
        parts += [", ".join(tasks)] if tasks else []  # The body may need all of them.
        parts += [f"a retry of step {call.record.name}" for call in calls if call.tries][:2]
        if replay.children and self._delayed[0] > self._now_ms:
            parts.append(f"capacity ({self._delayed[1]})")
        if (due_ms := replay.next_due_ms) is not None:
            parts.append(f"a timer at {to_datetime(due_ms):%Y-%m-%d %H:%M:%S} UTC")
        return " or ".join(parts) or "nothing that the journal can deliver"

    def finish(self, records: Sequence[Record] = ()) -> None:
        """Write what the function has left behind when it ended. With `records`, submit only detached tasks."""
        replay = self._replay
        self.stop_steps()
        replay.children = deque(call for call in replay.children if not records or call.record.kind == "detached")
        while replay.children:
            self.work()
            replay.finish("")
        status = self.status
        is_reported = (status.signals_read, status.progress) == (self._reported.signals_read, self._reported.progress)
        if self.page.room < sum([not isinstance(record, Observed) for record in replay.outbox]):
            # Only steps and timers that were never waited for are lost.
            kept = [record for record in replay.outbox if not isinstance(record, Called)]
            replay.outbox.clear()
            replay.outbox.extend(kept)
        # Only a replay needs the types of values, and none follows unless the function has failed.
        has_news = any(not isinstance(record, Observed) or record.kind != "types" for record in replay.outbox)
        if records or has_news or not is_reported:
            self._append(records)

    # --- Children ---

    def _submit_children(self, room: int) -> bool:
        """Submit as many queued children as the limits allow. Return whether the queue may have changed."""
        replay = self._replay
        if not replay.children or self._delayed[0] > self._now_ms:
            return False
        buffer = self._buffer = self._buffer or self._context.create_buffer()
        window = MAX_UNFINISHED_CHILDREN - len(replay.unfinished_children)
        records: list[Record] = []
        count = 0
        for call in itertools.islice(replay.children, min(room, self._batch_size)):
            if buffer.size_bytes > BATCH_BYTES or (len(buffer.tasks) >= window and not call.is_cancelled):
                break
            count += 1
            records += [call.record, *self._stage_child(call, buffer)]
        if not count:
            return False
        rejection = self._append(records, buffer.take_tasks())
        if rejection is not None and rejection.reason == "journal_full":
            self._suspend(None, rejection.detail, "journal_full")
        elif rejection is not None and count > 1:
            self._batch_size = count // 2  # Find the child that was rejected, or submit as many as fit.
            return True
        elif rejection is not None and rejection.reason in DELAYS:
            delay_ms = min(max((self._now_ms - replay.now_ms) // 4, CAPACITY_DELAY_MS), CAPACITY_DELAY_MAX_MS)
            self._delayed, self._buffer = (self._now_ms + delay_ms, rejection.detail), None
            return True
        elif rejection is not None:
            self._append([records[0], Ended(replay.children[0].id, error=_to_staging_error(rejection))])
        self._batch_size = min(2 * self._batch_size, BATCH_RECORDS)
        for _ in range(count):
            replay.children.popleft()
        return True

    def _stage_child(self, call: Call, buffer: EffectBuffer) -> list[Ended]:
        """Add a child to the buffer, or return its outcome if it will not be submitted."""
        if call.is_cancelled:
            return [Ended(call.id)]
        try:
            call.payload.variables.copy().run(buffer.add_request, call.payload.request, call.id)
        # The checks depend on the cluster's state and on middleware, so a replay must find their result in the journal.
        except Exception as error:  # noqa: BLE001
            return [Ended(call.id, error=to_task_error(error))]
        return []

    # --- Steps ---

    def _run_steps(self, may_start: bool) -> None:
        replay = self._replay
        window = MAX_UNFINISHED_CHILDREN - len(self._running) if may_start else 0
        starting = list(itertools.islice(replay.steps.values(), window))
        if (call := next((call for call in starting if not call.payload.handler.is_async), None)) is not None:
            del replay.steps[call.id]
            handler, variables = call.payload.handler, call.payload.variables.copy()
            with self._reject_changes([call]):
                outcome = variables.run(invoke_handler, handler, self._step_context(call), self._run)
            self._record_step(call, outcome)
            self._append(())
            return
        for call in starting:
            del replay.steps[call.id]
        self._first_steps = self._first_steps or starting
        due_in_ms = STEP_POLL_MS if (due_ms := replay.next_due_ms) is None else due_ms - self._now_ms
        with self._reject_changes([*self._running, *starting]):
            self._run(self._await_steps(starting, max(1, min(due_in_ms, STEP_POLL_MS)) / 1000))
        for call, task in list(self._running.items()):
            if task.done():
                del self._running[call]
                self._record_step(call, Returned("cancelled") if task.cancelled() else task.result())
        if replay.outbox:
            self._append(())
        else:
            self._request(ReadJournal(self._attempt.task, len(replay.entries)))

    @contextlib.contextmanager
    def _reject_changes(self, calls: Sequence[Call]) -> Iterator[None]:
        """Fail a step if it assigns a variable of the body in the block, during which the body does not run."""
        watched = [(call, variable, variable.read()) for call in calls for variable in call.payload.closure]
        yield
        for call, name in ((call, variable.name) for call, variable, value in watched if variable.read() is not value):
            self.check_active()
            problem = RuntimeError(
                f"step {call.record.name} cannot change the variable `{name}` of its workflow, because a replay does "
                "not run the step again; return the new value from the step, and assign it in the body"
            )
            log_failure(self._step_context(call), error := to_task_error(problem), problem)
            self._append([Ended(call.id, error=error)])
            self._suspend(0, "continuing in a new attempt")  # A body that catches the error must not see the change.

    def _step_context(self, call: Call) -> Context:
        return self._context.for_step(call.id, call.payload.handler.name, call.payload.args, len(call.tries) + 1)

    async def _await_steps(self, starting: Sequence[Call], timeout_s: float | None) -> None:
        for call in starting:
            step = invoke_async_handler(call.payload.handler, self._step_context(call))
            self._running[call] = asyncio.create_task(step, context=call.payload.variables.copy())
        for call, task in self._running.items():
            if call.is_cancelled and call not in self._cancelled_steps:
                self._cancelled_steps.add(call)
                task.cancel()
        until = asyncio.FIRST_COMPLETED if timeout_s else asyncio.ALL_COMPLETED
        await asyncio.wait(self._running.values(), timeout=timeout_s, return_when=until)

    def _record_step(self, call: Call, outcome: AttemptOutcome) -> None:
        if isinstance(outcome, Succeeded) and (outcome.staged or outcome.effects or find_blobs(outcome.result)):
            rejection = self._append([Ended(call.id, outcome.result)], outcome.staged, outcome.effects)
            if rejection is None:
                return
            if rejection.reason not in DELAYS:
                outcome = Failed(_to_staging_error(rejection))
            elif rejection.reason == "delayed" and not call.is_cancelled and self._may_keep_slot():
                self._run(self._record_later(call, outcome))
                return
            else:  # The outcome ends with the attempt, so the step has to run again.
                outcome = Snoozed(min(2 * CAPACITY_DELAY_MS << min(len(call.tries), 10), STEP_DELAY_MAX_MS))
        if isinstance(outcome, Succeeded):
            ended = Ended(call.id, outcome.result)
        elif call.is_cancelled:
            ended = Ended(call.id)
        elif isinstance(outcome, Snoozed):
            ended = Ended(call.id, retry_ms=outcome.delay_ms)
        elif isinstance(outcome, Failed):
            ended = Ended(call.id, error=outcome.error, retry_ms=_retry_delay_ms(call, outcome))
        else:
            self.unwind(outcome)
        self._replay.outbox.append(ended)

    def _may_keep_slot(self) -> bool:
        self._request(ReadJournal(self._attempt.task, len(self._replay.entries), 1))
        return not (self.page.should_suspend or self._has_run_for(BUSY_YIELD))

    async def _record_later(self, call: Call, outcome: AttemptOutcome) -> None:
        """Treat a step whose side effects wait for capacity as running, so that it need not be repeated."""
        self._running[call] = asyncio.create_task(asyncio.sleep(CAPACITY_DELAY_MS / 1000, outcome))

    def stop_steps(self) -> None:
        """Cancel the async steps that are still running, and wait for them."""
        for call in self._running:
            call.is_cancelled = True
        if self._running:
            self._run(self._await_steps((), None))
        self._running.clear()

    def close(self) -> None:
        self._unwinder.close()
        try:
            self.stop_steps()
        finally:
            self._runner.close()


def _retry_delay_ms(call: Call, failed: Failed) -> int | None:
    retry, failures = call.payload.handler.retry, 1 + sum([each.error is not None for each in call.tries])
    if failed.retry_override == "retry":
        return failed.delay_ms if retry is not None and failures <= retry.max else None
    return None if failed.retry_override else next_retry_ms(retry, call.id, failures, failed.error)


def _count_batch(records: Sequence[Record]) -> int:
    """Return how many of the records fit into one write."""
    sizes = itertools.accumulate(len(msgspec.msgpack.encode(each)) for each in itertools.islice(records, BATCH_RECORDS))
    return min(len(records), max(1, sum(1 for _ in itertools.takewhile(lambda size: size <= BATCH_BYTES, sizes))))


def _to_staging_error(rejection: Refused) -> TaskError:
    return TaskError("StagedRefused", f"the cluster rejected the call: {rejection.detail}", rejection.reason)
