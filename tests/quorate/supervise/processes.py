"""A candidate and its command as tests see them: real processes, and the files they leave."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import IO

from quorate.supervise.watchdog import descendants
from tests.polling import eventually

ROOT = Path(__file__).resolve().parents[3]
WRITER = str(Path(__file__).with_name("deeds.py"))
TIMEOUT_S = 20.0
"""For what takes milliseconds on a machine that is not busy."""


class Candidate:
    """Its supervisor runs in a session of its own, so no signal of a test strikes anything else."""

    def __init__(
        self, folder: Path, *command: str, kind: str = "once", stdin: int | IO[bytes] = subprocess.DEVNULL
    ) -> None:
        self.directory = folder
        self.supervisor = subprocess.Popen(
            [sys.executable, "-m", "tests.quorate.supervise.candidate", str(folder), kind, "--", *command],
            cwd=ROOT,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        self.writer_pids: set[int] = set()

    # --- what there is -----------------------------------------------------------------------------------------------

    def wait_for_writers(self, count: int) -> None:
        """Until so many processes do deeds; `seen_doing` has their pids."""

        def doing() -> list[int]:
            pids = [int(path.stem) for path in self.directory.glob("*.deed")]
            return [pid for pid in pids if is_alive(pid)]

        eventually(lambda: len(doing()) == count, TIMEOUT_S, f"{count} processes of the command")
        self.writer_pids.update(doing())

    def watchdog(self) -> int:
        (pid,) = [pid for pid in descendants(self.supervisor.pid) if _parent(pid) == self.supervisor.pid]
        return pid

    def last_write(self) -> float:
        """s of CLOCK_BOOTTIME."""
        return max(float(path.read_text()) for path in self.directory.glob("*.deed"))

    def lease_deadline(self) -> float:
        """The furthest this candidate was ever given, s of CLOCK_BOOTTIME."""
        return float((self.directory / "trust").read_text())

    def released_fences(self) -> list[int]:
        path = self.directory / "given_up"
        return [int(line) for line in path.read_text().split()] if path.exists() else []

    # --- how it ends -------------------------------------------------------------------------------------------------

    def exit_code(self) -> int:
        return self.supervisor.wait(TIMEOUT_S)

    def outputs(self) -> tuple[str, str]:
        out, err = self.supervisor.communicate(timeout=TIMEOUT_S)
        return out.decode(), err.decode()

    def close(self) -> None:
        """Whatever a failed test left."""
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
