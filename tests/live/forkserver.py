"""Peers that start warm: forked from a process that has imported the program already.

Law: it is `quorate peer FILE ID`, in a process of its own with its own environment, folder and log. What is saved is
the second of computing that an interpreter needs to import everything, some two hundred times. That the command starts
from nothing is seen elsewhere: by `LiveCluster.run`, `quorate up` and the runbooks.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from multiprocessing import get_context
from pathlib import Path
from typing import Protocol

_forkserver = get_context("forkserver")
_forkserver.set_forkserver_preload(["quorate.cli.cluster.peer", "quorate.node.system.logs", "quorate.node.process"])


class ProcessHandle(Protocol):
    """What tests use of `subprocess.Popen`."""

    @property
    def pid(self) -> int: ...
    @property
    def returncode(self) -> int | None: ...
    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, sig: int) -> None: ...
    def kill(self) -> None: ...


class ForkedPeer:
    def __init__(self, arguments: list[str], log: Path, environment: Mapping[str, str]) -> None:
        """`arguments`: of the command `quorate`."""
        # Ended with the tests whatever happens, which is what `daemon` means here.
        self._process = _forkserver.Process(target=_run, args=(arguments, log, dict(environment)), daemon=True)
        self._process.start()
        assert self._process.pid is not None
        self.pid: int = self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        code = self._process.exitcode
        if code is None:
            raise subprocess.TimeoutExpired(f"peer {self.pid}", timeout or 0.0)
        return code

    def send_signal(self, sig: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, sig)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _run(arguments: list[str], log: Path, environment: dict[str, str]) -> None:
    """In the new process."""
    with log.open("ab") as file:
        os.dup2(file.fileno(), sys.stdout.fileno())
        os.dup2(file.fileno(), sys.stderr.fileno())
    os.environ.clear()
    os.environ.update(environment)
    os.chdir("/")
    sys.argv = ["quorate", *arguments]

    from quorate.cli import main

    sys.exit(main())
