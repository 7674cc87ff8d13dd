"""Handlers for `quorate netsim live`, which record every execution outside the cluster.

Invariant: an attempt first appends a line to a per-process file, in a single write. The record therefore survives a
kill and does not depend on what the cluster reports.
"""

import errno
import itertools
import os
import threading
import time
from functools import cache
from pathlib import Path

import msgspec

import quorate

_calls = itertools.count(1)
_append_lock = threading.Lock()


def _append(line: bytes) -> None:
    """Append a line. If the disk is full, leave the file unchanged and raise `OSError`."""
    with _append_lock:
        file = _open_log()
        before = os.fstat(file).st_size
        if os.write(file, line) != len(line):
            os.ftruncate(file, before)
            raise OSError(errno.ENOSPC, "the attempt record was only partially written")


@cache
def _open_log() -> int:
    name = f"{os.environ['QUORATE_LIVE_PEER']}-{os.getpid()}-{time.time_ns()}.jsonl"
    path = Path(os.environ["QUORATE_LIVE_EFFECTS"]) / name
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)


@quorate.task("chaos.record")
def record(seconds: float, failures: int) -> dict[str, str | int]:
    """Run a test task that logs its attempt to a file, sleeps, and returns an ID that is unique to this execution.

    The task's first `failures` attempts raise an error instead of returning.
    """
    context = quorate.current()
    run = f"{os.getpid()}-{time.monotonic_ns()}-{next(_calls)}"
    effect = {
        "type": "started",
        "peer": os.environ["QUORATE_LIVE_PEER"],
        "pid": os.getpid(),
        "run": run,
        "task": context.task,
        "attempt": context.attempt,
        "fence": context.raw_fence,
        "at_ns": time.monotonic_ns(),
    }
    _append(msgspec.json.encode(effect) + b"\n")
    context.cancelled.wait(seconds)
    fails = context.attempt <= failures
    finish = {
        "type": "finished",
        "run": run,
        "outcome": "failed" if fails else "succeeded",
        "at_ns": time.monotonic_ns(),
    }
    _append(msgspec.json.encode(finish) + b"\n")
    if fails:
        raise RuntimeError("injected handler failure")
    return {"run": run, "fence": context.raw_fence}
