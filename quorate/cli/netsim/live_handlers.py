"""Handlers for `quorate netsim live`, which record every execution outside the cluster.

Invariant: an attempt first appends a line to a per-process file, in a single write. The record therefore survives a
kill and does not depend on what the cluster reports.
"""

import contextlib
import errno
import itertools
import os
import threading
import time
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

import msgspec

import quorate
from quorate.netsim.live.evidence import ORDER, SIGNAL, SIGNAL_NAME, SIGNALS, HandlerRun

_calls = itertools.count(1)
_append_lock = threading.Lock()


def _append(item: HandlerRun) -> None:
    """Append a line. If the disk is full, leave the file unchanged and raise `OSError`."""
    line = msgspec.json.encode(item) + b"\n"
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


@contextlib.contextmanager
def _logged(label: str = "", seen: Sequence[str] = ()) -> Iterator[str]:
    """Log the start and the end of an execution, and yield an ID that is unique to it."""
    context = quorate.current()
    run = f"{os.getpid()}-{time.monotonic_ns()}-{next(_calls)}"
    peer = os.environ["QUORATE_LIVE_PEER"]
    at_ns = time.monotonic_ns()
    start = HandlerRun(peer, os.getpid(), run, context.call_id, context.attempt, context.raw_fence, at_ns, label=label)
    _append(start)
    outcome = "failed"
    try:
        yield run
        outcome = "succeeded"
    finally:
        # A cached workflow ends in a later attempt, and only that attempt may commit its result.
        last = msgspec.structs.replace(start, attempt=context.attempt, fence=context.raw_fence)
        _append(msgspec.structs.replace(last, ended_ns=time.monotonic_ns(), outcome=outcome, seen=tuple(seen)))


@quorate.task("chaos.record")
def record(seconds: float, failures: int) -> dict[str, str | int]:
    """Run a test task that logs its attempt to a file, sleeps, and returns an ID that is unique to this execution.

    The task's first `failures` attempts raise an error instead of returning.
    """
    context = quorate.current()
    with _logged() as run:
        context.cancelled.wait(seconds)
        if context.attempt <= failures:
            raise RuntimeError("injected handler failure")
        return {"run": run, "fence": context.raw_fence}


def _work(label: str, seconds: float) -> str:
    with _logged(label) as run:
        quorate.current().cancelled.wait(seconds)
        return run


def _undo(label: str, seconds: float) -> str:
    task, _, action = label.partition(" ")
    return _work(f"{task} {_COMPENSATIONS[action]}", seconds)


_COMPENSATIONS = {"reserve": "release", "charge": "refund"}
_RETRY = quorate.Retry(max=50)
_reserve = quorate.step("chaos.reserve", retry=_RETRY)(_work)
_reserve.compensation(quorate.step("chaos.release", retry=_RETRY)(_undo))
_charge = quorate.task("chaos.charge", retry=_RETRY)(_work)
_charge.compensation(quorate.task("chaos.refund", retry=_RETRY)(_undo))
_child = quorate.task("chaos.child", retry=_RETRY)(_work)
_answer = quorate.Signal(SIGNAL_NAME, int)


@quorate.workflow(ORDER)
def order(seconds: float, failures: int) -> dict[str, str]:
    """Run a saga that logs the outcomes that each of its attempts sees. With `failures`, it fails at the end."""
    seen: list[str] = []
    task = quorate.current().task
    with _logged(ORDER, seen) as run, quorate.saga():
        seen.append(_reserve(f"{task} reserve", seconds))
        seen.append(_charge(f"{task} charge", seconds))
        quorate.sleep(seconds * 5)
        for _ in range(SIGNALS):
            try:
                seen.append(f"{SIGNAL} {_answer.get(timeout=seconds)}")
            except TimeoutError:
                seen.append("timeout")
        parcels = [_child.submit(f"{task} ship {number}", seconds) for number in range(2)]
        seen.extend(parcel.result() for parcel in quorate.as_completed(parcels))
        if failures:
            raise quorate.Fail("injected workflow failure")
        return {"run": run}
