"""Tests for supervisor startup failures."""

import sys

import pytest

from quorate.supervise.lease import StopPolicy
from quorate.supervise.supervisor import supervise
from tests.quorate.supervise.candidate import boottime_s


class FakeLease:
    fence = 1
    has_ended = is_released = False

    @property
    def trusted_until(self) -> float:
        return boottime_s() + 60

    def release(self) -> None:
        self.is_released = True


def test_watchdog_start_failure_raises_and_releases_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/bin/false")
    lease = FakeLease()
    with pytest.raises(ChildProcessError, match="did not start"):
        supervise(lambda: lease, ["true"], StopPolicy(1, 1), {}, print)
    assert lease.is_released
