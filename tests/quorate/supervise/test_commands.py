"""Tests that a supervised command gets its streams and signals, and returns its exit code, as if run directly."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.polling import eventually
from tests.quorate.supervise.processes import TIMEOUT_S, WRITER, Candidate, is_alive

Start = Callable[..., Candidate]

PRINT_SIGNALS = """
import signal, sys
# Use sigwait, because a handler that prints during a flush would crash the program.
awaited = {getattr(signal, name) for name in sys.argv[1:]}
assert not signal.pthread_sigmask(signal.SIG_BLOCK, awaited), "signals were blocked at startup"
print("ready", flush=True)
while True:
    print(signal.sigwait(awaited).name, flush=True)
"""


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("command", "code"),
    [
        (["sh", "-c", "exit 0"], 0),
        (["sh", "-c", "exit 5"], 5),
        (["sh", "-c", "kill -KILL $$"], 128 + signal.SIGKILL),
        (["no-such-command"], 127),
        (["/"], 126),
    ],
    ids=["done", "failed", "killed", "not found", "not a program"],
)
def test_supervisor_returns_exit_code_of_command(candidate: Start, command: list[str], code: int) -> None:
    process = candidate(*command)
    assert process.exit_code() == code
    assert process.released_fences() == [7]


def test_command_receives_fencing_token_and_standard_streams(candidate: Start, tmp_path: Path) -> None:
    (tmp_path / "input").write_text("from the caller")
    with (tmp_path / "input").open("rb") as given:
        process = candidate("sh", "-c", "cat; echo $QUORATE_FENCE $QUORATE_LOCK >&2", stdin=given)
        assert process.outputs() == ("from the caller", "7 door\n")


@pytest.mark.parametrize(
    ("before", "command"),
    [("exec 3>&1", "echo there >&3"), ("trap '' HUP", "kill -HUP $$; echo there")],
    ids=["open descriptors", "ignored signals"],
)
def test_command_inherits_descriptors_and_ignored_signals(tmp_path: Path, before: str, command: str) -> None:
    program = (
        f"{before}; exec {sys.executable} -m tests.quorate.supervise.candidate {tmp_path} once -- sh -c '{command}'"
    )
    ran = subprocess.run(["sh", "-c", program], stdout=subprocess.PIPE, timeout=TIMEOUT_S, check=True)
    assert ran.stdout == b"there\n"


def test_signals_are_forwarded_to_command(candidate: Start) -> None:
    forwarded = ["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH"]
    # The command inherits ignored signals (`nohup`).
    names = [name for name in forwarded if signal.getsignal(getattr(signal, name)) != signal.SIG_IGN]
    process = candidate(sys.executable, "-S", "-c", PRINT_SIGNALS, *names)
    assert process.supervisor.stdout is not None
    assert process.supervisor.stdout.readline() == b"ready\n"
    for name in names:
        process.supervisor.send_signal(getattr(signal, name))
        assert process.supervisor.stdout.readline().decode() == f"{name}\n"


@pytest.mark.parametrize("kind", ["once", "standby"])
def test_command_that_ignores_sigterm_is_killed_after_the_grace_period(candidate: Start, kind: str) -> None:
    process = candidate("sh", "-c", "trap '' TERM; echo ready; exec sleep 600", kind=kind)
    assert process.supervisor.stdout is not None
    assert process.supervisor.stdout.readline() == b"ready\n"
    process.supervisor.terminate()
    assert process.exit_code() == 128 + signal.SIGKILL


def test_background_processes_are_stopped_before_lease_release(candidate: Start, tmp_path: Path) -> None:
    script = (
        f"{sys.executable} -S {WRITER} {tmp_path} daemon & "
        f'while [ "$(ls {tmp_path} | grep -c stamp)" != 2 ]; do :; done'
    )
    process = candidate("sh", "-c", f"{script}; exit 3")
    assert process.exit_code() == 3
    left = [int(path.stem) for path in tmp_path.glob("*.stamp")]
    assert len(left) == 2
    assert not any(map(is_alive, left))


def test_existing_children_of_supervisor_are_not_killed(tmp_path: Path) -> None:
    """A shell script may start a background job and then `exec` the supervisor, which inherits the job as a child.

    The supervisor must spare that job when it kills the processes that the supervised command left behind.
    """
    program = f"sleep 1000 & echo $! > {tmp_path}/before; exec {sys.executable} -m tests.quorate.supervise.candidate"
    supervisor = subprocess.Popen(
        ["sh", "-c", f"{program} {tmp_path} once -- sh -c 'kill -KILL $PPID; sleep 1000'"], start_new_session=True
    )
    assert supervisor.wait(TIMEOUT_S) == 75
    before = int((tmp_path / "before").read_text())
    assert is_alive(before)
    os.kill(before, signal.SIGKILL)


def test_standby_restarts_command_after_regaining_lease(candidate: Start, tmp_path: Path) -> None:
    process = candidate("sh", "-c", "echo $QUORATE_FENCE; exec sleep 1000", kind="standby")
    assert process.supervisor.stdout is not None
    assert process.supervisor.stdout.readline() == b"7\n"
    (tmp_path / "lost").touch()
    eventually((tmp_path / "waiting").exists, TIMEOUT_S, "the wait for the lease")
    assert process.released_fences() == [7]
    (tmp_path / "lost").unlink()
    assert process.supervisor.stdout.readline() == b"8\n"
    process.supervisor.terminate()
    assert process.exit_code() == 128 + signal.SIGTERM
    assert process.released_fences() == [7, 8]


def test_sigterm_stops_supervisor_that_is_waiting_for_the_lease(candidate: Start, tmp_path: Path) -> None:
    (tmp_path / "taken").touch()
    process = candidate("touch", str(tmp_path / "ran"), kind="standby")
    eventually((tmp_path / "waiting").exists, TIMEOUT_S, "the wait for the lease")
    process.supervisor.terminate()
    assert process.exit_code() == 128 + signal.SIGTERM
    assert not (tmp_path / "ran").exists()
