"""One attempt in a simulated cluster: the context its handler sees, and the strand it runs on.

Law: the context is the production class; a clock, a bell and notices of virtual time are all that is put into it. Every
use of it that can wait or change its answer is a touch: the world may go on there.
"""

from collections.abc import Callable
from typing import Any, Protocol

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import Clock
from quorate.netsim.world.clock import VirtualClock
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING, StagedHandle, TaskRequestBuilder
from quorate.node.handlers.signals import CancellationSignal, SignalNotifier
from quorate.scheduling.model.task import Attempt, AttemptOutcome
from quorate.testing.lockstep import LockstepThread, PeerDied
from quorate.testing.loop import VirtualLoop


class HandlerScheduler(Protocol):
    """What lets a handler wait."""

    @property
    def peer(self) -> str: ...

    @property
    def clock(self) -> Clock: ...

    def check_may_act(self) -> None:
        """Raises WrongThread, PeerDied."""

    def pause(self, seconds: float | None) -> None:
        """Called on the handler's strand: until so much virtual time has passed, or somebody wakes it."""

    def pause_loop(self, seconds: float | None) -> None:
        """The same for an event loop, which may still turn (but not wait) to unwind its tasks when its peer has
        died."""

    def wake(self) -> None:
        """Called by the world: what it waits for may have come."""

    def send_request(self, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """The peer is asked in its next turn; `reply` is called by the world."""


class VirtualChannel:
    """To the handler's own peer, in virtual time."""

    def __init__(self, bell: SignalNotifier, pauses: HandlerScheduler) -> None:
        self._waker = bell
        self._scheduler = pauses

    def call(self, question: RpcRequest) -> RpcResponse:
        answers: list[RpcResponse] = []
        self._scheduler.check_may_act()
        self._scheduler.send_request(question, answers.append)
        self._waker.wait_until(lambda: bool(answers), None)
        return answers[0]


class VirtualWaker(SignalNotifier):
    """Waits in virtual time."""

    __slots__ = ("_scheduler",)

    def __init__(self, pauses: HandlerScheduler) -> None:
        super().__init__()
        self._scheduler = pauses

    def notify(self) -> None:
        super().notify()
        self._scheduler.wake()

    def wait_until(self, predicate: Callable[[], bool], timeout_s: float | None) -> bool:
        clock = self._scheduler.clock
        ends_at = float("inf") if timeout_s is None else clock.monotonic() + timeout_s
        self._scheduler.pause(0.0)
        while not predicate():
            left_s = ends_at - clock.monotonic()
            if left_s <= 0:
                return False
            self._scheduler.pause(None if timeout_s is None else left_s)
        return True


class VirtualSignal(CancellationSignal):
    """Looking at it is a touch: a handler that only looks lets time pass."""

    __slots__ = ("_scheduler",)

    def __init__(self, bell: SignalNotifier, pauses: HandlerScheduler) -> None:
        super().__init__(bell)
        self._scheduler = pauses

    def __bool__(self) -> bool:
        self._scheduler.pause(0.0)
        return self.reason != ""

    def is_set(self) -> bool:
        return bool(self)

    def wait(self, timeout: float | None = None) -> bool:
        return self._notifier.wait_until(lambda: self.reason != "", timeout)


class VirtualContext(Context):
    __slots__ = ("_scheduler",)

    def __init__(self, attempt: Attempt, pauses: HandlerScheduler) -> None:
        super().__init__(attempt, DEFAULT_STAGING, pauses.clock)
        self._scheduler = pauses
        self.notifier = VirtualWaker(pauses)
        self.channel = VirtualChannel(self.notifier, pauses)
        self.cancelled = VirtualSignal(self.notifier, pauses)
        self.lost = VirtualSignal(self.notifier, pauses)

    @property
    def peer(self) -> str:
        return self._scheduler.peer

    def check_may_act(self) -> None:
        """Raises WrongThread, PeerDied."""
        self._scheduler.check_may_act()

    def wake(self) -> None:
        """Called by the world: what the handler waits for may have come."""
        self._scheduler.wake()

    def loop_factory(self) -> VirtualLoop:
        return VirtualLoop(self._scheduler.clock, self._scheduler.pause_loop)

    def submit(self, handler: str | TaskRequestBuilder, /, *args: Any, **kwargs: Any) -> StagedHandle:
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


class VirtualAttempt:
    """peer: where. `strand` runs `body(self)`; `wake_after` and `step_s` are the world's: when to go on, and how long a
    touch takes."""

    def __init__(
        self,
        attempt: Attempt,
        peer: str,
        clock: VirtualClock,
        body: "Callable[[VirtualAttempt], None]",
        wake_after: "Callable[[VirtualAttempt, float], None]",
        step_s: Callable[[], float],
        ask: "Callable[[VirtualAttempt, RpcRequest, Callable[[RpcResponse], None]], None]",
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
        """Set on the strand, when the handler has ended."""
        self.is_reported = False
        """Its ending was told without waiting for it; whatever comes later is discarded."""
        self.pause_count = 0
        """Numbers its pauses: a wake-up for an older one comes too late."""
        self._wake_after = wake_after
        self._step_s = step_s
        self._send_request = ask

    def check_may_act(self) -> None:
        self.thread.check_thread()
        if self.thread.is_dead:
            raise PeerDied

    def pause(self, seconds: float | None) -> None:
        """The least pause is a step, so that nothing spins while time stands still."""
        self.check_may_act()
        self.pause_count += 1
        if seconds is not None:
            self._wake_after(self, max(seconds, self._step_s()))
        self.thread.park()

    def pause_loop(self, seconds: float | None) -> None:
        if not self.thread.is_dead or seconds is None or seconds > 0:
            self.pause(seconds)

    def send_request(self, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        self._send_request(self, question, reply)

    def wake(self) -> None:
        if self.has_started and not self.thread.ended:
            self._wake_after(self, 0.0)
