"""Handlers that record each of their runs in a file outside the cluster, and the audit of that file.

A line has the name of the work, the task's ID, the worker, the start of the run, and its end or `inf`. Each run appends
a line when it starts and another when it ends. Times come from the monotonic clock, which all local processes share.
"""

import math
import os
import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import NamedTuple

import quorate

FILE_VARIABLE = "BENCH_LEDGER"
WORKER_VARIABLE = "BENCH_WORKER"
LONG_S = 3.0
"""The duration of a long task or step. It is well below `timeouts.shutdown_s`, so SIGTERM must not interrupt it."""
COMMIT_S = 2.0
"""A run that ended at most this long before a kill counts as running, because its result may be uncommitted."""


def _run(name: str, duration_s: float = 0.0) -> None:
    start = f"{name} {quorate.current().task} {os.environ[WORKER_VARIABLE]} {time.monotonic()}"
    with Path(os.environ[FILE_VARIABLE]).open("ab", buffering=0) as file:
        file.write(f"{start} inf\n".encode())
        time.sleep(duration_s)
        file.write(f"{start} {time.monotonic()}\n".encode())


@quorate.task("ledger.short")
def short(name: str, _submitted_at: float = 0.0) -> None:
    _run(name)


@quorate.task("ledger.long")
def long(name: str, _submitted_at: float) -> None:
    _run(name, LONG_S)


@quorate.task("ledger.staging")
def staging(name: str, _submitted_at: float) -> None:
    """Stage tasks with idempotency keys, which the worker must look up in the history of a voter."""
    _run(name)
    for key in _list_keys(name):
        short.options(key=key).submit(key)


def _list_keys(name: str) -> list[str]:
    """Return a new key and one from the first half of the load, whose task has soon left the replicated state."""
    number = int(name.rpartition("-")[2]) // len(MIX) + 1
    return [f"keyed-{number}", f"keyed-{number // 2}"]


@quorate.step
def step(name: str, duration_s: float) -> None:
    _run(name, duration_s)


@quorate.workflow("ledger.workflow")
def workflow(name: str, _submitted_at: float) -> None:
    step(name, 0.0)
    quorate.sleep(2)
    short(f"{name}-child")
    step(f"{name}-last", LONG_S)


MIX = ("long", "short", "short", "staging", "short", "short", "workflow", "short", "short", "short")
"""The handlers that the load submits in turn, each with the name `HANDLER-NUMBER`."""


def list_work(name: str) -> list[str]:
    """Return the names that a submission must add to the ledger."""
    if name.startswith("workflow-"):
        return [name, f"{name}-child", f"{name}-last"]
    return [name, *_list_keys(name)] if name.startswith("staging-") else [name]


class Run(NamedTuple):
    task: str
    worker: str
    started_at: float
    ended_at: float


class Ledger:
    """Follows the file while it grows."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self._offset = 0
        self._runs: dict[str, dict[float, Run]] = defaultdict(dict)
        file.touch()

    def read(self) -> dict[str, list[Run]]:
        """Return the runs of each name, in the order of their starts."""
        with self.file.open("rb") as file:
            file.seek(self._offset)
            lines = file.read().split(b"\n")[:-1]
        for line in lines:
            self._offset += len(line) + 1
            name, task, worker, started_at, ended_at = line.decode().split()
            self._runs[name][float(started_at)] = Run(task, worker, float(started_at), float(ended_at))
        return {name: [runs[start] for start in sorted(runs)] for name, runs in self._runs.items()}


class Audit(NamedTuple):
    lost: list[str]
    """The names whose last run is missing or has not ended."""
    interrupted: list[str]
    """A name for each run that was repeated because its worker was killed."""
    repeated: list[str]
    """A name for each other run that was repeated, including by a second task."""


def audit(runs: Mapping[str, list[Run]], expected: Collection[str], killed_at: Mapping[str, float]) -> Audit:
    """Compare the runs with the expected names and the time at which each killed worker was killed."""
    lost = [name for name in expected if name not in runs or runs[name][-1].ended_at == math.inf]
    result = Audit(lost, [], [])
    for name, (*earlier, last) in runs.items():
        for run in earlier:
            was_killed = run.worker in killed_at and run.ended_at >= killed_at[run.worker] - COMMIT_S
            is_excused = was_killed and run.task == last.task and last.started_at > killed_at[run.worker]
            (result.interrupted if is_excused else result.repeated).append(name)
    return result
