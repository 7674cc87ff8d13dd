"""Kill child processes when their parent exits, even after `kill -9`.

A separate reaper process reads from a pipe. When the pipe closes for any reason, the reaper sends SIGKILL to every
registered process group, including stopped ones.
"""

import subprocess
import sys
from types import TracebackType
from typing import Self

EXIT_TIMEOUT_S = 10.0
_PROGRAM = """
import os, signal, sys
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
groups = set()
for line in sys.stdin:
    group = int(line[1:])
    groups.add(group) if line[0] == "+" else groups.discard(group)
for group in groups:
    try:
        os.killpg(group, signal.SIGKILL)
    except ProcessLookupError:
        pass
"""


class OrphanReaper:
    """A context manager that kills the registered process groups when the block or this process ends."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._process is not None, "it was entered"
        assert self._process.stdin is not None, "it has a pipe"
        self._process.stdin.close()
        self._process.wait(EXIT_TIMEOUT_S)

    def watch(self, group: int) -> None:
        """Register a process group to be killed."""
        self._send(f"+{group}\n")

    def forget(self, group: int) -> None:
        """Unregister a process group that has exited, because its ID may be reused."""
        self._send(f"-{group}\n")

    def _send(self, line: str) -> None:
        assert self._process is not None, "it was entered"
        assert self._process.stdin is not None, "it has a pipe"
        self._process.stdin.write(line.encode())
        self._process.stdin.flush()
