"""The event loop of an `async def` handler in a simulated cluster.

Invariants:
- Sleeps, timeouts and timers use virtual time.
- Every iteration yields to the simulation, so the handler can be killed there and a busy loop consumes virtual time.
- `run_in_executor` and `asyncio.to_thread` run their function inline, so nothing runs concurrently with the simulation.
"""

import asyncio
import inspect
import selectors
from collections.abc import Callable
from typing import Any, TypeVar, TypeVarTuple

from quorate.consensus.protocol.ports import Clock
from quorate.node.invocation.event_loops import switch_loop

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

Pause = Callable[[float | None], None]
"""Suspends the handler for a number of virtual seconds, or until it is woken if given None."""
Events = list[tuple[selectors.SelectorKey, int]]


class _PausingSelector(selectors.DefaultSelector):
    """A selector that never blocks in real time. It polls the file descriptors and waits in virtual time instead."""

    def __init__(self, pause: Pause) -> None:
        super().__init__()
        self._pause = pause

    def select(self, timeout: float | None = None) -> Events:
        if not (ready := self._poll()):
            self._pause(timeout)
            ready = self._poll()
        return ready

    def _poll(self) -> Events:
        return super().select(0) if self.get_map() else []  # Windows rejects a poll without sockets.


class VirtualLoop(asyncio.SelectorEventLoop):
    _scheduled: list[asyncio.TimerHandle]

    def __init__(self, clock: Clock, pause: Pause) -> None:
        super().__init__(_PausingSelector(self._pause_until_timer))
        self._clock = clock
        self._pause = pause

    def _skip_self_pipe(self) -> None:
        """Do nothing. asyncio's socket pair only wakes a loop that blocks in real time."""

    _make_self_pipe = _write_to_self = _close_self_pipe = _skip_self_pipe

    def _pause_until_timer(self, timeout_s: float | None) -> None:
        """Pause until the first timer. asyncio limits its own timeout to a day, which would interrupt longer skips."""
        self._pause(self._scheduled[0].when() - self.time() if timeout_s else timeout_s)

    def time(self) -> float:
        return self._clock.monotonic()

    def run_until_complete(self, future: Any) -> Any:
        try:
            return super().run_until_complete(future)
        finally:
            # A kill during the first pause leaves a coroutine of `Runner.close` unstarted, about which Python warns.
            if inspect.iscoroutine(future) and inspect.getcoroutinestate(future) == inspect.CORO_CREATED:
                future.close()

    def run_in_executor(
        self,
        executor: Any,  # noqa: ARG002 - the function runs inline
        func: Callable[[*Ts], T],
        *args: *Ts,
    ) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()
        try:
            with switch_loop(None):  # As in a thread, the function sees no loop. Django's ORM checks that.
                future.set_result(func(*args))
        # Pass every exception on to the awaiting code.
        except Exception as error:  # noqa: BLE001
            future.set_exception(error)
        return future
