"""Make `concurrent.futures.Future` objects wait in virtual time.

The standard library has no hook for this, so `attach_future` replaces the two private attributes on which a future's
methods, `concurrent.futures.wait` and `concurrent.futures.as_completed` block.
"""

import math
import threading
from concurrent.futures import Future
from typing import Any

from quorate.testing.driver import Driver


def attach_future(future: Future[Any], driver: Driver) -> None:
    """Make every wait for a new future advance the simulation."""
    future._condition = _Condition(driver)
    future._waiters = _Waiters(driver)


class _Event(threading.Event):
    def __init__(self, driver: Driver) -> None:
        super().__init__()
        self._driver = driver

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is not None:
            return self._driver.wait(self.is_set, max(0.0, timeout))
        started = self._driver.world.now
        if not self._driver.wait_up_to_limit(self.is_set):
            raise self._driver.limit_error(self._driver.world.now - started)
        return True


class _AsCompletedEvent(_Event):
    """The event of `as_completed`, which computes each remaining timeout from the real clock."""

    _deadline: float | None = None

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is None:
            return super().wait()
        if self._deadline is None:
            # Rounding up removes the real time that has already passed, which would make the run irreproducible.
            self._deadline = self._driver.world.now + math.ceil(timeout * 10) / 10
        if not super().wait(self._deadline - self._driver.world.now):
            raise TimeoutError("some futures did not finish in time")
        return True


class _Condition(threading.Condition):
    def __init__(self, driver: Driver) -> None:
        super().__init__()
        self._is_done = _Event(driver)

    def wait(self, timeout: float | None = None) -> bool:
        self.release()
        try:
            return self._is_done.wait(timeout)
        finally:
            self.acquire()

    def notify_all(self) -> None:
        self._is_done.set()


class _Waiters(list[Any]):
    def __init__(self, driver: Driver) -> None:
        super().__init__()
        self._driver = driver

    def append(self, waiter: Any) -> None:
        if not isinstance(waiter.event, _Event):
            waiter.event = (_AsCompletedEvent if "AsCompleted" in type(waiter).__name__ else _Event)(self._driver)
        super().append(waiter)
