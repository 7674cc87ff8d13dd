"""When the token may move, nothing of the command lives any more: whatever became of its supervisor or its watchdog.

The command does something every millisecond and writes down when. What counts is its last deed, not when a test saw it
dead. It is deaf to SIGTERM, and started one more that left its group, its session and its parent.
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
    candidate = Candidate(tmp_path, sys.executable, "-S", WRITER, str(tmp_path), "deaf", "stray")
    try:
        candidate.wait_for_writers(2)
        yield candidate
    finally:
        candidate.close()


def assert_all_dead_in_time(candidate: Candidate) -> None:
    eventually(
        lambda: not any(map(is_alive, candidate.writer_pids)), TIMEOUT_S, "the end of the command and its offspring"
    )
    assert candidate.last_write() < candidate.lease_deadline()


def test_a_command_is_dead_before_a_token_that_is_not_renewed_may_move(stubborn: Candidate) -> None:
    (stubborn.directory / "cut").touch()
    assert stubborn.exit_code() == 75
    assert not any(map(is_alive, stubborn.writer_pids)), "the supervisor came back before its command was dead"
    assert_all_dead_in_time(stubborn)


def test_a_command_is_stopped_at_once_when_the_token_is_lost(stubborn: Candidate) -> None:
    (stubborn.directory / "lost").touch()
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "the token was lost\n")
    assert_all_dead_in_time(stubborn)


def test_a_command_does_not_outlive_a_killed_supervisor(stubborn: Candidate) -> None:
    stubborn.supervisor.kill()
    assert_all_dead_in_time(stubborn)
    assert stubborn.released_fences() == []


def test_a_command_does_not_outrun_a_frozen_supervisor(stubborn: Candidate) -> None:
    stubborn.supervisor.send_signal(signal.SIGSTOP)
    assert_all_dead_in_time(stubborn)
    stubborn.supervisor.send_signal(signal.SIGCONT)
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "the token was not renewed in time\n")


def test_a_command_does_not_outlive_a_killed_watchdog(stubborn: Candidate) -> None:
    os.kill(stubborn.watchdog(), signal.SIGKILL)
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "its watchdog died\n")
    assert not any(map(is_alive, stubborn.writer_pids)), "the token was given up before the command was dead"


def test_the_kernel_ends_a_command_whose_supervisor_and_watchdog_are_killed_together(stubborn: Candidate) -> None:
    """Only its first process: a kernel has no such bond to what that started."""
    (first,) = [pid for pid in stubborn.writer_pids if os.getpgid(pid) == pid]
    watchdog = stubborn.watchdog()
    stubborn.supervisor.send_signal(signal.SIGSTOP)
    os.kill(watchdog, signal.SIGKILL)
    eventually(lambda: not is_alive(first), TIMEOUT_S, "the end of the command")
    assert boottime_s() < stubborn.lease_deadline()


def test_a_frozen_watchdog_is_killed_with_all_it_watched(stubborn: Candidate) -> None:
    """Although the token is renewed all the time: nobody would be left to act if the supervisor died now."""
    known_until = stubborn.lease_deadline()
    os.kill(stubborn.watchdog(), signal.SIGSTOP)
    _, err = stubborn.outputs()
    assert (stubborn.exit_code(), err) == (75, "its watchdog did not act in time\n")
    assert not any(map(is_alive, stubborn.writer_pids))
    assert stubborn.last_write() < known_until + 1


def test_what_nobody_watches_outruns_the_token_and_the_fence_is_for_that(stubborn: Candidate) -> None:
    """With supervisor and watchdog frozen at once. It also shows that the tests above can fail."""
    watchdog = stubborn.watchdog()
    os.kill(watchdog, signal.SIGSTOP)
    stubborn.supervisor.send_signal(signal.SIGSTOP)
    eventually(lambda: boottime_s() > stubborn.lease_deadline() + 0.1, TIMEOUT_S, "the end of trust")
    with pytest.raises(AssertionError):
        assert stubborn.last_write() < stubborn.lease_deadline()
    os.kill(watchdog, signal.SIGCONT)
    eventually(lambda: not any(map(is_alive, stubborn.writer_pids)), TIMEOUT_S, "the end of what outran its token")
