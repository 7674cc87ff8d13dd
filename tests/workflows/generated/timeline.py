"""A standard asyncio event loop in virtual time, and the search through all orders of simultaneous events.

Time is counted in whole hours. On a cluster, a call, a crash or an operator takes seconds or minutes, so events of
different hours have a fixed order, and events of the same hour can happen in any order that causality allows.

Invariant: an event happens only when no callback is ready, as an entry of a journal is delivered.
"""

import asyncio
import contextvars
import functools
import selectors
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

from tests.workflows.generated.outside import UndefinedError
from tests.workflows.generated.program import HOUR

T = TypeVar("T")

ORDERS_MAX = 40


@dataclass(eq=False)
class Event:
    hour: int
    handle: asyncio.Handle
    action: Callable[[], object]
    context: contextvars.Context


class _IdleSelector(selectors.SelectSelector):
    def __init__(self, on_idle: Callable[[], None]) -> None:
        super().__init__()
        self._on_idle = on_idle

    def select(self, timeout: float | None = None) -> list[Any]:
        if timeout is None:
            self._on_idle()
        return []


class Timeline(asyncio.SelectorEventLoop):
    """Runs until no event remains. `choose(n)` selects one of `n` simultaneous events."""

    def __init__(self, choose: Callable[[int], int]) -> None:
        super().__init__(_IdleSelector(self._continue))
        self.hour = 0
        self.active_hours = {0}
        self.on_idle: Callable[[], bool] = bool
        """Called when no callback is ready. The next event waits until it returns False."""
        self.choose = choose
        self._events: list[Event] = []

    def time(self) -> float:
        return self.hour * HOUR

    def call_at(self, when: float, callback: Any, *args: Any, context: contextvars.Context | None = None) -> Any:  # type: ignore[override]
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        action = functools.partial(self.call_soon, callback, *args, context=context)
        self._events.append(Event(round(when / HOUR), handle, action, context or contextvars.copy_context()))
        return handle

    def after(self, hours: int, action: Callable[[], object]) -> Event:
        self.call_later(hours * HOUR, action, context=contextvars.Context())
        return self._events[-1]

    def drop_events(self, is_dropped: Callable[[contextvars.Context], bool]) -> None:
        self._events = [event for event in self._events if not is_dropped(event.context)]

    def list_due_events(self) -> list[Event]:
        return [event for event in self._events if event.hour == self.hour and not event.handle.cancelled()]

    def _continue(self) -> None:
        if self.on_idle():
            return
        self._events = [event for event in self._events if not event.handle.cancelled()]
        if self._events:
            self.hour = min(event.hour for event in self._events)
            self.active_hours.add(self.hour)
            due = self.list_due_events()
            event = due[self.choose(len(due))]
            self._events.remove(event)
            event.action()
        else:
            self.stop()


def explore(run: Callable[[Callable[[int], int]], T]) -> Iterator[T]:
    """Call `run` once for every sequence of answers that the function which it receives can give."""
    prefixes: list[list[int]] = [[]]

    def choose(prefix: list[int], choices: list[int], count: int) -> int:
        if len(choices) < len(prefix):
            choices.append(prefix[len(choices)])
        else:
            prefixes.extend([*choices, other] for other in range(1, count))
            choices.append(0)
        return choices[-1]

    runs = 0
    while prefixes:
        if runs + len(prefixes) > ORDERS_MAX:
            raise UndefinedError("too many events are simultaneous")
        runs += 1
        yield run(functools.partial(choose, prefixes.pop(), []))
