"""Deliver the entries of a journal to the code of a workflow, and detect that the code diverges from them.

An entry is *loaded* as soon as it is known to be committed, and *delivered* when the code may see it. The caller loads
the whole journal and starts the code. Whenever that code blocks, the caller calls `advance`. Only when `advance`
returns False may the caller write records, submit children and run steps.

Invariants:
- The code learns of an outcome, a signal or the passing of time only through a committed entry, and of one at a time.
  Every replay therefore decides every race in the same way.
- A cancellation keeps its place among the signals, even if it precedes `Started`.
- An entry never changes its position. A retry replaces the entries that no longer apply with ticks.
"""

from collections import deque
from collections.abc import Collection, Iterable
from functools import partial

from msgspec.msgpack import encode

from quorate.scheduling.model.journal import (
    CHANGED_CALL,
    CallCancelled,
    Called,
    CancelRequested,
    Ended,
    JournalEntry,
    Observed,
    Patched,
    Raised,
    Released,
    Replied,
    Retried,
    Signalled,
    Started,
    Tick,
    TimedOut,
    find_failure,
)
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.calls import Trigger, describe_call
from quorate.scheduling.workflows.divergence import DivergenceError, describe_replacement
from quorate.scheduling.workflows.messages import Messages
from quorate.scheduling.workflows.observations import Observations
from quorate.scheduling.workflows.published import Publications
from quorate.scheduling.workflows.recorded_calls import RecordedCalls
from quorate.scheduling.workflows.requested_calls import RequestedCalls
from quorate.scheduling.workflows.rewind import FailedRun, Sagas, plan_rewind
from quorate.scheduling.workflows.timers import Timers
from quorate.scheduling.workflows.write_buffer import WriteBuffer


