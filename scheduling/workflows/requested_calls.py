"""Track the calls that the code has requested, from the request to the delivery of the outcome.

Invariants:
- A call that the journal does not have is in exactly one place until it is written: `queued_children`,
  `queued_external` or, for a step or timer, the write buffer.
- Calls of one name are recorded in the order in which they were requested.
- A step is in `queued_steps` while a try of it is due and has not started.
- A new call never has the ID of another call, even of one that a retry has discarded.
"""

import itertools
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable

from msgspec.structs import replace

from quorate.scheduling.model import ulid
from quorate.scheduling.model.journal import TEXT_MAX, CallCancelled, Called, CallKind, Ended, TimedOut
from quorate.scheduling.model.types import MAX_FAILED_CALLS, FailedCall, FailedCalls, TaskId
from quorate.scheduling.workflows.arguments import NO_ARGUMENTS, CallArguments
from quorate.scheduling.workflows.calls import Call, Trigger, describe_call
from quorate.scheduling.workflows.recorded_calls import RecordedCalls
from quorate.scheduling.workflows.timers import Timers
from quorate.scheduling.workflows.write_buffer import WriteBuffer


class RequestedCalls:
    """The calls of one replay. Other objects may read the public collections, but not change them.

    `postpone` receives the position of a skipped entry that must be delivered when the code next waits.
    """

    def __init__(
        self,
        task: TaskId,
        recorded: RecordedCalls,
        timers: Timers,
        write_buffer: WriteBuffer,
        postpone: Callable[[int], None],
    ) -> None:
        self.by_id: dict[TaskId, Call] = {}
        self.request_count = 0
        """The number of calls that the code has requested, and of updates that it has answered."""
        self.last_requested: Called | None = None
        self.queued_steps: dict[TaskId, Call] = {}
        self.queued_children: deque[Call] = deque()
        """The tasks to submit. Their records are not in the write buffer, because they may wait for capacity."""
        self.queued_external: deque[Call] = deque()
        """The lookups of other workflows and the signals to them, which may have to wait too."""
        self._task = task
        self._seed = b""
        """The seed from which the IDs of calls are derived. `on_started` takes it from the `Started` entry."""
        self._recorded = recorded
        self._timers = timers
        self._write_buffer = write_buffer
        self._postpone = postpone
        """Makes the replay deliver the entry at a position when the code next waits. See `_early_outcomes`."""
        self._occurrences: Counter[str] = Counter()
        """Equal calls are numbered to give them distinct IDs. This has the first number to try for each such group."""
        self._early_outcomes: dict[TaskId, int] = {}
        """The position of each outcome that the cursor has passed before the code requested its call."""
        self._children_without_result: dict[TaskId, Call] = {}
        """The children that have not succeeded, so that `list_ignored_children` usually need not visit every call."""
        self._blocking_waits: list[Iterable[Trigger]] = []
        """What the code waits for in a blocking call or a race. Any other wait shows as a callback of its trigger."""

    # --- What the code does ---

    def request(
        self,
        kind: CallKind,
        name: str,
        arguments: CallArguments,
        line: str = "",
        *,
        compensation: str = "",
        is_rewound: bool = False,
    ) -> Call:
        """Return the recorded call with this name and these arguments, or queue a new one.

        `line` is the place in the current code. It replaces the recorded one, which a deploy may have moved.
        `is_rewound` is `SagaBlock.is_rewound` of the innermost saga.

        Raises:
            ChangedCallError: The request may be a call that a retry has kept, but has other arguments.
        """
        line = line[-TEXT_MAX:]
        record = self._recorded.take_match(kind, name, arguments, is_rewound=is_rewound)
        if record is not None:
            return self._add(Call(replace(record, line=line)))
        reserved = self._recorded.list_unmatched(kind, name)  # A later request may match these, and needs their IDs.
        record = Called(
            self._derive_id(f"{kind}/{name}/{arguments.identity}", reserved),
            kind,
            name[:TEXT_MAX],
            arguments.preview,
            line,
            fingerprint=arguments.fingerprint,
            has_typed_result=arguments.has_typed_result,
            compensation=compensation[:TEXT_MAX],
        )
        return self._add(Call(record, arguments=arguments))

    def request_compensation(self, undone: Call, kind: CallKind, name: str, preview: str) -> Call:
        """Queue a compensation that the journal does not have. `preview` is the beginning of its arguments."""
        call_id = self._derive_id(f"compensation/{undone.id}/{name}")
        return self.add_compensation(Called(call_id, kind, name, preview, undone.record.line, undoes=undone.id))

    def add_compensation(self, record: Called) -> Call:
        return self._add(Call(record, is_read=True))  # The saga reads the outcome.

    def start_timer(self, due_ms: int, line: str = "") -> Call:
        """Request a timer. `line` is the place of the request in the workflow's code, as `file:line`.

        A timer that the journal already has keeps its recorded ID and time, even if a deploy has changed its duration.
        """
        line = line[-TEXT_MAX:]
        call_id = self._derive_id(f"timer/{due_ms}")
        record = self._recorded.take_timer(call_id)
        if record is not None:
            return self._add(Call(replace(record, line=line)))
        # After a manual retry, `adjust_due_time` may postpone the timer. Its ID still depends on the requested time.
        record = Called(call_id, "timer", "timer", line=line, due_ms=self._timers.adjust_due_time(due_ms))
        return self._add(Call(record))

    def repeat(self, failed: Call) -> Call:
        """Request a failed call again, with the same ID and the next round."""
        record = replace(failed.record, round=failed.record.round + 1)
        return self._add(Call(record, failed.payload, is_read=failed.is_read))

    def _derive_id(self, sequence: str, reserved: Collection[TaskId] = ()) -> TaskId:
        """Return the first unused ID of a sequence, which is the same in every replay.

        `sequence` describes the call, for example by its kind, name and arguments. Equal calls share a sequence, and
        are told apart by a counter. An ID is skipped if the code has already requested it, if a retry has discarded it,
        or if it is `reserved` for a record that the code may still request.
        """
        while True:
            call_id = ulid.derive(self._task, f"{sequence}/{self._occurrences[sequence]}", self._seed)
            if call_id not in self.by_id and call_id not in reserved and call_id not in self._recorded.discarded:
                return call_id
            self._occurrences[sequence] += 1

    def _add(self, call: Call) -> Call:
        """Number a call and begin to wait for its end. Unless the journal has it, also queue it for a write."""
        record = call.record
        call.number = self.count_request()
        self.last_requested = record
        self.by_id[record.call] = call
        if record.kind == "timer":
            self._timers.schedule(call, record.due_ms)
        elif record.kind == "step":
            self.queued_steps[record.call] = call  # If the journal has its outcome, `end` removes it before it starts.
        elif record.kind == "task" and record.call not in self._recorded.succeeded:
            self._children_without_result[record.call] = call
        # After a retry, the cursor may already have passed the call's outcome. Deliver it when the code next waits.
        if record.call in self._early_outcomes:
            self._postpone(self._early_outcomes.pop(record.call))
        if self._recorded.has_current_round(call):
            return call
        if record.kind in ("task", "detached"):
            self.queued_children.append(call)
        elif record.kind in ("find", "send"):
            self.queued_external.append(call)
        else:
            self._write_buffer.add(record)
        return call

    def count_request(self) -> int:
        """Count a call or the answer to an update, and return its number."""
        self.request_count += 1
        return self.request_count

    def cancel(self, call: Call) -> None:
        """Cancel a call. A task or step still ends through an `Ended` entry, which may be a success.

        The code that follows may rely on the cancellation, so `observe` notes this place for a manual retry. A call
        that has already ended or been cancelled is left as it is.
        """
        if call.has_fired or call.is_cancelled:
            return
        self.observe(call)
        call.is_unwanted = call.must_finish
        # An earlier attempt may have started a step that is still queued here, if the journal has its record.
        may_have_started = call.id not in self.queued_steps or self._recorded.has_current_round(call)
        if call.must_finish and call.record.kind == "step" and may_have_started:
            return
        call.is_cancelled = True
        # A step that waits for its next try is in no queue. It is queued so that the driver ends it at once.
        if call.record.kind == "step" and call.tries:
            self.queued_steps[call.id] = call
            return
        # A `CallCancelled` record makes the cluster cancel a submitted child, and shows readers of the journal that a
        # timer is not pending. Steps and unsubmitted children need none, because the driver ends them.
        needs_record = call.record.kind == "timer" or call.id in self._recorded.unfinished_children
        if needs_record and call.id not in self._recorded.cancelled:  # An earlier attempt may have written the record.
            self._write_buffer.add(CallCancelled(call.id, if_unstarted=call.must_finish))

    def observe(self, call: Call) -> None:
        """Mark a call as *observed*: the code may from now on depend on how it has ended.

        A manual retry uses the mark. It is unrelated to an observation (`Observed`), and adds no journal entry.
        """
        if call.observed_at is None:
            call.observed_at = self.request_count

    def watch(self, triggers: Iterable[Trigger]) -> None:
        """Note that the code waits for some triggers, until it passes the same collection to `unwatch`."""
        self._blocking_waits.append(triggers)

    def unwatch(self, triggers: Iterable[Trigger]) -> None:
        self._blocking_waits.remove(triggers)

    # --- Entries that are loaded ---

    def on_started(self, seed: bytes) -> None:
        self._seed = seed

    def on_recorded(self, call: TaskId) -> None:
        """Free the arguments of a requested call, which can no longer be the cause of a divergence."""
        self.by_id[call].arguments = NO_ARGUMENTS

    def on_succeeded(self, call: TaskId) -> None:
        self._children_without_result.pop(call, None)

    # --- Events that are delivered. `position` orders the calls that fire. ---

    def on_due(self, call: Call, position: int) -> None:
        """Handle a call whose time has come: fire a timer, or queue a step whose delay before a retry is over.

        A timer has no outcome that the code could read later, so it counts as observed as soon as it fires.
        `position` is the place in the journal at which it fires.
        """
        if call.record.kind == "timer":
            self.observe(call)
            call.fire(position)
        else:
            self.queued_steps[call.id] = call

    def end(self, call: Call, outcome: Ended, position: int) -> None:
        """Deliver the outcome of a call. `position` is the replay's cursor just after the `Ended` entry.

        An outcome with `retry_ms` ends only one try of a step, and the next try is due after that delay.
        """
        call.timeout = None
        self.queued_steps.pop(outcome.call, None)
        if outcome.retry_ms is None:
            call.outcome = outcome
            # Free the payload, except that of a compensation, which an operator can have repeated if it has failed.
            if not call.record.undoes:
                call.payload = None
            call.fire(position)
            return
        call.tries.append(outcome)
        if call.is_cancelled:
            self.queued_steps[call.id] = call  # The driver ends it, instead of starting its next try.
        else:
            self._timers.schedule(call, self._timers.now_ms + outcome.retry_ms)

    def keep_early_outcome(self, call: TaskId, position: int) -> None:
        """Keep an outcome until the code requests its call, which it may do later after a retry."""
        self._early_outcomes[call] = position

    def on_timed_out(self, timeout: TimedOut) -> None:
        """Apply a `TimedOut` entry, by marking the steps whose current try it may have ended.

        An entry with a call marks that step. An entry without one means that a whole attempt has timed out. That
        attempt may have been running any queued step, so all are marked, except those that an entry of their own has
        already marked. `StepScheduler.stop_unwanted` later decides which of them fails.
        """
        for step in self.queued_steps.values():
            has_own_timeout = step.timeout is not None and step.timeout.call is not None
            if timeout.call == step.id or (timeout.call is None and not has_own_timeout):
                step.timeout = timeout

    def clear_timeouts(self) -> None:
        """Give every step a new try, because the workflow has been retried."""
        for step in self.queued_steps.values():
            step.timeout = None

    # --- What the driver does ---

    def take_step(self, call: Call) -> None:
        """Remove a step from the queue, because the driver starts or ends it."""
        del self.queued_steps[call.id]

    def return_step(self, call: Call) -> None:
        """Queue a step again that was withdrawn before it started."""
        self.queued_steps[call.id] = call

    def on_children_written(self, count: int) -> None:
        for _ in range(count):
            self.queued_children.popleft()

    def on_external_call_written(self) -> None:
        self.queued_external.popleft()

    def drop_attached_children(self) -> bool:
        """Keep only the detached tasks in the queue, because the workflow fails or is cancelled.

        Returns:
            Whether a child was dropped.
        """
        queued = len(self.queued_children)
        self.queued_children = deque(call for call in self.queued_children if call.record.kind == "detached")
        return len(self.queued_children) < queued

    def finish(self) -> None:
        """Drop the steps and external calls that have not started, because the code has ended."""
        self.queued_external.clear()
        self.queued_steps.clear()

    # --- Queries ---

    def has_requested(self, record: Called) -> bool:
        call = self.by_id.get(record.call)
        return call is not None and call.record.round >= record.round

    @property
    def has_queued_requests(self) -> bool:
        """Whether a child or an external call waits for the write that makes it."""
        return bool(self.queued_children or self.queued_external)

    @property
    def is_any_awaited(self) -> bool:
        """Whether a callback waits for a call that can still end. Cancelled calls can, except for timers."""
        newest_first = reversed(self.by_id.values())
        return any(call.callbacks for call in newest_first if call.record.kind != "timer" or not call.is_cancelled)

    def list_unrecorded(self) -> list[Call]:
        return [call for call in self.by_id.values() if not self._recorded.has_current_round(call)]

    def list_unfinished_children(self) -> list[Call]:
        """List the submitted children that have no outcome, in the order of their requests."""
        children = [self.by_id[child] for child in self._recorded.unfinished_children]
        return sorted(children, key=lambda call: call.number)

    def find_awaited_children(self) -> set[TaskId]:
        """Return the unfinished children whose end lets the workflow continue."""
        unfinished = self._recorded.unfinished_children
        if self.queued_children:  # These wait for capacity, which the end of any child may free.
            return set(unfinished)
        watched = set(itertools.chain(*self._blocking_waits))
        children = [self.by_id[child] for child in unfinished]
        # A blocking call or a race puts a child in `watched`, whereas `await handle` adds a callback to the child. The
        # callbacks that races have added do not count, because they remain after the code has stopped waiting.
        return {call.id for call in children if call in watched or len(call.callbacks) > call.race_callbacks}

    def list_ignored_children(self) -> list[TaskId]:
        """List the children that have failed or may still fail, and whose error the code has not taken care of."""
        children = [call.id for call in self._children_without_result.values() if not call.is_cancelled]
        if not children:
            return []
        # Reading the outcome of `b.submit(a_handle)` also shows the failure of `a`, so it handles both. A dependency is
        # always the older call, so one pass from the newest call finds the indirect ones too.
        handled: set[TaskId] = set()
        for call in sorted(self.by_id.values(), key=lambda call: call.number, reverse=True):
            if call.is_read or call.id in handled:
                handled.update((call.id, *call.dependencies))
        return [child for child in children if child not in handled]

    def find_missing_child(self) -> Ended | None:
        """Return the rejection of a child that must fail the workflow although its code has returned, or None.

        A rejected child was never created, so the workflow would otherwise succeed without a part of its work. The
        code can accept that by cancelling the child or by reading its error. Reading the error is not enough if the
        child has exceeded a limit, such as `limits.args_bytes`.
        """
        for ended in self._recorded.rejections.values():
            call = self.by_id.get(ended.call)
            if call is None or call.is_cancelled:
                continue
            if ended.rejection == "limit" or not call.is_read:
                return ended
        return None

    def list_failed(self, calls: Iterable[TaskId]) -> FailedCalls:
        """Describe those of the given calls that have failed, without duplicates and up to `MAX_FAILED_CALLS`.

        If the outcome of a child workflow has its own list of failed calls, that list is used for the child.
        """
        found: list[FailedCall] = []
        for call in filter(None, map(self.by_id.get, calls)):
            if call.outcome is not None and call.outcome.error is not None:
                found += call.outcome.failed_calls or [FailedCall(call.record.name, call.outcome.error.type)]
        return tuple(dict.fromkeys(found))[:MAX_FAILED_CALLS]

    def describe_last_request(self) -> str:
        """Locate the code for an operator, as in `near step pay({}) at shop.py:12`."""
        return "at its start" if self.last_requested is None else f"near {describe_call(self.last_requested)}"
