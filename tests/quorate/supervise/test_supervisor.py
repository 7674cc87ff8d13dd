"""Tests for supervisor startup failures."""

import sys

import pytest

from quorate.supervise import StopPolicy, run_once
from tests.quorate.supervise.candidate import boottime_s


class FakeLease:
    fence = 1
    is_released = False

    def trusted_until(self) -> float:
        return boottime_s() + 60

    def is_lost(self) -> bool:
        return False

    def release(self) -> None:
        self.is_released = True


def test_watchdog_start_failure_raises_and_releases_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/bin/false")
    lease = FakeLease()
    with pytest.raises(ChildProcessError, match="did not start"):
        run_once(lambda: lease, ["true"], StopPolicy(1, 1), {}, print)
    assert lease.is_released