class Replay:
    """The progress of a workflow's code through its journal. It passes each entry to the part that it concerns."""

    def __init__(self, task: TaskId) -> None:
        self.entries: list[JournalEntry] = []
        """The entries that have been loaded."""
        self.cursor = 0
        """The number of entries that have been delivered."""
        self.position = 0
        """The number of entries that have affected the code.

        It equals `cursor`, except while the timestamp of the next entry is firing timers. It is then `cursor + 1`.
        """
        self.started: Started | None = None
        self.runtime = 0
        """The version of the rules by which this journal is written and replayed. See `Started.runtime`."""
        self.release = Trigger()
        """Fires with the next `Released` entry."""
        self.cancellation = Trigger()
        """Fires when the first `CancelRequested` entry is delivered."""
        self.early_cancellation: CancelRequested | None = None
        """The cancellation that was requested before this journal started, which happens only after a restart."""
        self._requests_at_cancellation: int | None = None
        """The request count when `cancellation` fired, or None until then."""
        self._variable_read_at = -1
        self._postponed: deque[int] = deque()
        """The positions of the entries to deliver when the code next waits, although the cursor has passed them.

        They are a cancellation and the signals that precede `Started` (see `start`), and the outcomes of calls that the
        code has requested later than it did before a retry.
        """
        self._events_since_entry = 0
        """How many timers and postponed entries the code has seen since the cursor last moved."""
        self._requests_end = 0
        """The position after the last loaded `Called` or `Replied` entry. No later entry records a request."""
        self._patches: dict[str, bool] = {}
        """What `patched` returns for each name that has been decided."""
        self._measured = (0, 0, 0)
        """The cursor at the last call of `measure_use`, and the number and bytes of the entries counted by then."""

        self.write_buffer = WriteBuffer()
        self.observations = Observations(self.write_buffer.add)
        self.publications = Publications()
        self.sagas = Sagas()
        self.timers = Timers()
        self.recorded = RecordedCalls(self.observations)
        self.calls = RequestedCalls(task, self.recorded, self.timers, self.write_buffer, self._postponed.append)
        self.messages = Messages(task, self.entries, self.observations, self.write_buffer, self.calls.count_request)

    # --- Loading ---

    def load(self, entries: Iterable[JournalEntry]) -> None:
        """Add the next committed entries and index them. The code sees none of them until they are delivered."""
        for entry in entries:
            self.entries.append(entry)
            self.observations.load(entry.event)
            match event := entry.event:
                case Called():
                    self._load_call(event)
                case Ended():
                    self.recorded.load_outcome(event)
                    if event.result is not None:
                        self.calls.on_succeeded(event.call)
                case Started():
                    self._load_start(event)
                case CallCancelled():
                    self.recorded.load_cancellation(event.call)
                case Patched():
                    self._patches[event.name] = True
                case Replied():
                    # The code must repeat its answer to an update, as it must repeat a call.
                    self._requests_end = len(self.entries)
                    self.messages.load_reply(event)
                case Released() | CancelRequested():
                    self.recorded.kept.load_decision(event)
                case Retried():
                    self.recorded.kept.is_cancelling = False
                    self._rewind(entry.at_ms)
                case Signalled() if event.backlog_number:
                    self.messages.load_from_backlog(event.name, len(self.entries) - 1)

    def _load_start(self, started: Started) -> None:
        """Load the `Started` entry. From its seed, every replay derives the same IDs and random values."""
        self.started = started
        self.runtime = started.runtime
        self.calls.on_started(started.seed)
        self.messages.on_started(started.seed)
        self.sagas.on_started(started.seed)

    def _load_call(self, record: Called) -> None:
        """Index the record of a call, or of a wait for a signal.

        If the code has already requested the call, this execution has written the record itself and is reading it back.
        Otherwise, an earlier attempt has written the record, which is kept until the code makes a matching request.
        """
        self._requests_end = len(self.entries)
        if record.kind == "signal":
            self.messages.load_wait(record.call)
            return
        is_requested = record.call in self.calls.by_id
        self.recorded.load_call(record, is_requested=is_requested)
        if is_requested:
            self.calls.on_recorded(record.call)

    def _rewind(self, retried_ms: int) -> None:
        """Apply the `Retried` entry that was just loaded: undo the latest failure, as its `Raised` entry describes.

        A retry always causes a replay, so the code has not started yet.
        """
        # A workflow that the cluster has ended, for example by a forced cancellation, has no `Raised` entry.
        recorded_failure = find_failure(self.entries[:-1])
        failure = recorded_failure or JournalEntry(retried_ms, Raised())
        raised = failure.event
        assert isinstance(raised, Raised)
        if recorded_failure is not None:  # Otherwise, the code continues where it was, and so does an earlier retry.
            self.recorded.kept.rewind(raised, self.recorded.list_records())
        self.observations.forget("uncompensated", raised.reopened)
        self.sagas.rewind(raised)
        self.timers.rewind(self.entries, retried_ms)
        repeated = self.recorded.rewind(raised, resume_timer=partial(self.timers.resume, failed_ms=failure.at_ms))
        self.messages.rewind(raised, self.recorded.discarded)

        undone = {*repeated, *raised.discarded}
        failed = [entry.event.call for entry in self.entries if isinstance(entry.event, Ended) and entry.event.error]
        # If the retry repeats or discards no failed call, the error came from the body itself, and only corrected code
        # can get further. That code may publish another value at the same moment as the old code did. The count of
        # corrections breaks this tie in favor of the new value.
        if undone.isdisjoint(failed):
            self.publications.count_correction()
        self._replace_with_ticks(undone, set(raised.unordered))

    def _replace_with_ticks(self, undone: Collection[TaskId], unordered: Collection[TaskId]) -> None:
        """Replace the entries that a retry makes obsolete with ticks, so that the others keep their positions.

        A tick only advances the clock, so the replay neither shows the old entry to the code nor requires the code to
        repeat it. Only this replay's list changes, and not the stored journal. These entries are replaced:

        - The records and outcomes of the `undone` calls, which the retry repeats or discards.
        - The records of the `unordered` calls, which were made after the retry point and keep their outcomes. The code
          may now request them later, or not at all.
        - The waits for signals, which the code need not repeat.
        - The *final* replies, which were given after the retry point. See `Messages.rewind`.
        - The failure itself, and any request for a cancellation.
        """
        for position, entry in enumerate(self.entries):
            match event := entry.event:
                case Called():  # A wait for a signal may belong to the failure's cleanup, which the code now omits.
                    is_obsolete = event.call in undone or event.call in unordered or event.kind == "signal"
                case Ended():
                    is_obsolete = event.call in undone
                case Replied():
                    is_obsolete = self.messages.is_reply_final(event.position)
                case _:
                    is_obsolete = isinstance(event, CancelRequested | Raised)
            if is_obsolete:
                self.entries[position] = JournalEntry(entry.at_ms, Tick())

    # --- Delivering ---

    def start(self) -> None:
        """Deliver the entries up to `Started`, which must have been loaded.

        A restart copies a pending cancellation, and the signals that followed it, in front of `Started`. These entries
        are postponed until the code waits, which is when it would have seen them without the restart.
        """
        for position, entry in enumerate(self.entries):
            self.cursor = self.position = position + 1
            self.timers.set_clock(entry.at_ms)
            event = entry.event
            if isinstance(event, Started):
                return
            # A tick before `Started` is a cancellation that a retry has replaced. The signals after it must still be
            # postponed, or the code would see them earlier than it did before the retry, and could take another path.
            is_or_was_cancellation = isinstance(event, CancelRequested | Tick)
            # `_postponed` is empty until the cancellation, so the signals before that are delivered at once.
            if is_or_was_cancellation or (self._postponed and isinstance(event, Signalled)):
                self._postponed.append(position)
            else:
                self._deliver(position)
            if isinstance(event, CancelRequested):
                self.early_cancellation = event

    @property
    def has_undelivered(self) -> bool:
        return self.cursor < len(self.entries) or bool(self._postponed)

    def advance(self) -> bool:
        """Deliver a postponed entry, or else fire a timer or deliver the next entry. Return False if none is left.

        A postponed entry is one that the cursor passed before the code could receive it, such as a cancellation that
        precedes `Started`.

        Raises:
            DivergenceError: The next entry is a call that the code has not requested.
        """
        if self._postponed:
            self._events_since_entry += 1
            self._deliver(self._postponed.popleft())
            return True
        if self.cursor == len(self.entries):
            return False
        entry = self.entries[self.cursor]
        self.position = self.cursor + 1
        self.timers.set_clock(entry.at_ms)
        if self.timers.is_due(self.timers.now_ms):  # A timer fires before the first entry that reaches its time.
            self._events_since_entry += 1
            self.calls.on_due(self.timers.take_due(), self.position)
            return True
        self._check_requested(entry, "blocked")  # A divergence error would say "but the code blocked".
        self.cursor += 1
        self._events_since_entry = 0
        self._deliver(self.cursor - 1)
        return True

    def _deliver(self, position: int) -> None:
        """Let the code see one entry. An entry that matches no case needs no action beyond being loaded."""
        entry = self.entries[position]
        match event := entry.event:
            case Ended() if (call := self.calls.by_id.get(event.call)) is not None:
                if not call.has_fired:  # The first final outcome of a call stands.
                    self.calls.end(call, event, self.cursor)
            # The code has not requested this call yet. Only its final outcome is kept, and not a step's earlier tries.
            case Ended(retry_ms=None):
                self.calls.keep_early_outcome(event.call, position)
            case Signalled() if not event.backlog_number:  # `load` has queued the signals of the backlog.
                self.messages.deliver(event.name, position, self.cursor, self.calls.request_count)
            case CancelRequested() if not self.cancellation.has_fired:
                self._requests_at_cancellation = self.calls.request_count
                self.cancellation.fire(self.cursor)
            case Released():
                # An operator has released the held workflow, so the code that waits for that may continue.
                release = self.release
                self.release = Trigger()  # A trigger fires only once, so the next release needs its own.
                release.fire(self.cursor)
            case TimedOut():
                self.calls.on_timed_out(event)
            case Retried():
                # The code's clock has reached this retry, so new timers need no adjustment for the pause before it.
                self.timers.on_retry_delivered(entry.at_ms)
                self.calls.clear_timeouts()

    def finish(self, how: str) -> None:
        """Skip the remaining entries, because the code has ended as `how` describes.

        `how` completes the sentence "but the code ..." in the error, as in "returned". The pending timers, and the
        steps and external calls that have not started, are dropped. The queued children remain for the driver.

        Raises:
            DivergenceError: A remaining entry records a call, wait or reply that the code has not repeated.
        """
        for entry in self.entries[self.cursor :]:
            self._check_requested(entry, how)
        self.cursor = self.position = len(self.entries)
        self._postponed.clear()
        self.timers.clear()
        self.calls.finish()

    # --- Where the code is ---

    @property
    def has_just_fired_timer(self) -> bool:
        """Whether the latest event was a timer, or a postponed entry."""
        return self._events_since_entry > 0

    @property
    def moment(self) -> tuple[int, int]:
        """Identifies the latest event. Moments ascend, and are the same in every replay."""
        return self.cursor, self._events_since_entry

    def has_cancellation_from(self, position: int) -> bool:
        """Return whether the journal has a cancellation at or after a position, even if the code has not seen it."""
        return any(isinstance(entry.event, CancelRequested) for entry in self.entries[position:])

    def is_skip(self, release: Trigger) -> bool:
        """Return whether the operator has asked to skip a failed compensation, instead of repeating it.

        The operator makes this choice when releasing the held workflow, and a `Released` entry records it. `release` is
        the trigger that this entry has fired, so `release.position` is just after the entry.
        """
        event = self.entries[release.position - 1].event
        return isinstance(event, Released) and event.skip and event.hold != CHANGED_CALL

    def measure_use(self) -> float:
        """Return the fraction of the journal's limits that the delivered entries use, which every replay agrees on.

        Unread signals do not count, because a restart would not remove them. The limits ignore `Observed` entries.
        """
        # The count continues from the previous call, so that each entry is encoded only once.
        start, count, size_bytes = self._measured
        for entry in self.entries[start : self.cursor]:
            if not isinstance(entry.event, Signalled | Observed):
                count += 1
                size_bytes += len(encode(entry))
        self._measured = self.cursor, count, size_bytes
        assert self.started is not None
        max_count, max_bytes = self.started.limits
        count += self.messages.read_counts.total()  # The loop has skipped all signals, so add those that were read.
        size_bytes += self.messages.read_bytes
        return max(count / max_count, size_bytes / max_bytes)

    # --- Changed code ---

    def _is_unrequested(self, entry: JournalEntry) -> bool:
        """Return whether an entry records a call, wait or reply that the code has not repeated so far."""
        event = entry.event
        if isinstance(event, Replied):
            return event.position not in self.messages.answers
        if not isinstance(event, Called):
            return False
        if event.kind == "signal":
            return not self.messages.has_begun_wait(event.call)
        return not self.calls.has_requested(event)

    def _check_requested(self, entry: JournalEntry, how: str) -> None:
        """Raise `DivergenceError` if `entry` records a call, wait or reply that the code has not repeated.

        `how` tells the reader of the error what the code did instead, such as "returned" or "blocked".
        """
        if not self._is_unrequested(entry):
            return
        if isinstance(entry.event, Replied):
            raise DivergenceError(f"the journal has {self.messages.describe_reply(entry.event)}, but the code {how}")
        assert isinstance(entry.event, Called)
        # A call that the journal lacks has probably replaced the omitted one, and explains more than `how` does.
        if new_calls := self.calls.list_unrecorded():
            how = describe_replacement(entry.event, new_calls)
        elif self.calls.last_requested is not None:
            how = f"{how} after {describe_call(self.calls.last_requested)}"
        raise DivergenceError(f"the journal has {describe_call(entry.event)}, but the code {how}")

    def _has_later_retry(self) -> bool:
        """Return whether the remaining entries include a retry, before which the code may have taken another path."""
        return any(isinstance(entry.event, Retried) for entry in self.entries[self.cursor :])

    def check_first_read(self, name: str) -> None:
        """Check for a divergence before the code reads a value of the signal `name` that no earlier attempt has read.

        If the journal has a later call, wait or reply that the code has not repeated, an earlier attempt passed this
        place without the read. For example, a deploy has added the read, which would take a value that was meant for a
        later one. The check is skipped if the remaining entries include a manual retry, because the code may then take
        another path than the attempt that failed.

        Raises:
            DivergenceError: An earlier attempt went on from here without reading the value.
        """
        undelivered = self.entries[self.cursor : self._requests_end]
        unrepeated = next(filter(self._is_unrequested, undelivered), None)
        if unrepeated is not None and not self._has_later_retry():
            self._check_requested(unrepeated, f"read a further value of the signal {name}")

    def patched(self, name: str, seen: int = 0) -> bool:
        """Decide `quorate.patched`: return False if an earlier attempt has passed this place without the patch.

        The first decision about a name stands, and True is recorded for later replays. `seen` is the number of entries
        that the earlier attempts have processed.
        """
        if name not in self._patches:
            # `position` counts the entries that have affected the code so far. If an earlier attempt has processed at
            # least as many, old code has passed this place. If a manual retry comes later in the journal, `seen` proves
            # nothing, because it includes the path that failed.
            was_passed = self.position <= seen and not self._has_later_retry()
            # A later call, wait or reply that the code has not repeated yet also proves that old code has been here.
            has_later_calls = any(map(self._is_unrequested, self.entries[self.cursor :]))
            self._patches[name] = not was_passed and not has_later_calls
            if self._patches[name]:
                self.write_buffer.add(Patched(name))
        return self._patches[name]

    # --- Failing ---

    def note_variable_read(self) -> None:
        """Note the latest request count at which the code has read a random value or the time.

        Every replay repeats these values, but a retry repeats only those that precede its retry point.
        """
        self._variable_read_at = self.calls.request_count

    def describe_failure(self, causes: Collection[TaskId], handled_at: Iterable[int]) -> Raised:
        """Return the `Raised` entry that tells a manual retry what to do with each call of the failed code.

        The main task is to find `error_at`, the request count at which the failure began. The retry repeats a failed
        call if the code first saw its outcome at or after `error_at`. A call whose failure the code saw earlier stays
        failed, because the code has recovered from it and the later calls depend on that.

        `causes` are the calls whose errors have led to the exception. `handled_at` has the request counts at which the
        code began to handle the exception, or one in its chain.

        As a side effect, the steps and timers that the journal does not have yet are removed from the write buffer.
        """
        self.write_buffer.drop_unrecorded_calls()
        requested = self.calls.by_id.values()
        # A call that the journal lacks is dropped, so the retry needs no plan for it. Detached tasks are the exception,
        # because the driver submits them even after a failure.
        detached = {call.id for call in requested if call.record.kind == "detached"}
        calls = [call for call in requested if self.recorded.has_any_round(call) or call.id in detached]
        # `started` omits a call that is being repeated, for example by an earlier retry, if the code has failed before
        # the new round was recorded. The record of the old round still needs a plan, so that call stays in `calls`.
        started = [call for call in calls if self.recorded.has_current_round(call) or call.id in detached]

        # The code has recovered from a failed call only if it has then started another call or answered an update. If
        # it catches the error of call 3 and raises an unrelated exception without making call 4, `max(progress)` is 3,
        # and the retry repeats call 3. If it has made call 4, the maximum is 4, and call 3 stays failed. Compensations
        # are not progress, because a saga runs them on its way out with the error. Counting them would make the saga's
        # failure look recovered from, and the retry would not run the saga again.
        progress = [call.number for call in started if not call.record.undoes]
        progress += [answer.number for answer in self.messages.answers.values()]
        causes_seen_at = [call.observed_at for call in calls if call.id in causes]
        # The failure began at the earliest of these: the last progress, the handling of the exception, the first sight
        # of a cause's outcome, and the delivery of the workflow's cancellation, which is None if there was none.
        candidates = [max(progress, default=0), *handled_at, *causes_seen_at, self._requests_at_cancellation]
        return plan_rewind(
            FailedRun(
                calls=calls,
                succeeded=self.recorded.succeeded,
                may_have_effect=self.recorded.find_effective() | detached,
                answers=self.messages.answers,
                arrivals=self.messages.list_arrivals(),
                failed_sagas=self.sagas.failed,
                causes=causes,
                error_at=min([count for count in candidates if count is not None]),
                variable_read_at=self._variable_read_at,
                omitted=[record.call for record in self.recorded.kept.list_omitted()],
            )
        )
