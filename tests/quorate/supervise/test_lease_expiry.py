"""Tests that a supervised child process is killed before its lease expires.

This must hold even if the supervisor fails, or the separate watchdog process that enforces the deadline does.

In these tests, the child ignores SIGTERM, starts a detached daemon, and writes a timestamp to a file every millisecond.
Each test compares the last timestamp with the lease deadline.
"""

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.polling import eventually
from tests.quorate.supervise.candidate import boottime_s
from tests.quorate.supervise.processes import TIMEOUT_S, WRITER, Candidate, is_alive


@pytest.fixture
def stubborn(tmp_path: Path) -> Iterator[Candidate]:
    candidate = Candidate(tmp_path, sys.executable, "-S", WRITER, str(tmp_path), "ignore-term", "daemon")
    try:
        candidate.wait_for_writers(2)
        yield candidate
    finally:
        candidate.close()


def assert_all_dead_in_time(candidate: Candidate) -> None:
    eventually(
        lambda: not any(map(is_alive, candidate.writer_pids)), TIMEOUT_S, "the end of the command and its descendants"
    )
    assert candidate.last_write() < candidate.lease_deadline()


def test_command_is_killed_before_unrenewed_lease_expires(stubborn: Candidate) -> None:
    (stubborn.directory / "cut").touch()
    assert stubborn.exit_code() == 75
    assert not any(map(is_alive, stubborn.writer_pids)), "the supervisor returned before its command was dead"
    assert_all_dead_in_time(stubborn)


def test_command_is_stopped_when_lease_is_revoked(stubborn: Candidate) -> None:
    (stubborn.directory / "lost").touch()
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "the command was stopped: the lease was lost\n")
    assert_all_dead_in_time(stubborn)


def test_command_is_killed_when_supervisor_dies(stubborn: Candidate) -> None:
    stubborn.supervisor.kill()
    assert_all_dead_in_time(stubborn)
    assert stubborn.released_fences() == []


def test_supervised_command_is_killed_before_lease_expires_when_supervisor_freezes(stubborn: Candidate) -> None:
    stubborn.supervisor.send_signal(signal.SIGSTOP)
    assert_all_dead_in_time(stubborn)
    stubborn.supervisor.send_signal(signal.SIGCONT)
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "the command was stopped: the lease was not renewed in time\n")


def test_command_is_killed_when_watchdog_dies(stubborn: Candidate) -> None:
    os.kill(stubborn.watchdog(), signal.SIGKILL)
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "the command was stopped: the watchdog died\n")
    assert not any(map(is_alive, stubborn.writer_pids)), "the lease was released before the command was dead"


def test_kernel_kills_command_when_supervisor_and_watchdog_both_fail(stubborn: Candidate) -> None:
    """Linux kills the supervised process when its parent dies, but does not kill that process's own children."""
    (first,) = [pid for pid in stubborn.writer_pids if os.getpgid(pid) == pid]
    watchdog = stubborn.watchdog()
    stubborn.supervisor.send_signal(signal.SIGSTOP)
    os.kill(watchdog, signal.SIGKILL)
    eventually(lambda: not is_alive(first), TIMEOUT_S, "the end of the command")
    assert boottime_s() < stubborn.lease_deadline()


def test_supervisor_kills_both_watchdog_and_supervised_command_when_watchdog_freezes(stubborn: Candidate) -> None:
    """The watchdog process exists to kill the supervised command if the supervisor dies.

    A frozen watchdog cannot do that, so the supervisor kills the command as a precaution, although its lease is valid.
    """
    known_until = stubborn.lease_deadline()
    os.kill(stubborn.watchdog(), signal.SIGSTOP)
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "the command was stopped: the watchdog missed its deadline\n")
    assert not any(map(is_alive, stubborn.writer_pids))
    assert stubborn.last_write() < known_until + 1


@pytest.mark.slow
def test_command_outlives_lease_when_supervisor_and_watchdog_both_freeze(stubborn: Candidate) -> None:
    """If the supervisor and its watchdog process both freeze, the supervised command keeps running without a lease.

    Only a fencing token can then block the command's writes. This test also serves as a control: it shows that these
    tests can detect writes made after the lease deadline.
    """
    watchdog = stubborn.watchdog()
    os.kill(watchdog, signal.SIGSTOP)
    stubborn.supervisor.send_signal(signal.SIGSTOP)
    eventually(lambda: boottime_s() > stubborn.lease_deadline() + 0.1, TIMEOUT_S, "the lease deadline")
    with pytest.raises(AssertionError):
        assert stubborn.last_write() < stubborn.lease_deadline()
    os.kill(watchdog, signal.SIGCONT)
    eventually(lambda: not any(map(is_alive, stubborn.writer_pids)), TIMEOUT_S, "the exit of the command")
