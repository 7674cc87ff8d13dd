"""Dispatch applied events to task waiters and event stream subscribers.

Invariants:

- An event has the same position (log index, ordinal) on every peer.
- A waiter is called exactly once, whichever peer it waits on.
- The event buffer is bounded. A subscriber that asks for events that are no longer buffered is notified that it has
  missed some.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

TaskCallback = Callable[[Task], None]


class IndexedEvent(NamedTuple):
    """An event with its log index (`at`) and its ordinal within the entry (`n`)."""

    at: int
    n: int
    event: Event


_position = attrgetter("at", "n")

EventSink = Callable[[Sequence[IndexedEvent]], None]
"""Receives batches of events in order. An empty batch signals that a snapshot install skipped events."""

MAX_BUFFERED_RECORD_BYTES = 4_096
"""Task payloads above this size are dropped from buffered events, which bounds the buffer's memory."""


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
            if (indexed[-1].at, indexed[-1].n) <= after:
                return
            self.after = None
            indexed = [item for item in indexed if (item.at, item.n) > after]
        self.sink(indexed)

    def close(self) -> None:
        self._reactor.unsubscribe(self)


class Reactor:
    """Demultiplexes the state machine's events to the callbacks registered on this peer."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._tail: deque[IndexedEvent] = deque(maxlen=capacity)
        self._subscriptions: list[Subscription] = []
        self._waiters: dict[TaskId, list[TaskCallback]] = {}
        self._waiting = 0
        self._complete_since = (0, 0)
        """The position after which the buffer contains every event."""

    @property
    def waiting(self) -> int:
        return self._waiting

    def publish(self, index: int, events: Sequence[Event]) -> None:
        if not events:
            return
        indexed = [IndexedEvent(index, n, _strip_large_record(event)) for n, event in enumerate(events)]
        tail = self._tail
        overflow = len(tail) + len(indexed) - self._capacity
        if overflow > 0:
            old = len(tail)
            last_lost = tail[overflow - 1] if overflow <= old else indexed[overflow - old - 1]
            self._complete_since = (last_lost.at, last_lost.n)
        tail.extend(indexed)
        for subscription in self._subscriptions.copy():
            subscription.deliver(indexed)
        if self._waiters:
            self._wake(events)

    def _wake(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, TaskEvent) and event.state in TERMINAL_STATES:
                callbacks = self._waiters.pop(event.task, None)
                if callbacks is None:
                    continue
                self._waiting -= len(callbacks)
                for callback in callbacks:
                    callback(event.record)

    def wait(self, task: TaskId, callback: TaskCallback) -> Callable[[], None]:
        """Invoke `callback` when the task ends. Return a function that cancels the wait."""
        self._waiters.setdefault(task, []).append(callback)
        self._waiting += 1

        def stop() -> None:
            waiters = self._waiters.get(task)
            if waiters is None or callback not in waiters:
                return
            waiters.remove(callback)
            self._waiting -= 1
            if not waiters:
                del self._waiters[task]

        return stop

    def awaited_tasks(self) -> list[TaskId]:
        return list(self._waiters)

    def wake(self, task: Task) -> None:
        """Wake the waiters of a task that this peer found to be finished in a snapshot or in fetched history."""
        callbacks = self._waiters.pop(task.id, [])
        self._waiting -= len(callbacks)
        for callback in callbacks:
            callback(task)

    def restart(self, index: int) -> None:
        """Clear the buffer after a snapshot install at `index`, and notify subscribers of the gap."""
        self._tail.clear()
        self._complete_since = (index, 1 << 30)
        for subscription in list(self._subscriptions):
            if subscription.after is None or subscription.after < self._complete_since:
                subscription.after = None
                subscription.sink(())

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        """Subscribe to the events after a position, or to future events if `after` is None."""
        gap = after is not None and after < self._complete_since
        subscription = Subscription(self, after, sink, gap)
        self._subscriptions.append(subscription)
        if after is not None:
            missed = list(islice(self._tail, bisect_right(self._tail, after, key=_position), None))
            if missed:
                sink(missed)
        return subscription

    def unsubscribe(self, subscription: Subscription) -> None:
        if subscription in self._subscriptions:
            self._subscriptions.remove(subscription)


def _strip_large_record(event: Event) -> Event:
    if not isinstance(event, TaskEvent):
        return event
    record = event.record
    if len(record.args) + len(record.result or b"") + len(record.timeline) <= MAX_BUFFERED_RECORD_BYTES:
        return event
    return msgspec.structs.replace(
        event, record=msgspec.structs.replace(record, args=b"null", result=None, timeline=b"")
    )
