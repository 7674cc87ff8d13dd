"""Deadlines and cancellation signals for running handlers.

Invariants:
- Remaining time is measured with the monotonic clock. The cluster's time is read once, when the deadline is created.
- A signal is set at most once, by the runtime, and is never cleared. Setting it does not block, and any thread can
  read it.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

from quorate.consensus.protocol.ports import Clock
from quorate.conversion.durations import Duration, to_seconds
from quorate.scheduling.model.task import Attempt

NO_LIMIT_S = float("inf")
LOST_GRACE_S = 3.0
"""A handler is stopped when its worker has run without a lease for this long. An election takes less."""
LEASE_POLL_S = 0.05
"""Interval at which an attempt that waits for the renewal of an expired lease checks it."""


class Deadline:
    """The time by which an attempt must finish: the earlier of the attempt timeout and the task deadline."""

    __slots__ = ("_clock", "_ends_at", "_ends_wall_ms")

    def __init__(self, attempt: Attempt, started_at: float, clock: Clock, wall_ms: int) -> None:
        now = clock.monotonic()
        limits_ms = [attempt.timeout_ms] if attempt.timeout_ms else []
        if attempt.deadline_ms:
            limits_ms.append(attempt.deadline_ms - wall_ms + round((now - started_at) * 1000))
        self._ends_at = started_at + min(limits_ms) / 1000 if limits_ms else NO_LIMIT_S
        self._ends_wall_ms = wall_ms + (self._ends_at - now) * 1000
        self._clock = clock

    @property
    def remaining_s(self) -> float:
        """Seconds remaining. The value is never negative, and is `inf` if there is no limit."""
        return max(0.0, self._ends_at - self._clock.monotonic())

    @property
    def at(self) -> datetime | None:
        """The deadline in UTC according to the cluster's clock, or None if there is no limit."""
        return None if self._ends_at == NO_LIMIT_S else datetime.fromtimestamp(self._ends_wall_ms / 1000, UTC)


class SignalNotifier:
    """Wakes the threads that wait on an attempt's `cancelled` or `lost` signal.

    The condition variable is created on first use.
    """

    __slots__ = ("_condition", "_listeners", "has_given_up", "is_interrupted", "is_watched", "lock")

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.is_watched = False
        """Whether the handler has looked at a signal, and is therefore expected to stop by itself."""
        self.has_given_up = False
        """Whether the handler has acted on an expired lease, so that the attempt ends even if the lease is renewed."""
        self.is_interrupted = False
        """Whether the handler was sent `Interrupted` or, if it is async, a cancellation."""
        self._condition: threading.Condition | None = None
        self._listeners: tuple[Callable[[], None], ...] = ()

    def create_sibling(self) -> "SignalNotifier":
        """Create a notifier of the same kind, for an inline step."""
        return SignalNotifier()

    def notify(self) -> None:
        """Wake all waiters and call the listeners. The caller must hold `lock`."""
        if self._condition is not None:
            self._condition.notify_all()
        for listener in self._listeners:
            listener()

    def wait_until(self, predicate: Callable[[], bool], timeout_s: float | None) -> bool:
        with self.lock:
            if self._condition is None:
                self._condition = threading.Condition(self.lock)
            return self._condition.wait_for(predicate, timeout_s)

    def add_listener(self, listener: Callable[[], None]) -> None:
        """Add a callback for signals. It runs under the lock, so it must not block or set a signal."""
        with self.lock:
            self._listeners += (listener,)

    @contextlib.contextmanager
    def listening(self, listener: Callable[[], None]) -> Iterator[None]:
        """Add a listener for the duration of a block."""
        self.add_listener(listener)
        try:
            yield
        finally:
            with self.lock:
                self._listeners = tuple([each for each in self._listeners if each is not listener])


class CancellationSignal:
    """A one-time signal similar to `threading.Event`. It is truthy once set.

    Attributes:
        reason: "cancelled", "timeout", "draining" or "lost". Empty until the signal is set.
    """

    __slots__ = ("_notifier", "reason")

    def __init__(self, notifier: SignalNotifier) -> None:
        self._notifier = notifier
        self.reason = ""

    def create_sibling(self, notifier: SignalNotifier) -> "CancellationSignal":
        """Create an unset signal of the same kind, for an inline step. For internal use."""
        return type(self)(notifier)

    def __bool__(self) -> bool:
        self._notifier.is_watched = True
        return self.reason != ""

    def is_set(self) -> bool:
        """Return whether the signal is set."""
        return bool(self)

    def wait(self, timeout: Duration | None = None) -> bool:
        """Block until the signal is set.

        Args:
            timeout: Maximum seconds to wait. None waits indefinitely.

        Returns:
            True if the signal is set, or False on timeout.
        """
        return self._notifier.wait_until(self.is_set, to_seconds(timeout))

    def set(self, reason: str) -> None:
        """Set the signal, unless it is already set. The worker pool calls this method."""
        with self._notifier.lock:
            if self.reason:
                return
            self.reason = reason
            self._notifier.notify()


class LeaseSignal(CancellationSignal):
    """A `lost` signal that also consults the clock whenever it is read.

    The worker sets the signal from another thread when the lease expires. That thread may run later than the handler,
    for example after the process was frozen.
    """

    __slots__ = ("_is_notified", "_reason", "_remaining_s")

    def __init__(self, notifier: SignalNotifier, remaining_s: Callable[[], float]) -> None:
        self._reason = ""
        super().__init__(notifier)
        self._remaining_s = remaining_s
        self._is_notified = False

    def create_sibling(self, notifier: SignalNotifier) -> "LeaseSignal":
        return LeaseSignal(notifier, self._remaining_s)

    @property
    def reason(self) -> str:
        if not self._reason and self._remaining_s() <= 0:
            self._reason = "lost"
        return self._reason

    @reason.setter
    def reason(self, reason: str) -> None:
        self._reason = reason

    def set(self, reason: str) -> None:
        with self._notifier.lock:
            if not self._is_notified:
                self._reason = reason
                self._is_notified = True
                self._notifier.notify()
