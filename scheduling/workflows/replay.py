"""Match the calls of a workflow with its journal, and deliver the journal's events in order.

The caller loads the whole journal and starts the workflow's code. Whenever that code blocks, the caller calls
`advance`. Only when `advance` returns False may it write `outbox`, submit `children` and run `steps`.

Invariants:
- The code learns of an outcome, a signal or the passing of time only through a committed entry, and of one at a time.
  Every replay therefore decides every race in the same way.
- The signals of a backlog can be read from the start. The caller loads the next ones before the code looks for them,
  so the code cannot tell where their entries are.
- A cancellation keeps its place among the signals, even if it precedes `Started`.
- A call matches the oldest unmatched record with its name and its arguments, whatever the position of that record.
- Calls of one name are recorded in the order in which they were requested.
"""

import heapq
import itertools
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping

from msgspec.msgpack import encode
from msgspec.structs import replace

from quorate.scheduling.model import ulid
from quorate.scheduling.model.journal import (
    CLOCK_RESET_MS,
    TEXT_MAX,
    CallCancelled,
    Called,
    CallKind,
    CancelRequested,
    Ended,
    JournalEntry,
    Observed,
    Patched,
    Raised,
    Record,
    Released,
    Replied,
    Retried,
    Signalled,
    SignalsWithdrawn,
    Started,
    Tick,
    TimedOut,
    find_failure,
)
from quorate.scheduling.model.types import MAX_FAILED_CALLS, MAX_MS, FailedCall, FailedCalls, TaskId
from quorate.scheduling.workflows.arguments import NO_ARGUMENTS, CallArguments, FingerprintIndex
from quorate.scheduling.workflows.calls import Call, Trigger
from quorate.scheduling.workflows.observations import Observations
from quorate.scheduling.workflows.published import Publications
from quorate.scheduling.workflows.rewind import FailedRun, SagaBlock, plan_rewind

BACKLOG_NUMBER_LIMIT = 1 << 64


class DivergenceError(Exception):
    """The code did not make a call that its journal has, or cannot convert a recorded value."""


