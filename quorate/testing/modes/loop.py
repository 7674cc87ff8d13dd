"""The event loop of an `async def` handler in a test mode, which may use real sockets and threads.

Invariant: virtual time jumps only while some coroutine is in `asyncio.sleep`. Otherwise, it passes at about the rate of
real time, so that a timeout does not expire before a database or a server has had the time to answer.
"""

import asyncio
import selectors
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import TypeVarTuple

from quorate.testing.loop import VirtualLoop

Ts = TypeVarTuple("Ts")

SLICE_S = 0.005
"""The loop waits for this long for the simulation, and then for real events, in turn."""


class PacedLoop(VirtualLoop):
    _ready: deque[asyncio.Handle]
    _selector: selectors.DefaultSelector

    _make_self_pipe = vars(asyncio.selector_events.BaseSelectorEventLoop)["_make_self_pipe"]
    _write_to_self = vars(asyncio.selector_events.BaseSelectorEventLoop)["_write_to_self"]
    _close_self_pipe = vars(asyncio.selector_events.BaseSelectorEventLoop)["_close_self_pipe"]

    def _pause_until_timer(self, timeout_s: float | None) -> None:
        if timeout_s == 0:
            self._pause(0.0)
        elif any(map(_is_sleep, self._scheduled)):
            has_sockets = len(self._selector.get_map()) > 1
            if not (has_sockets and self._wait_for_real_event()):
                super()._pause_until_timer(timeout_s)
        else:
            self._pause(min(timeout_s or SLICE_S, SLICE_S))
            if not self._ready:
                self._wait_for_real_event()

    def _wait_for_real_event(self) -> bool:
        return bool(selectors.DefaultSelector.select(self._selector, SLICE_S))

    def call_soon_threadsafe(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        # `async_to_sync` inside `sync_to_async` would wait forever for this loop, whose thread it occupies. After this
        # error, it runs the coroutine on a new loop.
        if getattr(callback, "__name__", "") == "create_task" and asyncio._get_running_loop() is None:
            raise RuntimeError("a simulated event loop cannot start a task for a function that blocks it")
        return super().call_soon_threadsafe(callback, *args, context=context)


def _is_sleep(timer: asyncio.TimerHandle) -> bool:
    callback = getattr(timer, "_callback", None)
    return getattr(callback, "__module__", "") == asyncio.futures.__name__
