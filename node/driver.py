"""Drive `Peer.step()` from the asyncio event loop.

Invariant: all input from one loop iteration results in a single step, and the next step is scheduled no later than
`Peer.wake_at()`.
"""

import asyncio
from collections.abc import Callable

from quorate.consensus.peer import Peer

MIN_SLEEP_S = 0.0005
"""Minimum timer delay, which prevents busy looping when the peer requests an immediate step."""


class EventLoopDriver:
    """Schedules a peer's steps. Call `wake()` after every input.

    An exception in a step is fatal: the driver stops and calls `on_error` once.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, peer: Peer, on_error: Callable[[BaseException], None]) -> None:
        self._loop = loop
        self._peer = peer
        self._on_error = on_error
        self._step_scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")
        self._stopped = False

    def wake(self) -> None:
        if not self._step_scheduled and not self._stopped:
            self._step_scheduled = True
            self._loop.call_soon(self._step)

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _step(self) -> None:
        self._step_scheduled = False
        if self._stopped:
            return
        try:
            self._peer.step()
        except Exception as error:  # noqa: BLE001 - any error may leave the peer's state inconsistent
            self.stop()
            self._on_error(error)
            return
        self._schedule_timer(self._peer.wake_at())

    def _schedule_timer(self, wake_at: float) -> None:
        """Set the timer for the next `Peer.step()` call.

        An existing timer that fires earlier than necessary is kept, because an extra call is harmless.
        """
        if wake_at >= self._timer_at and self._timer is not None:
            return
        if self._timer is not None:
            self._timer.cancel()
        if wake_at == float("inf"):
            self._timer = None
            self._timer_at = wake_at
            return
        delay_s = max(MIN_SLEEP_S, wake_at - self._peer.now())
        self._timer_at = wake_at
        self._timer = self._loop.call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_at = float("inf")
        self.wake()
