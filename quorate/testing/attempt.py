"""A task attempt in a simulated cluster: its handler context and its thread.

The handler gets the same context class as in production, but its clock, waits and cancellation signal use virtual time.
Whenever the handler waits or checks for a change through that context, it pauses and lets the simulation run.
"""

from abc import abstractmethod
from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from quorate.connections.callers import TASK_FINDERS
from quorate.consensus.protocol.handler_rpc import GetDefaults, RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import Clock
from quorate.conversion.durations import Duration, to_seconds
from quorate.node.handlers.context import Context, current_or_none
from quorate.node.handlers.effects import DEFAULT_STAGING, StagedHandle, TaskRequestBuilder
from quorate.node.handlers.signals import CancellationSignal, SignalNotifier
from quorate.node.invocation.interruption import Interruption, grace_s
from quorate.scheduling.model.task import Attempt
from quorate.testing.lockstep import LockstepThread
from quorate.testing.loop import VirtualLoop

P = ParamSpec("P")
R = TypeVar("R")

STEP_S = (0.00001, 0.0002)
"""Minimum and maximum virtual seconds that pass each time a handler yields to the simulation."""


class VirtualAttempt(LockstepThread):
    """A task attempt on its own thread, which takes turns with the simulation's thread.

    Attributes:
        stopped_at: The time at which the handler was asked to stop.
        pause_count: Identifies the current pause, so that wake-ups for earlier pauses are ignored.
    """

    loop_class: type[VirtualLoop] = VirtualLoop

    def __init__(self, attempt: Attempt, peer: str, clock: Clock) -> None:
        super().__init__(f"handler {attempt.handler} of task {attempt.task} on peer {peer}")
        self.attempt = attempt
        self.peer = peer
        self.clock = clock
        self.context = VirtualContext(self)
        self.has_started = False
        self.stopped_at = float("inf")
        self.pause_count = 0

    @abstractmethod
    def resume_after(self, delay_s: float, at_least_s: tuple[float, float] | None = None) -> None:
        """End the current pause after a delay, or after a random time within `at_least_s` if that is longer."""

    @abstractmethod
    def send_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None: ...

    def pause(self, seconds: float | None) -> None:
        """Suspend the handler's thread until `seconds` of virtual time have passed or `wake` is called.

        Even a zero-second pause takes some virtual time, so a busy loop cannot halt the clock.
        """
        self.check_may_act()
        self.pause_count += 1
        if seconds is not None:
            self.resume_after(seconds, STEP_S)
        self.park()
        self.interrupt_if_overdue()

    def interrupt_if_overdue(self) -> None:
        if self.clock.monotonic() - self.stopped_at >= grace_s(self.context):
            Interruption(self.context).raise_on_return()

    def pause_loop(self, seconds: float | None) -> None:
        """Suspend an async handler's event loop. After a kill, the loop needs zero-second pauses for its cleanup."""
        if not self.is_dead or seconds is None or seconds > 0:
            self.pause(seconds)

    def wake(self) -> None:
        """Resume the handler so that it checks its wait condition again."""
        if self.has_started and not self.ended:
            self.resume_after(0.0)

    def call(self, request: RpcRequest) -> RpcResponse:
        """Implement the RPC link from the handler to its peer."""
        responses: list[RpcResponse] = []
        if self.is_current or not isinstance(request, GetDefaults):  # Any thread may read these, to submit tasks.
            self.check_may_act()
        self.send_request(request, responses.append)
        if not responses:
            self.context.notifier.wait_until(lambda: bool(responses), None)
        return responses[0]


class VirtualWaker(SignalNotifier):
    """Blocks a handler in virtual time until a condition holds."""

    __slots__ = ("run",)

    def __init__(self, run: VirtualAttempt) -> None:
        super().__init__()
        self.run = run

    def create_sibling(self) -> "VirtualWaker":
        return VirtualWaker(self.run)

    def notify(self) -> None:
        super().notify()
        self.run.wake()

    def wait_until(self, predicate: Callable[[], bool], timeout_s: float | None) -> bool:
        clock = self.run.clock
        ends_at = float("inf") if timeout_s is None else clock.monotonic() + timeout_s
        self.run.pause(0.0)
        while not predicate():
            remaining_s = ends_at - clock.monotonic()
            if remaining_s <= 0:
                return False
            self.run.pause(None if timeout_s is None else remaining_s)
        return True


class VirtualSignal(CancellationSignal):
    """A cancellation signal that lets the simulation run each time a handler checks it.

    Otherwise, a handler that polls the signal in a loop would keep virtual time from advancing.
    """

    __slots__ = ()
    _notifier: VirtualWaker

    def __bool__(self) -> bool:
        self._notifier.is_watched = True
        self._notifier.run.pause(0.0)
        return self.reason != ""

    def wait(self, timeout: Duration | None = None) -> bool:
        self._notifier.is_watched = True
        return self._notifier.wait_until(lambda: self.reason != "", to_seconds(timeout))


def _after_pause(method: Callable[Concatenate[Context, P], R]) -> Callable[Concatenate["VirtualContext", P], R]:
    @wraps(method)
    def call(context: "VirtualContext", /, *args: P.args, **kwargs: P.kwargs) -> R:
        context.run.pause(0.0)
        return method(context, *args, **kwargs)

    return call


class VirtualContext(Context):
    __slots__ = ("peer_clock", "run")

    def __init__(self, run: VirtualAttempt) -> None:
        self.run = self.link = run
        super().__init__(run.attempt, DEFAULT_STAGING, run.clock)

    def begin_attempt(self, attempt: Attempt) -> None:
        self._clock = self.peer_clock = self.run.clock
        super().begin_attempt(attempt)
        self.notifier = VirtualWaker(self.run)
        self.cancelled = VirtualSignal(self.notifier)
        self.lost = VirtualSignal(self.notifier)

    def describe(self) -> str:
        """Name the running code, for the description of a crash point."""
        if self.origin is not None:
            return f"step {self.handler} of workflow {self.origin.handler}"
        return f"{'task' if self.workflow is None else 'workflow'} {self.handler}"

    def find_stop_reason(self) -> str:
        # An attempt that ends with its peer has not failed, so it must not be logged as a failure.
        return "lost" if self.run.is_dead else super().find_stop_reason()

    def loop_factory(self) -> VirtualLoop:
        return self.run.loop_class(self.run.clock, self.run.pause_loop)

    def submit(self, handler: str | TaskRequestBuilder[...], /, *args: Any, **kwargs: Any) -> StagedHandle:
        if self.run.is_current:
            self.run.pause(0.0)
        return super().submit(handler, *args, **kwargs)

    put = _after_pause(Context.put)
    delete = _after_pause(Context.delete)
    checkpoint = _after_pause(Context.checkpoint)
    event = _after_pause(Context.event)
    now = _after_pause(Context.now)


def _find_calling_task() -> str:
    return context.task if isinstance(context := current_or_none(), VirtualContext) else ""


TASK_FINDERS.append(_find_calling_task)
