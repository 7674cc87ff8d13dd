"""Start, kill and freeze the gateway and peer processes. No process outlives the demo, even a frozen one."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

STOP_TIMEOUT_S = 10.0
ROOT = Path(__file__).resolve().parents[2]


class Processes:
    """Named child processes. Each appends to its own log file across restarts."""

    def __init__(self, logs: Path) -> None:
        logs.mkdir(parents=True, exist_ok=True)
        self._logs = logs
        self._children: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for child in self._children.values():
            if child.poll() is None:
                child.send_signal(signal.SIGCONT)
                child.terminate()
        for child in self._children.values():
            try:
                child.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()

    def start(self, name: str, command: list[str], environment: Mapping[str, str]) -> int:
        """Start or restart a process and return its PID."""
        # The peers must be able to import `examples.orders.handlers` from any working directory.
        path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")]))
        with self.log(name).open("ab") as log:
            # With a separate session, only the demo receives Ctrl-C and can stop its children in order.
            child = subprocess.Popen(
                command,
                env={**os.environ, **environment, "PYTHONPATH": path},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._children[name] = child
        return child.pid

    def log(self, name: str) -> Path:
        return self._logs / f"{name}.log"

    def pid(self, name: str) -> int:
        return self._children[name].pid

    def exited(self) -> dict[str, int]:
        """Return the exit code of each process that has exited, by name."""
        return {name: child.returncode for name, child in self._children.items() if child.poll() is not None}

    def kill(self, name: str) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self._children[name].kill()
        self._children[name].wait()

    def freeze(self, name: str) -> None:
        """Suspend the process with SIGSTOP."""
        self._children[name].send_signal(signal.SIGSTOP)

    def thaw(self, name: str) -> None:
        self._children[name].send_signal(signal.SIGCONT)


def peer_command(cluster_file: Path, peer: str) -> list[str]:
    """Return the `quorate peer` command line, preferring the executable in this Python environment.

    Raises:
        FileNotFoundError: The `quorate` command is not installed.
    """
    beside = Path(sys.executable).with_name("quorate")
    found = str(beside) if beside.exists() else shutil.which("quorate")
    if found is None:
        raise FileNotFoundError(f"no `quorate` command beside {sys.executable} or on the PATH; `make venv` installs it")
    return [found, "peer", str(cluster_file), peer]


def gateway_command(port: int, ledger: Path, seed: int, *, key_check: bool) -> list[str]:
    command = [
        sys.executable,
        "-m",
        "examples.orders.gateway.server",
        "--port",
        str(port),
        "--ledger",
        str(ledger),
        "--seed",
        str(seed),
    ]
    return command if key_check else [*command, "--no-key-check"]
