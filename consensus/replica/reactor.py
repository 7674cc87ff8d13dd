"""Turns applied events into woken waiters and the event stream.

Laws: an event's address (log index, n) is the same on every peer; a waiter is called once, on whichever peer it
waits; the stream keeps a bounded tail, and who asks for more is told that there is a gap.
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
    """An event with its address (log index, n-th of the entry)."""

    at: int
    n: int
    event: Event


_position = attrgetter("at", "n")

EventSink = Callable[[Sequence[IndexedEvent]], None]
"""Given events in their order; an empty batch says that some are missing here (a snapshot stood for them)."""

MAX_BUFFERED_RECORD_BYTES = 4_096
"""A record larger than this is not kept with its event: the tail is bounded in bytes as well as in number."""


class Subscription:
    """`gap`: events between the asked resume point and the first delivered one are no longer kept."""

    def __init__(self, reactor: "Reactor", after: tuple[int, int] | None, sink: EventSink, gap: bool) -> None:
        self.gap = gap
        self.sink = sink
        self.after = after
        """What its reader has seen elsewhere and this peer has yet to apply is not told again."""
        self._reactor = reactor

    def deliver(self, stamped: list[IndexedEvent]) -> None:
        """Events of one entry."""
        after = self.after
        if after is not None:
            if (stamped[-1].at, stamped[-1].n) <= after:
                return
            self.after = None
            stamped = [each for each in stamped if (each.at, each.n) > after]
        self.sink(stamped)

    def close(self) -> None:
        self._reactor.unsubscribe(self)


class Reactor:
    def __init__(self, kept: int) -> None:
        self._capacity = kept
        self._tail: deque[IndexedEvent] = deque(maxlen=kept)
        self._subscriptions: list[Subscription] = []
        self._waiters: dict[TaskId, list[TaskCallback]] = {}
        self._waiting = 0
        self._complete_since = (0, 0)
        """The tail holds every event after this address."""

    @property
    def waiting(self) -> int:
        return self._waiting

    def publish(self, index: int, events: Sequence[Event]) -> None:
        if not events:
            return
        stamped = [IndexedEvent(index, n, _strip_large_record(event)) for n, event in enumerate(events)]
        tail = self._tail
        overflow = len(tail) + len(stamped) - self._capacity
        if overflow > 0:
            old = len(tail)
            last_lost = tail[overflow - 1] if overflow <= old else stamped[overflow - old - 1]
            self._complete_since = (last_lost.at, last_lost.n)
        tail.extend(stamped)
        for subscription in self._subscriptions.copy():
            subscription.deliver(stamped)
        if self._waiters:
            self._wake(events)

    def _wake(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, TaskEvent) and event.state in TERMINAL_STATES:
                woken = self._waiters.pop(event.task, None)
                if woken is None:
                    continue
                self._waiting -= len(woken)
                for call in woken:
                    call(event.record)

    def wait(self, task: TaskId, woken: TaskCallback) -> Callable[[], None]:
        """Call `woken` when the task ends. Returns how to stop waiting."""
        self._waiters.setdefault(task, []).append(woken)
        self._waiting += 1

        def stop() -> None:
            waiters = self._waiters.get(task)
            if waiters is None or woken not in waiters:
                return
            waiters.remove(woken)
            self._waiting -= 1
            if not waiters:
                del self._waiters[task]

        return stop

    def awaited_tasks(self) -> list[TaskId]:
        return list(self._waiters)

    def wake(self, task: Task) -> None:
        """A task that ended without an event here (its entry came inside an installed snapshot)."""
        woken = self._waiters.pop(task.id, [])
        self._waiting -= len(woken)
        for call in woken:
            call(task)

    def restart(self, index: int) -> None:
        """A snapshot was installed: events up to `index` never came by. Who follows the stream is told so."""
        self._tail.clear()
        self._complete_since = (index, 1 << 30)
        for subscription in list(self._subscriptions):
            if subscription.after is None or subscription.after < self._complete_since:
                subscription.after = None
                subscription.sink(())

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        """`after`: the address of the last event seen (None: only what comes)."""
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
