"""Order the calls, signals and branches that `quorate.as_completed` waits for.

Invariants:
- Items are taken in the order of the journal entries that completed them, however late the body asks.
- Only a signal that wins is converted. The journal then depends on it, so a retry needs it, but not the others.
"""

import asyncio
import contextlib
import heapq
import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

from quorate.node.workflows.branches import Branch
from quorate.node.workflows.source_lines import find_source_line
from quorate.scheduling.model.handler import SignalDefinition
from quorate.scheduling.workflows.calls import Call, Trigger
from quorate.scheduling.workflows.replay import Replay

_CALL_RANK = -1
"""A call ends before the branches that its entry wakes, whose ranks start at 0. Other futures come last."""

SignalTest = Callable[[SignalDefinition], object]


class Race:
    """The calls, signals and branches of one `as_completed` that the body has not taken yet.

    The constructor takes two tests for a signal. `has_unread` returns whether the signal has an unread value.
    `has_value` first skips the signal's invalid values, and returns whether a valid one is left.
    """

    def __init__(self, replay: Replay, has_unread: SignalTest, has_value: SignalTest) -> None:
        self._replay = replay
        self._has_unread = has_unread
        self._has_value = has_value
        self._signals: list[SignalDefinition] = []
        self._calls: dict[object, Call] = {}
        self._ended: list[tuple[int, float, int, object]] = []
        """A heap of the completed calls and futures, as (position in the journal, rank, number, item).

        The rank orders the items at one position: calls first, then branches in the order in which they ended, and then
        other futures. The number, from `_numbers`, breaks any tie.
        """
        self._numbers = itertools.count()
        self._change = Trigger()
        """Fires when an item may have completed. A trigger fires only once, so each call of `watch` replaces it."""

    def add_signal(self, signal: SignalDefinition) -> None:
        self._signals.append(signal)

    def add_call(self, handle: object, call: Call) -> None:
        self._calls[handle] = call
        call.race_callbacks += 1
        call.on_fire(lambda: self._on_end(handle, call.position, _CALL_RANK))

    def add_future(self, future: asyncio.Future[Any]) -> None:
        if isinstance(future, Branch):
            future.ended.on_fire(lambda: self._on_end(future, future.ended.position, future.rank))
        else:
            future.add_done_callback(lambda _: self._on_end(future, self._replay.cursor, math.inf))

    def _on_end(self, item: object, position: int, rank: float) -> None:
        heapq.heappush(self._ended, (position, rank, next(self._numbers), item))
        self._on_change()

    def _on_change(self) -> None:
        self._change.fire(1)  # Nothing orders this trigger, so any positive position will do.

    def take(self) -> Any:
        """Remove and return the item that completed first, or return None if none has.

        The code may act on a call that it receives, so the call is marked as observed, which a retry needs to know.
        """
        if (signal := self._find_winning_signal()) is not None:
            self._signals.remove(signal)
            return signal
        if not self._ended:
            return None
        item = heapq.heappop(self._ended)[-1]
        if item in self._calls:
            self._replay.calls.observe(self._calls.pop(item))
        return item

    def _find_winning_signal(self) -> SignalDefinition | None:
        """Return the signal whose next valid value has arrived before every other item has completed, if any.

        A value is converted only when it is about to win, because a conversion is recorded in the journal. `_has_value`
        does that, and as a side effect skips the values that do not convert.
        """
        while arrived := [signal for signal in self._signals if self._has_unread(signal)]:
            signal = min(arrived, key=self._find_position)
            position = self._find_position(signal)
            if self._ended and self._ended[0][0] <= position:  # A call or future has completed no later, and wins.
                return None
            # Skipping an invalid value gives the signal a later position, so the race must then be decided again.
            if self._has_value(signal) and self._find_position(signal) == position:
                return signal
        return None

    def _find_position(self, signal: SignalDefinition) -> int:
        return self._replay.messages.find_arrival(signal.name)

    @contextlib.contextmanager
    def watch(self) -> Iterator[Trigger]:
        """Yield a trigger that fires when an item may have completed.

        During the block, the remaining calls and signals count as awaited, which the driver reports to the cluster.
        """
        self._change = Trigger()
        with contextlib.ExitStack() as stack:
            calls = self._calls.values()
            self._replay.calls.watch(calls)
            stack.callback(self._replay.calls.unwatch, calls)
            for signal in self._signals:
                arrival = self._replay.messages.begin_wait(signal.name, find_source_line())
                stack.enter_context(listening(arrival, self._on_change))
            yield self._change


@contextlib.contextmanager
def listening(trigger: Trigger, callback: Callable[[], object]) -> Iterator[None]:
    """Call a function if a trigger fires during the block."""
    trigger.on_fire(callback)
    try:
        yield
    finally:
        if callback in trigger.callbacks:
            trigger.callbacks.remove(callback)
