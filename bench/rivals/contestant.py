"""Run a system's client in a process of its own, so that no client library affects another.

The process starts the system's servers and warms them up. It then reads the names of workloads from a socket, runs one
burst of each, and answers with its value.

Invariants:
- The servers do not outlive the process, even if it is interrupted or killed.
- Another checkout of Quorate runs with its own interpreter and product code, but with the workloads of this checkout.
"""

import os
import signal
import socket
import sys
import tempfile
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import msgspec

from bench.rivals.rounds import RunBurst
from bench.rivals.rows import OTHER, TITLES, Setup
from bench.rivals.systems import SYSTEMS, WORKFLOW_ENGINES
from bench.rivals.workloads import WorkflowWorkloads, Workloads
from quorate.platforms.launcher import ProcessLauncher

CHECKOUT = Path(__file__).parents[2]
INTERPRETER = Path(".venv/bin/python")
"""The interpreter of another checkout, relative to its root."""
REPLY_TIMEOUT_S = 900.0
STOP_TIMEOUT_S = 10.0


class ContestantError(Exception):
    """A system could not be measured."""


class _Order(msgspec.Struct, frozen=True):
    """The command line of the process."""

    system: str
    setup: Setup
    scale: float
    directory: str
    descriptor: int


@contextmanager
def start_contestant(
    system: str, setup: Setup, *, scale: float, parent: Path, other_checkout: Path | None
) -> Iterator[RunBurst]:
    """Start a system with its data in a temporary directory under `parent`, and wait until it is warmed up."""
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-", dir=parent.absolute()))
        interpreter, root = sys.executable, CHECKOUT
        if system == OTHER:
            assert other_checkout is not None
            interpreter, root = str(other_checkout / INTERPRETER), stack.enter_context(_combine(other_checkout))
        ours, theirs = map(stack.enter_context, socket.socketpair())
        ours.settimeout(REPLY_TIMEOUT_S)
        replies = stack.enter_context(ours.makefile("rb"))
        launcher = stack.enter_context(ProcessLauncher(Path(directory), grace_s=STOP_TIMEOUT_S))
        order = _Order("quorate" if system == OTHER else system, setup, scale, directory, theirs.fileno())
        launcher.start(
            "client",
            [interpreter, "-m", __name__, msgspec.json.encode(order).decode()],
            cwd=root,
            env={**os.environ, "PYTHONPATH": str(root)},
            pass_fds=[theirs.fileno()],
        )
        theirs.close()

        def exchange(request: str, subject: str) -> bytes:
            with suppress(OSError):  # The process has exited, or the reply has timed out.
                ours.sendall(request.encode())
                if reply := replies.readline():
                    return reply
            raise ContestantError(f"{TITLES[system]} did not finish {subject}:\n{launcher.read_log('client')}")

        exchange("", f"starting with the setup {setup}")
        yield lambda workload: float(exchange(f"{workload}\n", f"the workload {workload}"))


@contextmanager
def _combine(other_checkout: Path) -> Iterator[Path]:
    """Yield a directory from which Python imports this checkout's `bench` and another checkout's `quorate`."""
    with tempfile.TemporaryDirectory(prefix="quorate-bench-") as root:
        Path(root, "bench").symlink_to(CHECKOUT / "bench")
        Path(root, "quorate").symlink_to(other_checkout / "quorate")
        yield Path(root)


def _serve(order: _Order) -> None:
    directory = Path(order.directory)
    connection = socket.socket(fileno=order.descriptor)
    with ExitStack() as stack:
        workloads: Workloads | WorkflowWorkloads
        if order.setup == "workflows":
            workloads = WorkflowWorkloads(stack.enter_context(WORKFLOW_ENGINES[order.system](directory)), order.scale)
        else:
            workloads = Workloads(stack.enter_context(SYSTEMS[order.system](directory, order.setup)), order.scale)
            if order.setup == "backlog":
                workloads.add_backlog()
        workloads.warm_up()
        connection.sendall(b"ready\n")
        for line in connection.makefile("r"):
            connection.sendall(f"{workloads.run_burst(line.strip())}\n".encode())


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Skip the interpreter's cleanup, in which Celery's result objects would keep reconnecting to the stopped Redis.
    try:
        _serve(msgspec.json.decode(sys.argv[1], type=_Order))
    except BaseException:  # noqa: BLE001  # The parent reports the traceback.
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
