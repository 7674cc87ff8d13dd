"""Freezes the logs of the state machine's unit tests, which reach rare rules that the generated logs miss.

A unit test changes together with the rule that it checks, whereas its frozen log keeps the released rule.

Invariant: the hashes come from a replay outside the test. A log is therefore valid even if its test patches a constant
or edits the state.
"""

import hashlib
import lzma
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import msgspec

from tests.formats.logs import replay

ROOT = Path(__file__).resolve().parents[2]
SUFFIX = ".logs"
TESTS = (
    "tests/consensus/fsm",
    # These tests take long, and reach no further rule.
    "--ignore=tests/consensus/fsm/fuzzer",
    "--ignore=tests/consensus/fsm/test_determinism.py",
    "--ignore=tests/consensus/fsm/test_scale.py",
    "--deselect=tests/consensus/fsm/store/test_task_records.py::test_memory_per_waiting_task_is_bounded",
    "--deselect=tests/consensus/fsm/test_idempotency.py::test_history_keeps_more_than_100_000_keys",
)
MAX_LOG_BYTES = 3_000_000
"""A larger log is left out, because every run of the tests would have to decompress it."""


class UnitLog(msgspec.Struct, frozen=True, array_like=True):
    """The log of a test. To keep the file small, it has two hashes in all, rather than two for each entry.

    Attributes:
        test: The test that produced the entries. It may have been changed or removed since.
        level: The feature level at which the log begins.
        entries: The log entries.
        states: A hash of the states after all entries.
        outputs: A hash of the replies, events and changes to the history of all entries.
    """

    test: str
    level: int
    entries: tuple[bytes, ...]
    states: bytes
    outputs: bytes

    @staticmethod
    def of(test: str, level: int, entries: Sequence[bytes]) -> "UnitLog":
        states, outputs = hashlib.blake2b(digest_size=8), hashlib.blake2b(digest_size=8)
        for state, output in replay(entries, level):
            states.update(state)
            outputs.update(output)
        return UnitLog(test, level, tuple(entries), states.digest(), outputs.digest())

    def find_divergence(self) -> str | None:
        """Describe how this version differs from the recording one, if it does."""
        replayed = UnitLog.of(self.test, self.level, self.entries)
        if replayed.states != self.states:
            return f"the state differs in the log of {self.test}"
        if replayed.outputs != self.outputs:
            return f"the replies, events or history differ in the log of {self.test}"
        return None


def record() -> list[UnitLog]:
    """Run the unit tests, which must pass, and return their distinct logs."""
    with tempfile.TemporaryDirectory() as temporary:
        saved = Path(temporary, "logs")
        options = ["--quiet", "-p", "tests.formats.unit_log_plugin", f"--save-logs={saved}"]
        environment = os.environ | {"PYTHONHASHSEED": "0"}  # The same tests must give the same logs.
        subprocess.run([sys.executable, "-m", "pytest", *options, *TESTS], cwd=ROOT, env=environment, check=True)
        collected = msgspec.msgpack.decode(saved.read_bytes(), type=list[tuple[str, int, tuple[bytes, ...]]])
    tests = {(level, entries): test for test, level, entries in collected if sum(map(len, entries)) <= MAX_LOG_BYTES}
    return [UnitLog.of(test, level, entries) for (level, entries), test in tests.items()]


def write(folder: Path) -> None:
    """Write all logs into the directory of a release."""
    (folder / f"unit-tests{SUFFIX}").write_bytes(_compress(record()))


def add_new_logs(folder: Path) -> None:
    """Add a file with the logs that no version has recorded, and remove the files in `folder` that no longer replay.

    A file is named after its content and never rewritten, so that git can merge the recordings of two branches.
    """
    current = record()
    folder.mkdir(exist_ok=True)
    for path in sorted(folder.glob(f"*{SUFFIX}")):
        if any(log.find_divergence() for log in read(path)):
            path.unlink()
    recorded = {(log.level, log.entries) for path in folder.parent.rglob(f"*{SUFFIX}") for log in read(path)}
    added = [log for log in current if (log.level, log.entries) not in recorded]
    if added:
        content = _compress(added)
        digest = hashlib.blake2b(content, digest_size=4).hexdigest()
        (folder / f"unit-tests-{digest}{SUFFIX}").write_bytes(content)


def read(path: Path) -> list[UnitLog]:
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=list[UnitLog])


def _compress(logs: list[UnitLog]) -> bytes:
    return lzma.compress(msgspec.msgpack.encode(logs))
