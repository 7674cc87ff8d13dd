"""How long an attempt still has.

Law: counted by the monotonic clock; the wall clock is looked at once, when it is first asked for.

What a running handler can be told: that its task was cancelled, that its peer can no longer vouch for it.

Law: told once, by the loop thread, seen by any thread, never taken back. Telling never blocks.
"""

import threading
from collections.abc import Callable
from datetime import UTC, datetime

from quorate.consensus.protocol.ports import Clock
from quorate.scheduling.model.task import Attempt

NO_LIMIT_S = float("inf")


class Deadline:
    """When the attempt must have ended: the earlier of its own timeout and the deadline of its task."""

    __slots__ = ("_clock", "_ends_at", "_ends_wall_ms")

    def __init__(self, attempt: Attempt, began_at: float, clock: Clock) -> None:
        wall_ms, now = clock.wall_ms(), clock.monotonic()
        limits_ms = [attempt.timeout_ms] if attempt.timeout_ms else []
        if attempt.deadline_ms:
            limits_ms.append(attempt.deadline_ms - wall_ms + round((now - began_at) * 1000))
        self._ends_at = began_at + min(limits_ms) / 1000 if limits_ms else NO_LIMIT_S
        self._ends_wall_ms = wall_ms + (self._ends_at - now) * 1000
        self._clock = clock

    @property
    def remaining_s(self) -> float:
        """Seconds left by the monotonic clock, never below 0; `inf` without a limit."""
        return max(0.0, self._ends_at - self._clock.monotonic())

    @property
    def at(self) -> datetime | None:
        """The same by this machine's wall clock as it stood at the start; None without a limit."""
        return None if self._ends_at == NO_LIMIT_S else datetime.fromtimestamp(self._ends_wall_ms / 1000, UTC)


class SignalNotifier:
    """Wakes whoever waits on the notices of one attempt; costs one lock until somebody waits."""

    __slots__ = ("_condition", "_listener", "lock")

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self._condition: threading.Condition | None = None
        self._listener: Callable[[], None] | None = None

    def notify(self) -> None:
        """With `lock` held."""
        if self._condition is not None:
            self._condition.notify_all()
        if self._listener is not None:
            self._listener()

    def wait_until(self, predicate: Callable[[], bool], timeout_s: float | None) -> bool:
        with self.lock:
            if self._condition is None:
                self._condition = threading.Condition(self.lock)
            return self._condition.wait_for(predicate, timeout_s)

    def set_listener(self, listener: Callable[[], None]) -> None:
        """`listener` is called at each ring, under the lock and on the teller's thread: it may neither block nor
        tell."""
        with self.lock:
            self._listener = listener

    def clear_listener(self) -> None:
        """When this returns the listener is not running and will not be called again."""
        with self.lock:
            self._listener = None


class CancellationSignal:
    """Reads like an event: false until told. `reason`: a stable word (`cancelled`, `timeout`, `draining`, `lost`), ""
    until told."""

    __slots__ = ("_notifier", "reason")

    def __init__(self, bell: SignalNotifier) -> None:
        self._notifier = bell
        self.reason = ""

    def __bool__(self) -> bool:
        return self.reason != ""

    def is_set(self) -> bool:
        return self.reason != ""

    def wait(self, timeout: float | None = None) -> bool:
        """Blocks for up to `timeout` seconds (None: for ever); whether it was told."""
        return self._notifier.wait_until(self.is_set, timeout)

    def set(self, reason: str) -> None:
        """The first reason stays."""
        with self._notifier.lock:
            if self.reason:
                return
            self.reason = reason
            self._notifier.notify()
