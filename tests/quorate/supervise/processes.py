"""Helpers for starting and inspecting real supervisor processes."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import IO

from quorate.supervise.watchdog import descendants
from tests.polling import eventually

ROOT = Path(__file__).resolve().parents[3]
WRITER = str(Path(__file__).with_name("writer.py"))
TIMEOUT_S = 20.0
"""A generous timeout for operations that take milliseconds on an idle host."""


class Candidate:
    """A supervisor process in its own POSIX session, so that signals from a test reach no unrelated process."""

    def __init__(
        self, directory: Path, *command: str, kind: str = "once", stdin: int | IO[bytes] = subprocess.DEVNULL
    ) -> None:
        self.directory = directory
        self.supervisor = subprocess.Popen(
            [sys.executable, "-m", "tests.quorate.supervise.candidate", str(directory), kind, "--", *command],
            cwd=ROOT,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        self.writer_pids: set[int] = set()

    def wait_for_writers(self, count: int) -> None:
        """Wait until `count` processes of the supervised `writer.py` program are running, and record their PIDs."""

        def live_writers() -> list[int]:
            pids = [int(path.stem) for path in self.directory.glob("*.stamp")]
            return [pid for pid in pids if is_alive(pid)]

        eventually(lambda: len(live_writers()) == count, TIMEOUT_S, f"{count} processes of the command")
        self.writer_pids.update(live_writers())

    def watchdog(self) -> int:
        (pid,) = [pid for pid in descendants(self.supervisor.pid) if _parent(pid) == self.supervisor.pid]
        return pid

    def last_write(self) -> float:
        """Return the last timestamp that the supervised child process wrote, in CLOCK_BOOTTIME seconds."""
        return max(float(path.read_text()) for path in self.directory.glob("*.stamp"))

    def lease_deadline(self) -> float:
        """Return the latest lease deadline, in CLOCK_BOOTTIME seconds."""
        return float((self.directory / "trust").read_text())

    def released_fences(self) -> list[int]:
        path = self.directory / "given_up"
        return [int(line) for line in path.read_text().split()] if path.exists() else []

    def exit_code(self) -> int:
        return self.supervisor.wait(TIMEOUT_S)

    def outputs(self) -> tuple[str, str]:
        out, err = self.supervisor.communicate(timeout=TIMEOUT_S)
        return out.decode(), err.decode()

    def close(self) -> None:
        """Kill any processes that the test left behind."""
        left = {*self.writer_pids, *descendants(self.supervisor.pid)}
        self.supervisor.kill()
        self.supervisor.wait()
        for pid in left:
            if is_alive(pid):
                os.kill(pid, signal.SIGKILL)
        self.supervisor.communicate()


def is_alive(pid: int) -> bool:
    return _stat(pid)[:1] not in ([], ["Z"], ["X"])


def _parent(pid: int) -> int:
    return int((_stat(pid) or ["", "0"])[1])


def _stat(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return []
