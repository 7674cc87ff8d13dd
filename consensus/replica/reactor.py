"""Dispatch applied events to task waiters and event stream subscribers.

Invariants:

- An event has the same position (log index, ordinal) on every peer.
- A waiter is called exactly once, whichever peer it waits on.
- The event buffer is bounded in count and in bytes. A subscriber that asks for events that are no longer buffered is
  notified that it has missed some.
- The task record of a buffered event is reliable only in the fields that event filters read.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count, islice, repeat
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from quorate.consensus.fsm.store.store import SUCCEEDED
from quorate.consensus.protocol.events import Event, LockEvent, TaskEvent, ValueEvent
from quorate.consensus.replica.waiters import Waiters
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskError, TaskId, TaskOptions

TaskCallback = Callable[[Task | None], None]
"""Receives the ended task, or None if the task was purged before this peer learned its outcome."""


class IndexedEvent(NamedTuple):
    """An event with its log index (`at`) and its ordinal within the entry (`n`)."""

    at: int
    n: int
    event: Event


_position = attrgetter("at", "n")
_new_indexed_event = partial(tuple.__new__, IndexedEvent)
"""Builds an `IndexedEvent` from a tuple, three times as fast as the constructor, which is written in Python."""

EventSink = Callable[[Sequence[IndexedEvent]], None]
"""Receives batches of events in order. An empty batch signals that a snapshot install skipped events."""

SMALL_PAYLOAD_BYTES = 512
"""Payloads up to this size are neither stripped nor counted, because the limit on the number of events bounds them."""
LABEL_BYTES = 120
"""The memory that a label needs in addition to its text."""


class Subscription:
    """A subscription to events. `gap` is true if events after the requested position are no longer buffered."""

    def __init__(self, reactor: "Reactor", after: tuple[int, int] | None, sink: EventSink, gap: bool) -> None:
        self.gap = gap
        self.sink = sink
        self.after = after
        """The position of the last event that the subscriber has already seen, possibly on another peer."""
        self._reactor = reactor

    def deliver(self, indexed: list[IndexedEvent]) -> None:
        """Deliver the events of one log entry."""
        after = self.after
        if after is not None:
            if _position(indexed[-1]) <= after:
                return
            self.after = None
            indexed = [item for item in indexed if _position(item) > after]
        self.sink(indexed)

    def expedite(self) -> None:
        """Ask for each commit at once. A follower otherwise applies entries in batches."""
        self._reactor.streams.add(self)

    def close(self) -> None:
        self._reactor.streams.discard(self)
        if self in self._reactor.subscriptions:
            self._reactor.subscriptions.remove(self)


class Reactor:
    """Demultiplexes the state machine's events to the callbacks registered on this peer."""

    def __init__(self, capacity: int, capacity_bytes: int) -> None:
        self._capacity = capacity
        self._capacity_bytes = capacity_bytes
        self._unstripped = 0
        """The number of newest events that still share their task record with the state machine."""
        self._large: deque[tuple[tuple[int, int], int]] = deque()
        """The position and payload size of each buffered event that has a large payload, oldest first."""
        self.buffered_bytes = 0
        self._tail: deque[IndexedEvent] = deque(maxlen=capacity)
        self.subscriptions: list[Subscription] = []
        self.waiters: Waiters[TaskId, Task | None] = Waiters()
        self.wait = self.waiters.add
        """Invokes a callback when a task ends, and returns a function that cancels the wait."""
        self.readers: Waiters[TaskId, None] = Waiters()
        """The callbacks that wait for a workflow to publish a value."""
        self.streams: set[Subscription] = set()
        """The subscriptions on which a client waits."""
        self._complete_since = (0, 0)
        """The position after which the buffer contains every event."""

    def publish(self, index: int, events: Sequence[Event]) -> None:
        if not events:
            return
        indexed = list(map(_new_indexed_event, zip(repeat(index), count(), events)))
        tail = self._tail
        overflow = len(tail) + len(indexed) - self._capacity
        if overflow > 0:
            old = len(tail)
            last_lost = tail[overflow - 1] if overflow <= old else indexed[overflow - old - 1]
            self._complete_since = (last_lost.at, last_lost.n)
        tail.extend(indexed)
        self._unstripped += len(indexed)
        if _may_be_large(events):
            self._strip_records()
        if self._large:
            self._enforce_byte_limit()
        for subscription in self.subscriptions.copy():
            subscription.deliver(indexed)
        if self.waiters:
            self._wake(events)

    def _strip_records(self) -> None:
        """Strip the task records of the new events and count the remaining payloads.

        Earlier events are included, because a record that was small when they were published may have grown since.
        """
        tail = self._tail
        newest = [tail.pop() for _ in range(min(self._unstripped, len(tail)))]
        self._unstripped = 0
        for item in map(_strip, reversed(newest)):
            tail.append(item)
            if (size := _payload_bytes(item.event)) > SMALL_PAYLOAD_BYTES:
                self._large.append((_position(item), size))
                self.buffered_bytes += size

    def _enforce_byte_limit(self) -> None:
        large = self._large
        tail = self._tail
        while large and (large[0][0] <= self._complete_since or self.buffered_bytes > self._capacity_bytes):
            position, size = large.popleft()
            self.buffered_bytes -= size
            self._complete_since = max(self._complete_since, position)
        while tail and _position(tail[0]) <= self._complete_since:
            tail.popleft()

    def _wake(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, TaskEvent) and event.state in TERMINAL_STATES:
                for callback in self.waiters.pop(event.task, ()):
                    callback(event.record)

    def awaited_tasks(self) -> list[TaskId]:
        return list(self.waiters)

    def wake(self, task: TaskId, record: Task | None) -> None:
        """Wake the waiters of a task that a snapshot or fetched history shows to be finished or purged."""
        for callback in self.waiters.pop(task, ()):
            callback(record)

    def wake_readers(self, tasks: Sequence[TaskId]) -> None:
        """Wake the readers of workflows whose published values may have changed."""
        for task in tasks:
            for callback in self.readers.pop(task, ()):
                callback(None)

    def restart(self, index: int) -> None:
        """Clear the buffer after a snapshot install at `index`, and notify subscribers of the gap."""
        self.wake_readers(list(self.readers))
        self._tail.clear()
        self._large.clear()
        self._unstripped = self.buffered_bytes = 0
        self._complete_since = (index, 1 << 30)
        for subscription in list(self.subscriptions):
            if subscription.after is None or subscription.after < self._complete_since:
                subscription.after = None
                subscription.sink(())

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        """Subscribe to the events after a position, or to future events if `after` is None."""
        gap = after is not None and after < self._complete_since
        subscription = Subscription(self, after, sink, gap)
        self.subscriptions.append(subscription)
        if after is not None and (
            missed := list(islice(self._tail, bisect_right(self._tail, after, key=_position), None))
        ):
            sink(missed)
        return subscription


