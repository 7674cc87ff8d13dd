"""A log in which handlers record when and where each attempt ran.

Each process appends to its own file, once before a step and once after it. Start records without an end record
therefore identify the attempts that a kill or freeze interrupted.
"""

import os
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from examples.orders.order import Step
from examples.orders.shop.inventory import SoldOut
from examples.orders.shop.shipping import Undeliverable


class AttemptStart(msgspec.Struct, frozen=True, tag="started"):
    at_ns: int
    wall_ms: int
    """The start time on the wall clock, for comparison with the cluster's timestamps."""
    peer: str
    pid: int
    step: Step
    number: str
    attempt: int
    fence: int


class AttemptEnd(msgspec.Struct, frozen=True, tag="ended"):
    at_ns: int
    step: Step
    number: str
    fence: int
    error: str
    """The exception type, or "" if the step succeeded."""


_FINAL_OUTCOMES = frozenset({"", SoldOut.__name__, Undeliverable.__name__})
AttemptLine = AttemptStart | AttemptEnd
_DECODER: msgspec.json.Decoder[AttemptLine] = msgspec.json.Decoder(AttemptLine)


class AttemptLog:
    """Writes the attempt log of one process. It is thread-safe, because each line is a single append."""

    def __init__(self, directory: Path, peer: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._peer, self._pid = peer, os.getpid()
        self._file = os.open(directory / f"{peer}-{self._pid}.ndjson", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)

    def close(self) -> None:
        os.close(self._file)

    @contextmanager
    def attempt(self, step: Step, number: str, attempt: int, fence: int) -> Iterator[None]:
        """Log when the body of the `with` statement, which runs one step of an order, starts and ends."""
        self._write(
            AttemptStart(
                time.monotonic_ns(), time.time_ns() // 1_000_000, self._peer, self._pid, step, number, attempt, fence
            )
        )
        error = ""
        try:
            yield
        except BaseException as failure:
            error = type(failure).__name__
            raise
        finally:
            self._write(AttemptEnd(time.monotonic_ns(), step, number, fence, error))

    def _write(self, line: AttemptLine) -> None:
        os.write(self._file, msgspec.json.encode(line) + b"\n")


class AttemptReader:
    """Reads the attempt logs of all processes incrementally."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._read_bytes: dict[Path, int] = {}
        self.starts: list[AttemptStart] = []
        self.ends: list[AttemptEnd] = []
        self.done: set[tuple[Step, str]] = set()
        """The (step, order number) pairs that have succeeded or failed permanently."""
        self._running: dict[int, set[tuple[Step, str, int]]] = {}

    def follow(self) -> None:
        """Read the lines that were appended since the last call."""
        for path in sorted(self._directory.glob("*.ndjson")):
            with path.open("rb") as file:
                file.seek(self._read_bytes.get(path, 0))
                text = file.read()
            # Ignore a last line that is still being written or was truncated by a kill.
            complete = text[: text.rfind(b"\n") + 1]
            self._read_bytes[path] = self._read_bytes.get(path, 0) + len(complete)
            pid = int(path.stem.rpartition("-")[2])
            for line in complete.splitlines():
                self._record(pid, _DECODER.decode(line))

    def running(self, pid: int) -> int:
        """Return the number of unfinished attempts in a process."""
        return len(self._running.get(pid, ()))

    def running_at(self, pids: Collection[int], at_ns: int) -> int:
        """Return the number of attempts that were unfinished in these processes at a past time."""
        ended = {(end.step, end.number, end.fence) for end in self.ends if end.at_ns <= at_ns}
        starts = [start for start in self.starts if start.pid in pids and start.at_ns <= at_ns]
        return sum((start.step, start.number, start.fence) not in ended for start in starts)

    def _record(self, pid: int, line: AttemptLine) -> None:
        running = self._running.setdefault(pid, set())
        if isinstance(line, AttemptStart):
            self.starts.append(line)
            running.add((line.step, line.number, line.fence))
            return
        running.discard((line.step, line.number, line.fence))
        self.ends.append(line)
        if line.error in _FINAL_OUTCOMES:
            self.done.add((line.step, line.number))
