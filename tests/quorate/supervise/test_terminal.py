"""Tests for job control of a supervised command on a terminal."""

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.quorate.supervise.processes import ROOT, TIMEOUT_S

SHELL = [sys.executable, "-S", str(Path(__file__).with_name("shell.py"))]
ECHOES = ["sh", "-c", 'while read line; do echo "heard $line"; done']


class Screen:
    """The controlling side of a pseudo-terminal, for typing input and waiting for output."""

    def __init__(self, directory: Path, wrapper: list[str], command: list[str]) -> None:
        self._keyboard, terminal = os.openpty()
        self._shown = ""
        candidate = [sys.executable, "-m", "tests.quorate.supervise.candidate", str(directory), "once", "--", *command]
        self.process = subprocess.Popen(
            [*wrapper, *candidate], cwd=ROOT, stdin=terminal, stdout=terminal, stderr=terminal, start_new_session=True
        )
        os.close(terminal)

    def type(self, keys: str) -> None:
        os.write(self._keyboard, keys.encode())

    def wait_for(self, text: str) -> None:
        while text not in self._shown:
            assert select.select([self._keyboard], [], [], TIMEOUT_S)[0], f"no {text!r} after {self._shown!r}"
            self._shown += os.read(self._keyboard, 1000).decode()
        self._shown = self._shown.partition(text)[2]

    def close(self) -> None:
        # The hangup signals the foreground job, and the supervisor's exit stops the remaining processes.
        self.process.kill()
        self.process.wait()
        os.close(self._keyboard)


@pytest.fixture
def screens() -> Iterator[list[Screen]]:
    opened: list[Screen] = []
    yield opened
    for screen in opened:
        screen.close()


def test_command_reads_terminal_and_exits_on_ctrl_c(tmp_path: Path, screens: list[Screen]) -> None:
    screens.append(screen := Screen(tmp_path, SHELL, ECHOES))
    screen.type("one\n")
    screen.wait_for("heard one")
    screen.type("\x03")
    screen.wait_for("ended 130 True")


def test_ctrl_z_suspends_job_and_fg_resumes_it(tmp_path: Path, screens: list[Screen]) -> None:
    screens.append(screen := Screen(tmp_path, SHELL, ECHOES))
    screen.type("one\n")
    screen.wait_for("heard one")
    screen.type("\x1a")
    screen.wait_for("suspended")
    screen.type("fg\n")
    screen.type("two\n")
    screen.wait_for("heard two")
    screen.type("\x04")
    screen.wait_for("ended 0 True")


def test_ctrl_z_is_ignored_without_job_control_shell(tmp_path: Path, screens: list[Screen]) -> None:
    """Without a job-control shell, as in a container, nothing could resume a command that Ctrl-Z had suspended."""
    takes_terminal = ["sh", "-c", 'exec 3<>"$(tty)" 3>&-; exec "$@"', "sh"]
    screens.append(screen := Screen(tmp_path, takes_terminal, ECHOES))
    screen.type("one\n")
    screen.wait_for("heard one")
    screen.type("\x1a")
    screen.type("two\n")
    screen.wait_for("heard two")
    screen.type("\x04")
    assert screen.process.wait(TIMEOUT_S) == 0