def _may_be_large(events: Sequence[Event]) -> bool:
    """Return whether any of the events may refer to a large payload. Plain, small tasks are the hot path."""
    for event in events:
        if type(event) is TaskEvent:
            task = event.record
            if len(task.args) + len(task.result or b"") + len(task.timeline) > SMALL_PAYLOAD_BYTES:
                return True
            if task.options or task.runtime or task.error or task.labels or task.after or task.retry:
                return True
        elif _payload_bytes(event) > SMALL_PAYLOAD_BYTES:
            return True
    return False


def _strip(item: IndexedEvent) -> IndexedEvent:
    """Replace the record of a task event with a copy of the fields that event filters read."""
    index, n, event = item
    # The record of a task that has succeeded no longer changes.
    if type(event) is not TaskEvent or (event.record.state is SUCCEEDED and not _may_be_large((event,))):
        return item
    record = replace(event.record, args=b"null", result=None, timeline=b"", after=(), retry=None, runtime=None)
    if record.options is not None:
        record.options = TaskOptions(schedule=record.options.schedule)
    if record.error is not None:
        record.error = TaskError(record.error.type, "")
    return IndexedEvent(index, n, replace(event, record=record))


def _payload_bytes(event: Event) -> int:
    """Return the size of the fields of a stripped event that can be large."""
    if type(event) is TaskEvent:
        labels = event.record.labels
        size = len(str(event.detail))
        return size + sum([LABEL_BYTES + len(name) + len(text) for name, text in labels.items()]) if labels else size
    if type(event) is ValueEvent:
        return len(event.name) + len(event.value)
    return len(event.data) if type(event) is LockEvent else 0
