"""Measure one system once, in a process of its own so that no client library affects another.

Invariant: the servers do not outlive the trial, even if it is interrupted or killed.
"""

import os
import signal
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

import msgspec

from bench.rivals.results import WORKFLOW_ROWS
from bench.rivals.systems import SYSTEMS, WORKFLOW_ENGINES
from bench.rivals.workloads import WorkflowWorkloads, Workloads
from quorate.platforms.launcher import ProcessLauncher

TIMEOUT_S = 900.0
STOP_TIMEOUT_S = 10.0
VALUES_FILE = "values.json"


class Trial(msgspec.Struct, frozen=True):
    """One run of one system. The rows are either all task rows or all workflow rows."""

    system: str
    rows: tuple[str, ...]
    quick: bool


class TrialError(Exception):
    """A system could not be measured."""


def run_trial(trial: Trial, parent: Path) -> dict[str, float]:
    """Run a trial with its data in a temporary directory under `parent`, and return the value of each row."""
    with (
        tempfile.TemporaryDirectory(prefix="quorate-bench-", dir=parent.absolute()) as directory,
        ProcessLauncher(Path(directory), grace_s=STOP_TIMEOUT_S) as launcher,
    ):
        launcher.start("trial", [sys.executable, "-m", __name__, msgspec.json.encode(trial).decode(), directory])
        try:
            code = launcher.wait("trial", TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise TrialError(f"the {trial.system} run did not finish within {TIMEOUT_S:g} s") from None
        if code != 0:
            raise TrialError(f"the {trial.system} run exited with code {code}:\n{launcher.read_log('trial')}")
        return msgspec.json.decode(Path(directory, VALUES_FILE).read_bytes(), type=dict[str, float])


def _measure(trial: Trial, directory: Path) -> None:
    if set(trial.rows) <= set(WORKFLOW_ROWS):
        with WORKFLOW_ENGINES[trial.system](directory) as engine:
            values = WorkflowWorkloads(engine, quick=trial.quick).measure(trial.rows)
    else:
        with SYSTEMS[trial.system](directory) as system:
            values = Workloads(system, quick=trial.quick).measure(trial.rows)
    (directory / VALUES_FILE).write_bytes(msgspec.json.encode(values))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Skip the interpreter's cleanup, in which Celery's result objects would keep reconnecting to the stopped Redis.
    try:
        _measure(msgspec.json.decode(sys.argv[1], type=Trial), Path(sys.argv[2]))
    except BaseException:  # noqa: BLE001  # The parent reports the traceback.
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
