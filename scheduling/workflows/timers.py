"""Keep the clock of a workflow, and the calls that wait for a time: its timers and the next tries of its steps.

Invariants:
- The clock advances only with the timestamps of delivered entries, so every replay reads the same times.
- Calls that are due at the same time come out in the order in which they were scheduled.
- The time between a workflow's failure and its retry does not count towards a timer that the retry repeats or starts.
"""

import heapq
import itertools
from collections.abc import Iterable

from msgspec.structs import replace

from quorate.scheduling.model.journal import CLOCK_RESET_MS, Called, JournalEntry
from quorate.scheduling.model.types import MAX_MS, TaskId
from quorate.scheduling.workflows.calls import Call


class Timers:
    """The clock of one replay, and a heap of the calls that wait for a time."""

    def __init__(self) -> None:
        self.now_ms = 0
        """The workflow's clock, as Unix time."""
        self.last_expired: TaskId | None = None
        """The timer that has fired last. It counts as the cause of a `TimeoutError` that fails the workflow."""
        self._heap: list[tuple[int, int, Call]] = []
        """The due time, a number that breaks ties, and the call. A cancelled call stays until it reaches the top."""
        self._numbers = itertools.count()
        self._pending_retry_ms = 0
        """The time of the latest manual retry while its entry is loaded but not yet delivered. Otherwise, it is 0."""
        self._started_ms: dict[TaskId, int] = {}
        """When each recorded timer has started, plus the time for which retries have paused it."""

    def set_clock(self, at_ms: int) -> None:
        """Follow the timestamp of the next entry.

        A small step back is ignored. A large one means that the cluster's clocks were corrected, and moves the timers.
        """
        setback_ms = self.now_ms - at_ms
        if setback_ms <= 0:
            self.now_ms = at_ms
        elif setback_ms >= CLOCK_RESET_MS:
            # If the cluster's clocks were a day ahead, a pending sleep of a minute would otherwise last for a day.
            self._heap = [(due_ms - setback_ms, number, call) for due_ms, number, call in self._heap]
            self.now_ms = at_ms

    def schedule(self, call: Call, due_ms: int) -> None:
        heapq.heappush(self._heap, (due_ms, next(self._numbers), call))

    @property
    def next_due_ms(self) -> int | None:
        """The Unix time of the next timer or retry of a step, or None. Cancelled calls are dropped on the way."""
        while self._heap:
            due_ms, _, call = self._heap[0]
            if not call.is_cancelled:
                return due_ms
            heapq.heappop(self._heap)
        return None

    def is_due(self, at_ms: int) -> bool:
        """Return whether a call is due at a Unix time."""
        due_ms = self.next_due_ms
        return due_ms is not None and due_ms <= at_ms

    def take_due(self) -> Call:
        """Remove and return the timer or the retried step that is due first. `is_due` must have returned True."""
        _, _, call = heapq.heappop(self._heap)
        if call.record.kind == "timer":
            self.last_expired = call.id
        return call

    def list_retried_steps(self) -> list[Call]:
        """List the steps that wait for their next try, in the order of their requests."""
        waiting = [call for _, _, call in self._heap if call.record.kind == "step" and not call.is_cancelled]
        return sorted(waiting, key=lambda call: call.number)

    def clear(self) -> None:
        self._heap.clear()

    # --- Retries of the workflow ---

    def rewind(self, entries: Iterable[JournalEntry], retried_ms: int) -> None:
        """Note the time of a manual retry, and when each timer in the journal started.

        `resume` uses these times to postpone the timers that the retry repeats.
        `entries` is the journal up to the `Retried` entry that has just been loaded.
        """
        self._pending_retry_ms = retried_ms
        for entry in entries:
            if isinstance(entry.event, Called) and entry.event.kind == "timer":
                self._started_ms[entry.event.call] = entry.at_ms

    def resume(self, record: Called, failed_ms: int) -> Called:
        """Return the record of a timer that the retry repeats, with its new due time.

        `failed_ms` is the time of the workflow's failure, and `_pending_retry_ms` is the time of the manual retry. The
        timer's start moves by as much as its due time, so that another retry still finds the original duration.
        """
        # A pending timer keeps the time that it had left. An expired one starts again, because a workflow that has
        # failed with a timeout would otherwise fail again at once.
        was_pending = record.due_ms > failed_ms
        paused_since_ms = failed_ms if was_pending else self._started_ms[record.call]
        paused_ms = max(0, self._pending_retry_ms - paused_since_ms)
        self._started_ms[record.call] += paused_ms
        return replace(record, due_ms=min(record.due_ms + paused_ms, MAX_MS))

    def adjust_due_time(self, due_ms: int) -> int:
        """Return the time to record for a new timer.

        After a retry, the code may start a timer while its clock still shows the time before the failure. Such a timer
        counts from the retry, or it could expire as soon as the `Retried` entry is delivered.
        """
        paused_ms = max(0, self._pending_retry_ms - self.now_ms)  # This is 0 unless a retry is pending.
        return max(0, min(due_ms + paused_ms, MAX_MS))

    def on_retry_delivered(self, retried_ms: int) -> None:
        if retried_ms == self._pending_retry_ms:  # Otherwise, the journal has a later retry.
            self._pending_retry_ms = 0
