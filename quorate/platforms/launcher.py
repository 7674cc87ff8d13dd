"""Start, signal and clean up named child processes.

`quorate up`, `quorate netsim live`, the demo, the benchmarks and the tests all run their peers through this module.

Invariant: a process started by a launcher does not outlive it, even if the parent is killed with `kill -9`.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any, Self

from quorate.platforms import query_psutil

QUORATE_COMMAND = (sys.executable, "-m", "quorate.cli")
"""Runs the `quorate` command with the current interpreter."""

_REAPER_PROGRAM = """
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
    except OSError:
        pass
"""


def peer_command(cluster_file: Path, peer: str) -> list[str]:
    """Return the command line of `quorate peer FILE ID`."""
    return [*QUORATE_COMMAND, "peer", str(cluster_file), peer]


def python_path(first: Path) -> str:
    """Return the current `PYTHONPATH` with a directory added at the front."""
    return os.pathsep.join(filter(None, [str(first), os.environ.get("PYTHONPATH")]))


class ProcessLauncher(dict[str, subprocess.Popen[bytes]]):
    """Starts child processes and tracks them by name. Leaving the `with` block, or calling `close`, stops them all.

    Args:
        log_dir: Directory for each process's `NAME.log`, which is appended to across restarts. If None, both output
            streams go to the process's `stdout` pipe.
        grace_s: Seconds between SIGTERM and SIGKILL on close. With 0, processes are killed immediately.
    """

    def __init__(self, log_dir: Path | None = None, *, grace_s: float = 0.0) -> None:
        self._log_dir = log_dir
        self._grace_s = grace_s
        self._reaper = _OrphanReaper()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def start(self, name: str, command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a child process in its own Unix session, so that Ctrl-C in the terminal does not reach it.

        Args:
            name: Name of the process. It can be reused after the process has exited.
            command: The program and its arguments.
            **options: Arguments for `subprocess.Popen`, such as `env`, `cwd` or another `stdout`.
        """
        streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with contextlib.ExitStack() as stack:
            if self._log_dir is not None:
                self._log_dir.mkdir(parents=True, exist_ok=True)
                streams["stdout"] = streams["stderr"] = stack.enter_context(self.log_path(name).open("ab")).fileno()
            child: subprocess.Popen[bytes] = subprocess.Popen(command, start_new_session=True, **(streams | options))
        if name in self:
            self.exit_code(name)  # Unregisters the previous process if it has exited.
        self[name] = child
        self._reaper.watch(child.pid)
        return child

    def exit_code(self, name: str) -> int | None:
        """Return the exit code, the negated number of the fatal signal, or None if the process is running."""
        return None if self[name].poll() is None else self.wait(name)

    def exited(self) -> dict[str, int]:
        """Return the exit codes of the processes that have exited."""
        return {name: code for name in self if (code := self.exit_code(name)) is not None}

    def wait(self, name: str, timeout_s: float | None = None) -> int:
        """Wait for a process to exit and return its exit code. Raises `subprocess.TimeoutExpired` on timeout."""
        child = self[name]
        code = child.wait(timeout_s)
        self._reaper.unwatch(child.pid)
        return code

    def freeze(self, name: str) -> None:
        """Suspend a peer and its workers with SIGSTOP, as if their host were paused."""
        self[name].send_signal(signal.SIGSTOP)
        self._signal_workers(name, signal.SIGSTOP)

    def thaw(self, name: str) -> None:
        """Resume a peer and its workers with SIGCONT. This has no effect if they are not suspended."""
        self._signal_workers(name, signal.SIGCONT)
        self[name].send_signal(signal.SIGCONT)

    def _signal_workers(self, name: str, signum: int) -> None:
        """Signal the descendants of a peer, except its own children, which end the workers if the peer is killed."""
        reapers = list_descendants(self[name].pid, recursive=False) if self[name].poll() is None else []
        for pid in chain.from_iterable(map(list_descendants, reapers)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signum)

    def kill(self, *names: str) -> None:
        """Send SIGKILL to all the named processes, and then wait for them to exit."""
        for name in names:
            self[name].kill()
        for name in names:
            self.wait(name)

    def terminate_all(self, timeout_s: float) -> bool:
        """Send SIGTERM to every process, including suspended ones, and return whether all exited in time."""
        for name in self:
            self.thaw(name)
            self[name].send_signal(signal.SIGTERM)
        deadline = time.monotonic() + timeout_s
        try:
            for name in self:
                self.wait(name, max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            return False
        return True

    def close(self) -> None:
        """Stop every process. The launcher can be used again afterwards."""
        try:
            if self._grace_s:
                self.terminate_all(self._grace_s)
        finally:
            self.kill(*self)
            self._reaper.close()

    def log_path(self, name: str) -> Path:
        """Return the path of a process's log file."""
        assert self._log_dir is not None, "this launcher has no log directory"
        return self._log_dir / f"{name}.log"

    def read_log(self, name: str) -> str:
        """Return a process's log, or "" if it has never been started."""
        path = self.log_path(name)
        return path.read_text("utf-8", errors="replace") if path.exists() else ""


class _OrphanReaper:
    """Kills the watched process groups when this process dies.

    A separate process reads group IDs from a pipe. When the pipe closes for any reason, it sends SIGKILL to each group.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()

    def watch(self, group: int) -> None:
        if self._process is None:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _REAPER_PROGRAM],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                start_new_session=True,
            )
        self._send(b"+%d\n" % group)

    def unwatch(self, group: int) -> None:
        """Remove an exited process's group from the list to kill, because an unrelated process may reuse its ID."""
        self._send(b"-%d\n" % group)

    def close(self) -> None:
        with self._lock:
            process = self._process
            self._process = None
        if process is not None:
            process.kill()
            process.communicate()

    def _send(self, line: bytes) -> None:
        # Normal cleanup must still work if the reaper itself has been killed.
        with self._lock, contextlib.suppress(BrokenPipeError):
            if self._process is not None and self._process.stdin is not None:
                self._process.stdin.write(line)


def list_descendants(pid: int, *, recursive: bool = True) -> list[int]:
    """Return the IDs of the descendants of a process, or only those of its children. Parents come first."""
    children: list[Any] = query_psutil(lambda psutil: psutil.Process(pid).children(recursive), [])
    return [child.pid for child in children]


def remove_attempt_failures(log: str) -> str:
    """Remove the records of failed attempts, including their tracebacks, from a peer's text log.

    Any error that remains comes from the peer itself or from a handler's own logging.
    """
    records = re.split(r"(?m)^(?=\d{4}-\d\d-\d\d[T ])", log)
    failure = re.compile(r"\S+ \[(error|warning) *\] (Attempt \d+ of \S+ failed|attempt_failed)")
    return "".join([record for record in records if not failure.match(record)])
