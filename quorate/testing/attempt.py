"""A task attempt in a simulated cluster: its handler context and its thread.

The handler gets the same context class as in production, but its clock, waits and cancellation signal use virtual time.
Whenever the handler waits or checks for a change through that context, it pauses and lets the simulation run.
"""

import contextlib
from collections.abc import Callable
from datetime import datetime
from typing import Any, Protocol

from quorate.connections.callers import TASK_FINDERS
from quorate.consensus.protocol.handler_rpc import GetDefaults, RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import Clock
from quorate.conversion.durations import Duration, to_seconds
from quorate.node.handlers.context import Context, current_or_none
from quorate.node.handlers.effects import DEFAULT_STAGING, StagedHandle, TaskRequestBuilder
from quorate.node.handlers.signals import CancellationSignal, SignalNotifier
from quorate.node.workers.interruption import Interruption, grace_s
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed
from quorate.testing.lockstep import LockstepThread, PeerDied, WrongThreadError
from quorate.testing.loop import VirtualLoop


class HandlerScheduler(Protocol):
    """Suspends and resumes a handler in virtual time."""

    @property
    def peer(self) -> str: ...

    @property
    def clock(self) -> Clock: ...

    @property
    def is_dead(self) -> bool:
        """Whether the handler's peer was killed."""

    def check_may_act(self) -> None:
        """Check that the handler may continue.

        Raise `WrongThreadError` if called from another thread, or `PeerDied` if the handler's peer was killed.
        """

    def pause(self, seconds: float | None) -> None:
        """Suspend the handler's thread until `seconds` of virtual time have passed or `wake` is called."""

    def pause_loop(self, seconds: float | None) -> None:
        """Suspend an async handler's event loop in virtual time.

        If the handler's peer has been killed, pausing raises `PeerDied`. Zero-second pauses are exempt, because the
        event loop needs them to clean up its asyncio tasks.
        """

    def wake(self) -> None:
        """Resume the handler so that it checks its wait condition again."""

    def send_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Deliver a handler's request to its peer in the next simulation step.

        The peer's response is passed to the `reply` callback, which runs on the simulation's thread.
        """


class VirtualChannel:
    """The RPC channel from a handler to its peer, in virtual time."""

    def __init__(self, waker: SignalNotifier, scheduler: HandlerScheduler) -> None:
        self._waker = waker
        self._scheduler = scheduler

    def call(self, request: RpcRequest) -> RpcResponse:
        responses: list[RpcResponse] = []
        try:
            self._scheduler.check_may_act()
        except WrongThreadError:
            if not isinstance(request, GetDefaults):  # This is a local read, so any thread can submit tasks.
                raise
        self._scheduler.send_request(request, responses.append)
        if not responses:
            self._waker.wait_until(lambda: bool(responses), None)
        return responses[0]


class VirtualWaker(SignalNotifier):
    """Blocks a handler in virtual time until a condition holds."""

    __slots__ = ("_scheduler",)

    def __init__(self, scheduler: HandlerScheduler) -> None:
        super().__init__()
        self._scheduler = scheduler

    def notify(self) -> None:
        super().notify()
        self._scheduler.wake()

    def wait_until(self, predicate: Callable[[], bool], timeout_s: float | None) -> bool:
        clock = self._scheduler.clock
        ends_at = float("inf") if timeout_s is None else clock.monotonic() + timeout_s
        self._scheduler.pause(0.0)
        while not predicate():
            remaining_s = ends_at - clock.monotonic()
            if remaining_s <= 0:
                return False
            self._scheduler.pause(None if timeout_s is None else remaining_s)
        return True


class VirtualSignal(CancellationSignal):
    """A cancellation signal that lets the simulation run each time a handler checks it.

    Otherwise, a handler that polls the signal in a loop would keep virtual time from advancing.
    """

    __slots__ = ("_scheduler",)

    def __init__(self, waker: SignalNotifier, scheduler: HandlerScheduler) -> None:
        super().__init__(waker)
        self._scheduler = scheduler

    def __bool__(self) -> bool:
        self._notifier.is_watched = True
        self._scheduler.pause(0.0)
        return self.reason != ""

    def is_set(self) -> bool:
        return bool(self)

    def wait(self, timeout: Duration | None = None) -> bool:
        self._notifier.is_watched = True
        return self._notifier.wait_until(lambda: self.reason != "", to_seconds(timeout))


class VirtualContext(Context):
    __slots__ = ("_scheduler", "peer_clock")

    def __init__(self, attempt: Attempt, scheduler: HandlerScheduler) -> None:
        super().__init__(attempt, DEFAULT_STAGING, scheduler.clock)
        self._scheduler = scheduler
        self.peer_clock = scheduler.clock
        self.notifier = VirtualWaker(scheduler)
        self.channel = VirtualChannel(self.notifier, scheduler)
        self.cancelled = VirtualSignal(self.notifier, scheduler)
        self.lost = VirtualSignal(self.notifier, scheduler)

    @property
    def peer(self) -> str:
        return self._scheduler.peer

    def describe(self) -> str:
        """Name the running code, for the description of a crash point."""
        if self.origin is not None:
            return f"step {self.handler} of workflow {self.origin.handler}"
        return f"{'task' if self.workflow is None else 'workflow'} {self.handler}"

    def find_stop_reason(self) -> str:
        # An attempt that ends with its peer has not failed, so it must not be logged as a failure.
        return "lost" if self._scheduler.is_dead else super().find_stop_reason()

    def check_may_act(self) -> None:
        """Check that the handler may continue.

        Raise `WrongThreadError` if called from another thread, or `PeerDied` if the handler's peer was killed.
        """
        self._scheduler.check_may_act()

    def wake(self) -> None:
        """Resume the handler so that it checks its wait condition again."""
        self._scheduler.wake()

    def loop_factory(self) -> VirtualLoop:
        return VirtualLoop(self._scheduler.clock, self._scheduler.pause_loop)

    def now(self) -> datetime:
        self._scheduler.pause(0.0)
        return super().now()

    def submit(self, handler: str | TaskRequestBuilder[...], /, *args: Any, **kwargs: Any) -> StagedHandle:
        with contextlib.suppress(WrongThreadError):
            self._scheduler.pause(0.0)
        return super().submit(handler, *args, **kwargs)

    def put(self, key: str, value: Any, *, expect: int | None = None, namespace: str | None = None) -> None:
        self._scheduler.pause(0.0)
        super().put(key, value, expect=expect, namespace=namespace)

    def delete(self, key: str, *, expect: int | None = None, namespace: str | None = None) -> None:
        self._scheduler.pause(0.0)
        super().delete(key, expect=expect, namespace=namespace)

    def checkpoint(self, state: Any, *, final: bool = False) -> int:
        self._scheduler.pause(0.0)
        return super().checkpoint(state, final=final)

    def event(self, name: str, data: Any = None) -> None:
        self._scheduler.pause(0.0)
        super().event(name, data)


def _find_calling_task() -> str:
    return context.task if isinstance(context := current_or_none(), VirtualContext) else ""


TASK_FINDERS.append(_find_calling_task)


class VirtualAttempt:
    """A task attempt that runs `body` on its own thread, which takes turns with the simulation's thread.

    `wake_after` schedules when the thread resumes. `step_s` returns the minimum virtual time that passes each time the
    thread yields to the simulation.
    """

    def __init__(
        self,
        attempt: Attempt,
        peer: str,
        clock: Clock,
        body: "Callable[[VirtualAttempt], None]",
        wake_after: "Callable[[VirtualAttempt, float], None]",
        step_s: Callable[[], float],
        send_request: "Callable[[VirtualAttempt, RpcRequest, Callable[[RpcResponse], None]], None]",
    ) -> None:
        self.attempt = attempt
        self.peer = peer
        self.clock = clock
        self.context = VirtualContext(attempt, self)
        self.thread = LockstepThread(
            f"handler {attempt.handler} of task {attempt.task} on peer {peer}", lambda: body(self)
        )
        self.has_started = False
        self.outcome: AttemptOutcome | None = None
        """The attempt's outcome, which is None until the handler has returned or raised."""
        self.timeout: Failed | None = None
        """The failure of an attempt that has timed out, which replaces the handler's own outcome."""
        self.journal_length = 0
        """The length of a workflow's journal when the attempt first read it."""
        self.stopped_at = float("inf")
        """The time at which the handler was asked to stop."""
        self.pause_count = 0
        """Identifies the current pause, so that wake-ups for earlier pauses are ignored."""
        self._wake_after = wake_after
        self._step_s = step_s
        self._send_request = send_request

    @property
    def is_dead(self) -> bool:
        return self.thread.is_dead

    def check_may_act(self) -> None:
        self.thread.check_thread()
        if self.thread.is_dead:
            raise PeerDied

    def pause(self, seconds: float | None) -> None:
        """Suspend the handler.

        Even a zero-second pause takes some virtual time, so a busy loop cannot halt the clock.
        """
        self.check_may_act()
        self.pause_count += 1
        if seconds is not None:
            self._wake_after(self, max(seconds, self._step_s()))
        self.thread.park()
        if self.clock.monotonic() - self.stopped_at >= grace_s(self.context):
            Interruption(self.context).raise_on_return()

    def pause_loop(self, seconds: float | None) -> None:
        if not self.thread.is_dead or seconds is None or seconds > 0:
            self.pause(seconds)

    def send_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        self._send_request(self, request, reply)

    def wake(self) -> None:
        if self.has_started and not self.thread.ended:
            self._wake_after(self, 0.0)
