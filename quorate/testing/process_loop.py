"""The asyncio event loop of a simulated process: a peer, or the test's clients.

Invariants:
- The loop has no thread and no selector. The simulation runs its callbacks, and its timers follow the host's clock.
- No callback runs while the host is frozen.
- An exception in a callback propagates to the simulation instead of being logged.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any, TypeVarTuple

from quorate.netsim.world.clock import VirtualClock
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.timeline import periodic
from quorate.netsim.world.world import World
from quorate.node.invocation.event_loops import switch_loop

Ts = TypeVarTuple("Ts")


class ProcessLoop(asyncio.BaseEventLoop, ABC):
    """An event loop on the given host, or with None on a host that has a perfect clock and never freezes."""

    def __init__(self, world: World, host: SimHost | None) -> None:
        super().__init__()
        self.set_debug(False)
        self._world = world
        self._host = host
        self.clock = VirtualClock(world) if host is None else host.clock
        self._callbacks: deque[asyncio.Handle] = deque()
        self._is_scheduled = False
        self._is_stopped = False
        self._error: BaseException | None = None

    def time(self) -> float:
        return self.clock.monotonic()

    def call_soon(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._enqueue(handle)
        return handle

    def call_at(
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        if not self._is_stopped:
            enqueue = self._enqueue_periodic if self.is_periodic(callback) else self._enqueue
            self._world.after(self.clock.world_time(when) - self._world.now, enqueue, handle)
        return handle

    @abstractmethod
    def is_periodic(self, callback: Callable[..., object]) -> bool:
        """Return whether skipping idle time may postpone a timer that is being set."""

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "handle" in context:
            self._error = context["exception"]
        elif "exception" in context and not self._is_stopped:
            super().call_exception_handler(context)

    def is_running(self) -> bool:
        return asyncio._get_running_loop() is self

    def is_closed(self) -> bool:
        return self._is_stopped

    def close(self) -> None:
        """Cancel all tasks and let them finish now, so that the garbage collector does not run their cleanup later."""
        self._is_stopped = True
        while tasks := asyncio.all_tasks(self):
            for task in tasks:
                task.cancel()
            self.run_pending()

    def __del__(self) -> None:
        """Do nothing, because the loop holds no operating system resources."""

    def _enqueue(self, handle: asyncio.Handle) -> None:
        if handle.cancelled():
            return
        self._callbacks.append(handle)
        if not self._is_scheduled and not self._is_stopped:
            self._is_scheduled = True
            self._world.after(0.0, self._step)

    @periodic
    def _enqueue_periodic(self, handle: asyncio.Handle) -> None:
        self._enqueue(handle)

    def _step(self) -> None:
        if self._is_stopped:
            return
        if self._host is not None and self._host.frozen:
            self._host.held_inputs.append(lambda _peer: self._step())
            return
        self._is_scheduled = False
        self.run_pending()

    def run_pending(self) -> None:
        """Run callbacks until none is ready, without advancing the simulation."""
        if not self._callbacks:
            return
        with switch_loop(self):
            while self._callbacks:
                handle = self._callbacks.popleft()
                if not handle.cancelled():
                    handle._run()
                error = self._error
                self._error = None
                if error is not None and not self._is_stopped:
                    raise error
