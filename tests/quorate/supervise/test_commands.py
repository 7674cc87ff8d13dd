"""A supervised command notices nothing of being supervised."""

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
# No handlers: one that prints while the line before is still being flushed ends the program.
awaited = {getattr(signal, name) for name in sys.argv[1:]}
assert not signal.pthread_sigmask(signal.SIG_BLOCK, awaited), "it was started deaf"
print("ready", flush=True)
while True:
    print(signal.sigwait(awaited).name, flush=True)
"""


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
def test_the_exit_code_is_that_of_the_command(candidate: Start, command: list[str], code: int) -> None:
    one = candidate(*command)
    assert one.exit_code() == code
    assert one.released_fences() == [7]


def test_a_command_knows_its_fence_and_has_the_callers_input_and_outputs(candidate: Start, tmp_path: Path) -> None:
    (tmp_path / "input").write_text("from the caller")
    with (tmp_path / "input").open("rb") as given:
        one = candidate("sh", "-c", "cat; echo $QUORATE_FENCE $QUORATE_LOCK >&2", stdin=given)
        assert one.outputs() == ("from the caller", "7 door\n")


@pytest.mark.parametrize(
    ("before", "command"),
    [("exec 3>&1", "echo there >&3"), ("trap '' HUP", "kill -HUP $$; echo there")],
    ids=["open descriptors", "ignored signals"],
)
def test_a_command_inherits_what_exec_would_hand_on(tmp_path: Path, before: str, command: str) -> None:
    program = (
        f"{before}; exec {sys.executable} -m tests.quorate.supervise.candidate {tmp_path} once -- sh -c '{command}'"
    )
    ran = subprocess.run(["sh", "-c", program], stdout=subprocess.PIPE, timeout=TIMEOUT_S, check=True)
    assert ran.stdout == b"there\n"


def test_signals_go_to_the_command(candidate: Start) -> None:
    asked = ["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH"]
    # What is ignored here (`nohup`) is ignored there, too.
    names = [name for name in asked if signal.getsignal(getattr(signal, name)) != signal.SIG_IGN]
    one = candidate(sys.executable, "-S", "-c", PRINT_SIGNALS, *names)
    assert one.supervisor.stdout is not None
    assert one.supervisor.stdout.readline() == b"ready\n"
    for name in names:
        one.supervisor.send_signal(getattr(signal, name))
        assert one.supervisor.stdout.readline().decode() == f"{name}\n"


def test_what_a_command_leaves_behind_is_stopped_before_the_token_is_given_up(candidate: Start, tmp_path: Path) -> None:
    """A program that puts itself into the background has to be told not to."""
    script = (
        f'{sys.executable} -S {WRITER} {tmp_path} stray & while [ "$(ls {tmp_path} | grep -c deed)" != 2 ]; do :; done'
    )
    one = candidate("sh", "-c", f"{script}; exit 3")
    assert one.exit_code() == 3
    left = [int(path.stem) for path in tmp_path.glob("*.deed")]
    assert len(left) == 2
    assert not any(map(is_alive, left))


def test_children_the_supervisor_had_before_are_left_alone(tmp_path: Path) -> None:
    """As after `exec` in a script that has something in the background, and also when the watchdog dies."""
    program = f"sleep 1000 & echo $! > {tmp_path}/before; exec {sys.executable} -m tests.quorate.supervise.candidate"
    supervisor = subprocess.Popen(
        ["sh", "-c", f"{program} {tmp_path} once -- sh -c 'kill -KILL $PPID; sleep 1000'"], start_new_session=True
    )
    assert supervisor.wait(TIMEOUT_S) == 75
    before = int((tmp_path / "before").read_text())
    assert is_alive(before)
    os.kill(before, signal.SIGKILL)


def test_a_standby_runs_its_command_again_with_every_token_regained(candidate: Start, tmp_path: Path) -> None:
    one = candidate("sh", "-c", "echo $QUORATE_FENCE; exec sleep 1000", kind="standby")
    assert one.supervisor.stdout is not None
    assert one.supervisor.stdout.readline() == b"7\n"
    (tmp_path / "lost").touch()
    eventually((tmp_path / "waiting").exists, TIMEOUT_S, "the wait for the token")
    assert one.released_fences() == [7]
    (tmp_path / "lost").unlink()
    assert one.supervisor.stdout.readline() == b"8\n"
    one.supervisor.terminate()
    assert one.exit_code() == 128 + signal.SIGTERM
    assert one.released_fences() == [7, 8]


def test_a_candidate_that_waits_ends_when_it_is_asked_to(candidate: Start, tmp_path: Path) -> None:
    (tmp_path / "taken").touch()
    one = candidate("touch", str(tmp_path / "ran"), kind="standby")
    eventually((tmp_path / "waiting").exists, TIMEOUT_S, "the wait for the token")
    one.supervisor.terminate()
    assert one.exit_code() == 128 + signal.SIGTERM
    assert not (tmp_path / "ran").exists()