class Replay:
    """The progress of one attempt through the journal of its workflow."""

    def __init__(self, task: TaskId) -> None:  # noqa: PLR0915 - it only assigns and documents the fields
        self.entries: list[JournalEntry] = []
        self.cursor = 0
        """The number of entries that have been delivered."""
        self.position = 0
        """The same, but including the entry whose timestamp is firing timers."""
        self.now_ms = 0
        self.seed = b""
        self.random_seed = b""
        """`seed`, until the code enters a saga that a retry has given new random values."""
        self.runtime = 0
        """`Started.runtime`. A later release keeps its earlier behavior for the journals of earlier versions."""
        self.calls: dict[TaskId, Call] = {}
        self.outbox: deque[Record] = deque()
        self.observations = Observations(self.outbox.append)
        self.publications = Publications()
        self.children: deque[Call] = deque()
        """The tasks to submit. Their `Called` records are not in `outbox`, because they may have to wait."""
        self.external_calls: deque[Call] = deque()
        """The lookups of other workflows and the signals to them. Their records are not in `outbox` either."""
        self.steps: dict[TaskId, Call] = {}
        """The steps to run. The caller removes a step when it starts it."""
        self.unfinished_children: set[TaskId] = set()
        self.watched: list[Iterable[Trigger]] = []
        """What the code waits for in a blocking call or a race. Any other wait shows as a callback of its trigger."""
        self.signals: defaultdict[str, deque[tuple[int, bytes]]] = defaultdict(deque)
        """The position and value of each unread signal, by name."""
        self.signals_read: Counter[str] = Counter()
        self.arrivals: defaultdict[str, Trigger] = defaultdict(Trigger)
        """Fires with the next signal of each name."""
        self.update_names: set[str] = set()
        """The signals that the code has used as updates."""
        self.release = Trigger()
        """Fires with the next `Released` entry."""
        self.cancellation = Trigger()
        self.early_cancellation: CancelRequested | None = None
        """The cancellation that was requested before this journal started, which happens only after a restart."""
        self.last_expired: list[TaskId] = []
        """The timer that has fired last, if any."""
        self.replies: dict[int, Replied] = {}
        """The recorded answer to each update, by the update's position."""
        self.withdrawn: set[int] = set()
        """The positions of the signals that a retried workflow no longer has."""
        self._backlog_counts: Counter[str] = Counter()
        """How many of the `signals` of each name arrived before the journal began. They come first."""
        self._answered: dict[int, int] = {}
        """When the code has answered each update, counted like `Call.number`, by the update's position."""
        self._postponed: deque[int] = deque()
        """The positions of the entries to deliver when the code next waits, although the cursor has passed them."""
        self._task = task
        self._waits: dict[TaskId, Called] = {}
        self._retried_ms = 0
        """The time of the latest retry, until its entry is delivered."""
        self._timer_starts_ms: dict[TaskId, int] = {}
        self._limits = (1, 1)
        self._measured = (0, 0, 0)
        """A number of entries, and the number and bytes of those among them that are not signals or observations."""
        self._signal_bytes_read = 0
        self._timers_fired = 0
        """How many timers and postponed entries the code has seen since the cursor last moved."""
        self._requests = 0
        self._requests_at_cancellation: int | None = None
        self._last_requested: Called | None = None
        self._occurrences: Counter[str] = Counter()
        self._unmatched: defaultdict[tuple[str, str], dict[TaskId, Called]] = defaultdict(dict)
        self._indexes: dict[tuple[str, str], FingerprintIndex] = {}
        """An index of `_unmatched`, for the names whose calls the code has not repeated in the recorded order."""
        self._last_rounds: dict[TaskId, int] = {}
        self._calls_end = 0
        """The position after the last `Called` or `Replied` entry."""
        self._succeeded: set[TaskId] = set()
        self._effective: set[TaskId] = set()
        """The calls in `_succeeded`, and the child workflows that have failed after a successful call."""
        self._children_without_result: dict[TaskId, Call] = {}
        """The `calls` of the kind `task` that are not in `_succeeded`. The end of a workflow visits only these."""
        self._rejections: dict[TaskId, Ended] = {}
        """The latest outcomes that are rejections, without those of the calls that a retry repeats."""
        self._cancelled: set[TaskId] = set()
        self._patches: dict[str, bool] = {}
        self._timers: list[tuple[int, int, Call]] = []
        self._timer_numbers = itertools.count()
        self._sagas_entered = 0
        self._compensated: list[SagaBlock] = []
        self._reseeded_sagas: Counter[int] = Counter()
        """How many retries have given each saga new random values, by `SagaBlock.number`."""
        self._discarded: set[TaskId] = set()
        """The calls that retries have discarded. No new call may have one of these IDs."""
        self._unordered: set[TaskId] = set()
        """See `Raised.unordered`."""
        self._early_outcomes: dict[TaskId, int] = {}
        """The position of the outcome of each unordered call that the code has not requested yet."""
        self._final_replies: set[int] = set()
        """See `Raised.replies`."""

    # --- The journal ---

    def load(self, entries: Iterable[JournalEntry]) -> None:
        """Add the next committed entries."""
        for entry in entries:
            self.entries.append(entry)
            self.observations.load(entry.event)
            match event := entry.event:
                case Called():
                    self._load_call(event)
                case Ended():
                    self._load_outcome(event)
                case Started():
                    self.seed = self.random_seed = event.seed
                    self._limits = event.limits
                    self.runtime = event.runtime
                case CallCancelled():
                    self._cancelled.add(event.call)
                case Patched():
                    self._patches[event.name] = True
                case Replied():
                    self.replies[event.position], self._calls_end = event, len(self.entries)
                case Retried():
                    self._rewind(entry.at_ms)
                case Signalled() if event.backlog_number:
                    self.signals[event.name].insert(
                        self._backlog_counts[event.name], (len(self.entries) - 1, event.value)
                    )
                    self._backlog_counts[event.name] += 1

    def _load_call(self, event: Called) -> None:
        self._last_rounds[event.call], self._calls_end = event.round, len(self.entries)
        if event.call in self.calls:
            self.calls[event.call].arguments = NO_ARGUMENTS
        else:
            self._unmatched[event.kind, event.name].setdefault(event.call, event)
            self._indexes.pop((event.kind, event.name), None)
        if event.kind == "task":
            self.unfinished_children.add(event.call)

    def _load_outcome(self, event: Ended) -> None:
        self.unfinished_children.discard(event.call)
        if event.result is not None or event.has_completed_calls:
            self._effective.add(event.call)
        if event.result is not None:
            self._succeeded.add(event.call)
            self._children_without_result.pop(event.call, None)
        if event.rejection:
            self._rejections[event.call] = event
        elif self._rejections:
            self._rejections.pop(event.call, None)

    def _rewind(self, retried_ms: int) -> None:
        """Undo the latest failure, as its `Raised` entry describes."""
        failure = find_failure(self.entries[:-1]) or JournalEntry(retried_ms, Raised())
        raised = failure.event
        assert isinstance(raised, Raised)
        self._discarded.update(raised.discarded)
        self._unordered.update(raised.unordered)
        self._final_replies.update(raised.replies)
        if raised.reseeded_saga:
            self._reseeded_sagas[raised.reseeded_saga] += 1
        self._retried_ms = retried_ms
        for position, entry in enumerate(self.entries):
            match event := entry.event:
                case Called(kind="timer"):
                    self._timer_starts_ms[event.call] = entry.at_ms
                case SignalsWithdrawn():
                    self.withdrawn.update(event.positions)
                case Signalled() if event.child in self._discarded:  # The call that replaces it sends the signal again.
                    self.observations.skipped_signals.add(position)
        for name, unread in self.signals.items():  # Nothing has been delivered yet, so these are from the backlog.
            self.signals[name] = deque([each for each in unread if each[0] not in self.withdrawn])
            self._backlog_counts[name] = len(self.signals[name])

        repeated = self.unfinished_children.union(raised.repeated) - self._succeeded - self._discarded
        self._void_calls(repeated, failure.at_ms)
        voided = repeated.union(raised.discarded)
        failures = [entry.event.call for entry in self.entries if isinstance(entry.event, Ended) and entry.event.error]
        if voided.isdisjoint(failures):  # The body itself has failed, so only corrected code can get further.
            self.publications.corrections += 1
        self._void_entries(voided, set(raised.unordered))

    def _void_entries(self, voided: Collection[TaskId], unordered: Collection[TaskId]) -> None:
        """Turn the entries that no longer apply into ticks, so that no position changes."""
        for position, entry in enumerate(self.entries):
            match event := entry.event:
                case Called():  # A wait for a signal may have been part of the cleanup.
                    is_void = event.call in voided or event.call in unordered or event.kind == "signal"
                case Ended():
                    is_void = event.call in voided
                case Replied():
                    is_void = event.position in self._final_replies
                case _:
                    is_void = isinstance(event, CancelRequested | Raised)
            if is_void:
                self.entries[position] = JournalEntry(entry.at_ms, Tick())

    def _void_calls(self, repeated: Collection[TaskId], failed_ms: int) -> None:
        """Forget the discarded calls, give the repeated ones their next round, and pause the timers until the retry."""
        for recorded in self._unmatched.values():
            for call in recorded.keys() & self._discarded:
                del recorded[call]
            for call in recorded.keys() & repeated:
                if (record := recorded[call]).kind == "timer":
                    since_ms = failed_ms if record.due_ms > failed_ms else self._timer_starts_ms[call]
                    self._timer_starts_ms[call] += (paused_ms := max(0, self._retried_ms - since_ms))
                    recorded[call] = replace(record, due_ms=min(record.due_ms + paused_ms, MAX_MS))
                else:
                    recorded[call] = replace(record, round=self._last_rounds[call] + 1)
        self.unfinished_children.difference_update(repeated, self._discarded)
        self._cancelled.difference_update(repeated)
        self._rejections = {call: ended for call, ended in self._rejections.items() if call not in repeated}

    def measure_use(self) -> float:
        """Return the fraction of the journal's limits that the delivered entries use, which every replay agrees on.

        Unread signals do not count, because a restart would not remove them. The limits ignore `Observed` entries.
        """
        start, count, size = self._measured
        new = [
            entry for entry in self.entries[start : self.cursor] if not isinstance(entry.event, Signalled | Observed)
        ]
        count, size = count + len(new), size + sum([len(encode(entry)) for entry in new])
        self._measured = self.cursor, count, size
        entries = count + self.signals_read.total()
        return max(entries / self._limits[0], (size + self._signal_bytes_read) / self._limits[1])

    def start(self) -> None:
        """Deliver the entries up to `Started`, which must have been loaded.

        A cancellation and the signals after it are postponed until the code waits, as they would be without a restart.
        """
        for position, entry in enumerate(self.entries):
            self.cursor = self.position = position + 1
            self._set_clock(entry.at_ms)
            if isinstance(entry.event, Started):
                return
            is_request = isinstance(entry.event, CancelRequested | Tick)  # A retry has made a tick of a voided one.
            if is_request or (self._postponed and isinstance(entry.event, Signalled)):
                self._postponed.append(position)
            else:
                self._deliver(position)
            if isinstance(entry.event, CancelRequested):
                self.early_cancellation = entry.event

    @property
    def has_undelivered(self) -> bool:
        return self.cursor < len(self.entries) or bool(self._postponed)

    def advance(self) -> bool:
        """Fire one timer or deliver one entry. Return False if every entry has been delivered.

        Raises:
            DivergenceError: The next entry is a call that the code has not requested.
        """
        if self._postponed:
            self._timers_fired += 1
            self._deliver(self._postponed.popleft())
            return True
        if self.cursor == len(self.entries):
            return False
        entry, self.position = self.entries[self.cursor], self.cursor + 1
        self._set_clock(entry.at_ms)
        if (due_ms := self.next_due_ms) is not None and due_ms <= self.now_ms:
            call = heapq.heappop(self._timers)[2]
            self._timers_fired += 1
            if call.record.kind == "timer":
                self.last_expired = [call.id]
                self.observe(call)
                call.fire(self.position)
            else:
                self.steps[call.id] = call
            return True
        self._check_requested(entry, "blocked")
        self.cursor, self._timers_fired = self.cursor + 1, 0
        self._deliver(self.cursor - 1)
        return True

    def _set_clock(self, at_ms: int) -> None:
        if (setback_ms := self.now_ms - at_ms) >= CLOCK_RESET_MS:
            self._timers = [(due_ms - setback_ms, number, call) for due_ms, number, call in self._timers]
        if not 0 < setback_ms < CLOCK_RESET_MS:
            self.now_ms = at_ms

    @property
    def has_just_fired_timer(self) -> bool:
        """Whether the latest event was a timer, or a postponed entry."""
        return self._timers_fired > 0

    @property
    def is_cancellation_requested(self) -> bool:
        """Whether the journal has a cancellation, even if the code has not seen it."""
        return any(isinstance(entry.event, CancelRequested) for entry in self.entries)

    @property
    def moment(self) -> str:
        """A name for the latest event, which is the same in every replay."""
        return f"{self.cursor}.{self._timers_fired}"

    def publish(self, name: str, value: bytes) -> None:
        self.publications.set(name, value, (self.cursor, self._timers_fired))

    def _deliver(self, position: int) -> None:
        entry = self.entries[position]
        match event := entry.event:
            case Ended() if (call := self.calls.get(event.call)) is not None and not call.has_fired:
                self._end(call, event)
            case Ended(retry_ms=None) if event.call not in self.calls:
                self._early_outcomes[event.call] = position
            case Signalled() if not event.backlog_number and position not in self.withdrawn:
                self.signals[event.name].append((position, event.value))
                if event.name in self.arrivals:
                    self.arrivals.pop(event.name).fire(self.cursor)
            case CancelRequested() if not self.cancellation.has_fired:
                self._requests_at_cancellation = self._requests
                self.cancellation.fire(self.cursor)
            case Released():
                release, self.release = self.release, Trigger()
                release.fire(self.cursor)
            case TimedOut() | Retried():
                self._retried_ms = 0 if entry.at_ms == self._retried_ms else self._retried_ms
                self._note_timeout(event if isinstance(event, TimedOut) else None)

    def _note_timeout(self, timeout: TimedOut | None) -> None:
        """Mark the steps that a timeout concerns. None stands for a retry, which gives every step a new try."""
        for step in self.steps.values():
            is_decided = step.timeout is not None and step.timeout.call is not None
            if timeout is None or timeout.call == step.id or (timeout.call is None and not is_decided):
                step.timeout = timeout

    def _end(self, call: Call, outcome: Ended) -> None:
        call.timeout = None
        self.steps.pop(call.id, None)
        if outcome.retry_ms is None:
            call.outcome, call.payload = outcome, call.payload if call.record.compensates else None
            call.fire(self.cursor)
            return
        call.tries.append(outcome)
        if call.is_cancelled:
            self.steps[call.id] = call
        else:
            heapq.heappush(self._timers, (self.now_ms + outcome.retry_ms, next(self._timer_numbers), call))

    def finish(self, how: str) -> None:
        """Skip the remaining entries, because the code has ended as `how` describes.

        Raises:
            DivergenceError: One of them is a call that the code has not requested.
        """
        for entry in self.entries[self.cursor :]:
            self._check_requested(entry, how)
        self.cursor = self.position = len(self.entries)
        self._postponed.clear()
        self._timers.clear()
        self.external_calls.clear()
        self.steps.clear()

    def _is_unrequested(self, entry: JournalEntry) -> bool:
        if isinstance(entry.event, Replied):
            return entry.event.position not in self._answered
        if not isinstance(event := entry.event, Called):
            return False
        if event.kind == "signal":
            return event.call not in self._waits
        return event.call not in self.calls or self.calls[event.call].record.round < event.round

    def _check_requested(self, entry: JournalEntry, how: str) -> None:
        if not self._is_unrequested(entry):
            return
        if isinstance(entry.event, Replied):
            raise DivergenceError(f"the journal has {self._describe_reply(entry.event)}, but the code {how}")
        assert isinstance(entry.event, Called)
        recorded = entry.event
        new = [call for call in self.calls.values() if not self.is_recorded(call)]
        namesakes = [call for call in new if (call.record.kind, call.record.name) == (recorded.kind, recorded.name)]
        if namesakes and recorded.fingerprint:
            instead = _describe_difference(recorded, namesakes[0])
        elif new and new[0].cause:
            instead = f"raised {new[0].cause}, and requested the compensation {describe_call(new[0].record)}"
        elif new:
            instead = f"requested {describe_call(new[0].record)}"
        else:
            instead = how if self._last_requested is None else f"{how} after {describe_call(self._last_requested)}"
        raise DivergenceError(f"the journal has {describe_call(recorded)}, but the code {instead}")

    # --- Calls ---

    def request(
        self, kind: CallKind, name: str, arguments: CallArguments, line: str = "", *, compensates: bool = False
    ) -> Call:
        """Return the recorded call with this name and these arguments, or queue a new one."""
        line, unmatched = line[-TEXT_MAX:], self._unmatched[kind, name]
        recorded = self._find_match(kind, name, arguments)
        if recorded is None:
            call_id = self._derive_id(f"{kind}/{name}/{arguments.identity}", unmatched)
            record = Called(
                call_id,
                kind,
                name[:TEXT_MAX],
                arguments.preview,
                line,
                compensates=compensates,
                fingerprint=arguments.fingerprint,
                has_typed_result=arguments.has_typed_result,
            )
            return self._add(Call(record, arguments=arguments))
        del unmatched[recorded.call]
        if name in self.observations.accepted_names and not self._has_arguments(recorded, arguments):
            self.observations.record(Observed("difference", recorded.call, arguments.fingerprint.encode()))
        return self._add(Call(replace(recorded, line=line)))

    def has_call(self, name: str, arguments: CallArguments) -> bool:
        """Return whether the journal has a call that a request would match."""
        return any(self._find_match(kind, name, arguments) for kind in ("step", "task", "detached", "send"))

    def _find_match(self, kind: str, name: str, arguments: CallArguments) -> Called | None:
        unmatched = self._unmatched[kind, name]
        oldest = next(iter(unmatched.values()), None)
        if oldest is None or name in self.observations.accepted_names or self._has_arguments(oldest, arguments):
            return oldest
        if (kind, name) not in self._indexes:
            calls = [(each.call, text) for each in unmatched.values() for text in self._list_fingerprints(each)]
            self._indexes[kind, name] = FingerprintIndex(calls)
        call = self._indexes[kind, name].find_oldest(arguments, unmatched)
        return None if call is None else unmatched[call]

    def _has_arguments(self, recorded: Called, arguments: CallArguments) -> bool:
        return not arguments.is_compared or None in map(arguments.find_difference, self._list_fingerprints(recorded))

    def _list_fingerprints(self, recorded: Called) -> list[str]:
        """List the fingerprint of a call, and those of the other arguments that an operator has accepted for it."""
        accepted = self.observations.find("difference", recorded.call)
        return [recorded.fingerprint, *[each.value.decode() for each in accepted if each.value]]

    def _derive_id(self, key: str, reserved: Collection[TaskId] = ()) -> TaskId:
        """Return the first ID of the sequence that `key` names which no call has."""
        while True:
            call_id = ulid.derive(self._task, f"{key}/{self._occurrences[key]}", self.seed)
            if call_id not in self.calls and call_id not in reserved and call_id not in self._discarded:
                return call_id
            self._occurrences[key] += 1

    def describe_last_request(self) -> str:
        """Locate the code for an operator, as in `near step pay({}) at shop.py:12`."""
        return "at its start" if self._last_requested is None else f"near {describe_call(self._last_requested)}"

    def start_timer(self, due_ms: int, line: str = "") -> Call:
        """Request a timer. If the code has changed, a timer that was already started keeps its recorded time."""
        line, unmatched = line[-TEXT_MAX:], self._unmatched["timer", "timer"]
        call_id = self._derive_id(f"timer/{due_ms}")
        # The timer of a saga that runs again must not take the record of a parallel branch, whose time has passed.
        oldest = next((each for each in unmatched if each not in self._unordered), None)
        if (match := call_id if call_id in unmatched else oldest) is not None:
            return self._add(Call(replace(unmatched.pop(match), line=line)))
        paused_ms = max(0, self._retried_ms - self.now_ms)
        return self._add(Call(Called(call_id, "timer", "timer", "", line, max(0, min(due_ms + paused_ms, MAX_MS)))))

    def repeat(self, ended: Call) -> Call:
        """Request a failed call again, with the same ID."""
        record = replace(ended.record, round=ended.record.round + 1)
        return self._add(Call(record, ended.payload, is_read=ended.is_read))

    def _add(self, call: Call) -> Call:
        record = self._last_requested = call.record
        call.number = self._requests = self._requests + 1
        self.calls[call.id] = call
        if record.kind == "timer":
            heapq.heappush(self._timers, (record.due_ms, next(self._timer_numbers), call))
        elif record.kind == "step":
            self.steps[call.id] = call
        elif record.kind == "task" and call.id not in self._succeeded:
            self._children_without_result[call.id] = call
        if call.id in self._early_outcomes:
            self._postponed.append(self._early_outcomes.pop(call.id))
        if self.is_recorded(call):
            return call
        if record.kind in ("task", "detached"):
            self.children.append(call)
        elif record.kind in ("find", "send"):
            self.external_calls.append(call)
        else:
            self.outbox.append(record)
        return call

    @property
    def requests(self) -> int:
        """The `number` of the latest call."""
        return self._requests

    def is_recorded(self, call: Call) -> bool:
        return call.record.round <= self._last_rounds.get(call.id, -1)

    def cancel(self, call: Call) -> None:
        """Cancel a call. A task or step still ends through an `Ended` entry, which may be a success."""
        if call.has_fired or call.is_cancelled:
            return
        call.is_cancelled = True
        self.observe(call)
        if call.record.kind == "step" and call.tries:
            self.steps[call.id] = call
        elif (call.record.kind == "timer" or call.id in self.unfinished_children) and call.id not in self._cancelled:
            self.outbox.append(CallCancelled(call.id))

    def observe(self, call: Call) -> None:
        """Note that the code may from now on depend on how a call has ended."""
        if call.observed_at is None:
            call.observed_at = self._requests

    @property
    def next_due_ms(self) -> int | None:
        """The Unix time of the next timer or retry of a step."""
        while self._timers and self._timers[0][2].is_cancelled:
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else None

    def take_step(self, call: Call) -> None:
        """Remove a step from `steps`, because the driver starts or ends it."""
        del self.steps[call.id]

    def return_step(self, call: Call) -> None:
        """Request a step again that was withdrawn before it started."""
        self.steps[call.id] = call

    def record_outcome(self, ended: Ended) -> None:
        """Queue the outcome of a step. The function sees it only after it is committed."""
        self.outbox.append(ended)

    def on_records_written(self, count: int) -> None:
        for _ in range(count):
            self.outbox.popleft()

    def move_replies_last(self) -> None:
        """Reorder the outbox. A replay accepts the record of a reply at any later position."""
        records = sorted(self.outbox, key=lambda record: isinstance(record, Replied))
        self.outbox.clear()
        self.outbox.extend(records)

    def on_children_written(self, count: int) -> None:
        for _ in range(count):
            self.children.popleft()

    def on_external_call_written(self) -> None:
        self.external_calls.popleft()

    def drop_attached_children(self) -> None:
        """Keep only the detached tasks in `children`, because the workflow fails or is cancelled."""
        self.children = deque(call for call in self.children if call.record.kind == "detached")

    def drop_unwritten_calls(self) -> None:
        """Remove the steps and timers from the outbox, because the code has ended and the journal has no room."""
        kept = [record for record in self.outbox if not isinstance(record, Called)]
        self.outbox.clear()
        self.outbox.extend(kept)

    def find_awaited_children(self) -> set[TaskId]:
        """Return the unfinished children whose end can continue the code, or none if a signal can too."""
        if self.list_awaited_signals():
            return set()
        watched = set(itertools.chain(*self.watched))
        calls = [self.calls[child] for child in self.unfinished_children]
        # A child that has not been submitted yet takes the place of whichever one ends.
        return {call.id for call in calls if self.children or call in watched or len(call.callbacks) > call.races}

    def list_retried_steps(self) -> list[Call]:
        """List the steps that wait for their next try, in the order of their requests."""
        waiting = [call for _, _, call in self._timers if call.record.kind == "step" and not call.is_cancelled]
        return sorted(waiting, key=lambda call: call.number)

    def enter_saga(self) -> SagaBlock:
        """Begin a saga. This changes `random_seed` if a retry has asked for that."""
        self._sagas_entered += 1
        if retries := self._reseeded_sagas[self._sagas_entered]:
            self.random_seed += b"/%d.%d" % (self._sagas_entered, retries)
        return SagaBlock(self._sagas_entered, self._requests)

    def begin_compensation(self, block: SagaBlock) -> None:
        block.compensated_at = self._requests
        self._compensated.append(block)

    def describe_failure(
        self, causes: Collection[TaskId], handled_at: Iterable[int], random_marks: Mapping[str, bytes]
    ) -> Raised:
        """Describe how to retry the code, which has raised an exception that resulted from the calls in `causes`.

        `handled_at` has the values of `requests` at which the code was seen handling that exception.
        The calls that the code has requested since it last blocked have not started, and are dropped.
        """
        dropped = {record.call for record in self.outbox if isinstance(record, Called)}
        kept = [record for record in self.outbox if getattr(record, "call", None) not in dropped]
        self.outbox.clear()  # Callers may hold the queue, so it is not replaced.
        self.outbox.extend(kept)

        detached = {call.id for call in self.calls.values() if call.record.kind == "detached"}
        calls = [call for call in self.calls.values() if call.id in self._last_rounds or call.id in detached]
        # An error that the code has caught is final only once the code has gone on with another call or a reply.
        ordinary_calls = [call.number for call in calls if self._is_started(call) and not call.record.compensates]
        last = max([*ordinary_calls, *self._answered.values()], default=0)
        observed = [call.observed_at for call in calls if call.id in causes]
        moments = [last, *handled_at, *observed, self._requests_at_cancellation]
        return plan_rewind(
            FailedRun(
                calls=calls,
                succeeded=self._succeeded,
                may_have_effect=self._effective | self.unfinished_children | detached,
                replies={at: (moment, self._signal_at(at).name) for at, moment in self._answered.items()},
                compensated=self._compensated,
                causes=causes,
                error_at=min([moment for moment in moments if moment is not None]),
                random_marks=random_marks,
            )
        )

    def _is_started(self, call: Call) -> bool:
        """Return whether a call takes place although the code fails. A detached task is submitted even then."""
        return self.is_recorded(call) or call.record.kind == "detached"

    def list_ignored_children(self) -> list[TaskId]:
        """List the children that have failed or may still fail, and whose error the code has not taken care of."""
        children = [call.id for call in self._children_without_result.values() if not call.is_cancelled]
        if not children:
            return []
        handled: set[TaskId] = set()
        for call in sorted(self.calls.values(), key=lambda call: call.number, reverse=True):
            if call.is_read or call.id in handled:
                handled.update((call.id, *call.dependencies))
        return [child for child in children if child not in handled]

    def find_missing_child(self) -> Ended | None:
        """Return the rejection of a child that exceeded a limit, or of whose rejection the code has not learned."""
        for ended in self._rejections.values():
            call = self.calls.get(ended.call)
            if call is not None and not call.is_cancelled and (ended.rejection == "limit" or not call.is_read):
                return ended
        return None

    def list_failed_calls(self, calls: Iterable[TaskId]) -> FailedCalls:
        """Describe those of the given calls that have failed, each after the calls that made it fail."""
        found: list[FailedCall] = []
        for call in filter(None, map(self.calls.get, calls)):
            if call.outcome is not None and call.outcome.error is not None:
                found += call.outcome.failed_calls or [FailedCall(call.record.name, call.outcome.error.type)]
        return tuple(dict.fromkeys(found))[:MAX_FAILED_CALLS]

    # --- Signals and patches ---

    def wait_for_signal(self, name: str, line: str = "") -> Trigger:
        """Return a trigger that fires with the next signal of a name."""
        wait = self._identify_wait(name)
        self._waits[wait] = Called(wait, "signal", name, line=line[-TEXT_MAX:])
        return self.arrivals[name]

    def list_awaited_signals(self) -> list[str]:
        return [name for name, arrival in self.arrivals.items() if arrival.callbacks]

    def list_unrecorded_waits(self) -> list[Called]:
        """List the current waits for signals. Once they are recorded, code that does not reach them has diverged."""
        waits = [self._identify_wait(name) for name in self.list_awaited_signals()]
        return [self._waits[wait] for wait in waits if wait in self._waits and wait not in self._last_rounds]

    def _identify_wait(self, name: str) -> TaskId:
        return ulid.derive(self._task, f"signal/{name}/{self.signals_read[name]}", self.seed)

    def check_first_read(self, name: str) -> None:
        """Check that the code may read a signal which no attempt has read. It would otherwise shift the later values.

        Raises:
            DivergenceError: An earlier attempt went on from here without reading it.
        """
        later = next(filter(self._is_unrequested, self.entries[self.cursor : self._calls_end]), None)
        if later is not None and not any(isinstance(entry.event, Retried) for entry in self.entries[self.cursor :]):
            self._check_requested(later, f"read a further value of the signal {name}")

    def has_backlog(self, name: str) -> bool:
        """Return whether the journal has an unread signal of a name that arrived before the journal began."""
        return self._backlog_counts[name] > 0

    def find_arrival(self, name: str) -> int:
        """Return the number of entries before the next signal of a name. A backlog has ascending negative numbers."""
        position, _ = self.signals[name][0]
        number = self._signal_at(position).backlog_number
        return number - BACKLOG_NUMBER_LIMIT if number else position

    def take_signal(self, name: str) -> int:
        """Remove the oldest unread signal of a name, which the code has read or skipped, and return its position."""
        position, _ = self.signals[name].popleft()
        self.signals_read[name] += 1
        self._backlog_counts[name] = max(0, self._backlog_counts[name] - 1)
        self._signal_bytes_read += len(encode(self.entries[position]))
        return position

    def reply(self, answer: Replied) -> None:
        """Answer an update, unless the journal has its answer. A plain signal has no caller and needs none.

        Raises:
            DivergenceError: The code accepts an update that it has rejected before, or the reverse.
        """
        if not self._signal_at(answer.position).update:
            return
        recorded = self.replies.get(answer.position)
        if recorded is None:
            self.outbox.append(answer)
        elif (recorded.rejection is None) != (answer.rejection is None) and answer.position not in self._final_replies:
            instead = "replied to it" if answer.rejection is None else "rejected it"
            raise DivergenceError(f"the journal has {self._describe_reply(recorded)}, but the code {instead}")
        # Like a call, an answer makes the errors final that the code has seen before it.
        self._answered[answer.position] = self._requests = self._requests + 1

    def _signal_at(self, position: int) -> Signalled:
        signal = self.entries[position].event
        assert isinstance(signal, Signalled)
        return signal

    def _describe_reply(self, answer: Replied) -> str:
        kind = "a reply to" if answer.rejection is None else "a rejection of"
        return f"{kind} the update {self._signal_at(answer.position).name} (entry {answer.position})"

    def patched(self, name: str, seen: int = 0) -> bool:
        """Return False if an earlier attempt passed this point without the patch. They processed `seen` entries."""
        if name not in self._patches:
            rest = self.entries[self.cursor :]
            was_passed = self.position <= seen and not any(isinstance(entry.event, Retried) for entry in rest)
            self._patches[name] = not was_passed and not any(map(self._is_unrequested, rest))
            if self._patches[name]:
                self.outbox.append(Patched(name))
        return self._patches[name]


def _describe_difference(recorded: Called, new: Call) -> str:
    difference = new.arguments.find_difference(recorded.fingerprint)
    if difference is None:
        return f"requested {describe_call(new.record)}"
    change = f"is now {difference.value}" if difference.value else "is now omitted"
    if new.record.arguments != recorded.arguments:
        return f"requested {describe_call(new.record)}; the argument `{difference.name}` differs"
    where = f" at {new.record.line}" if new.record.line else ""
    if f'"{difference.name}":' in recorded.arguments:  # The difference lies beyond the beginning of both values.
        return f"passes another value for the argument `{difference.name}`{where}"
    return f"passes another value for the argument `{difference.name}`{where}, which {change}"


def describe_call(record: Called) -> str:
    """Describe a call for an operator, as in `task shop.charge({"cents":5}) at shop.py:12`."""
    kind = "task" if record.kind == "detached" else record.kind
    subjects = {"timer": "a timer", "signal": f"a wait for the signal {record.name}"}
    subject = subjects.get(kind, f"{kind} {record.name}({record.arguments})")
    return f"{subject} at {record.line}" if record.line else subject
