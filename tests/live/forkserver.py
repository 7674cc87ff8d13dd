"""Start test peers from a fork server that has already imported Quorate.

Each peer still runs `quorate peer FILE ID` in its own process, but skips about a second of imports. `LiveCluster.run`,
`quorate up` and the runbook tests cover cold starts.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from multiprocessing import get_context
from pathlib import Path

_forkserver = get_context("forkserver")
_forkserver.set_forkserver_preload(["quorate.cli.cluster.peer", "quorate.node.system.logs", "quorate.node.process"])


class ForkedPeer:
    def __init__(self, arguments: list[str], log: Path, environment: Mapping[str, str]) -> None:
        """Run `quorate` with these command-line arguments."""
        # A daemon process is terminated when the test process exits.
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
    """Run the command line in the forked child."""
    with log.open("ab") as file:
        os.dup2(file.fileno(), sys.stdout.fileno())
        os.dup2(file.fileno(), sys.stderr.fileno())
    os.environ.clear()
    os.environ.update(environment)
    os.chdir("/")
    sys.argv = ["quorate", *arguments]

    from quorate.cli import main

    sys.exit(main())
