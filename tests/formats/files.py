"""Writes the golden files that need no real peer: logs, a backup of the state after each, and a task history."""

import hashlib
import lzma
from collections.abc import Iterator
from pathlib import Path

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.levels import OLDEST
from quorate.consensus.protocol.members import RaftConfig, RaftMember
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter
from quorate.node.history.database import open_for_writing
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.history import HistoryRow
from quorate.scheduling.model.task import State, Task
from tests.consensus.fsm.harness import START_MS, LogHarness
from tests.formats import commands
from tests.formats.logs import RecordedLog, generate_logs
from tests.node.history.rows import row

GOLDEN_DIR = Path(__file__).with_name("golden")
BACKUP, LOG = ".backup", ".entries"
HISTORY = "ended.history"


def ended() -> list[Task]:
    """Return the tasks that every golden history file contains."""
    return [
        row(
            end,
            key=f"k{end}",
            queue="fast" if end % 2 else "slow",
            state=State.SUCCEEDED if end % 5 else State.FAILED,
        )
        for end in range(1, 41)
    ]


def write(folder: Path) -> None:
    """Write the files into a directory that is named after the version."""
    (folder / commands.NAME).write_bytes(msgspec.json.format(msgspec.json.encode(commands.command_schema())))
    history, rows = HistoryWriter(open_for_writing(folder / HISTORY)), ended()
    history.execute(HistoryBatch(list(rows), [(1, len(rows))], 77))
    history.close()
    for name, log in generate_logs():
        backup = write_backup(log.machine, list_rows(log.entries), folder.name)
        (folder / f"{name}{BACKUP}").write_bytes(b"".join(backup))
        _write_log(folder / f"{name}{LOG}", log.entries)


def add_new_logs(folder: Path) -> None:
    """Add the logs that no version has recorded, and remove those in `folder` that no longer replay.

    A log is named after its content and never rewritten, so that git can merge the recordings of two branches.
    """
    folder.mkdir(exist_ok=True)
    for path in sorted(folder.glob(f"*{LOG}")):
        if read_log(path).find_divergence():
            path.unlink()
    recorded = [read_log(path).entries for path in folder.parent.rglob(f"*{LOG}")]
    for name, log in generate_logs():
        if log.entries not in recorded:
            digest = hashlib.blake2b(b"".join([*log.entries, log.machine.state_hash]), digest_size=4).hexdigest()
            _write_log(folder / f"{name}-{digest}{LOG}", log.entries)


def _write_log(path: Path, entries: list[bytes]) -> None:
    path.write_bytes(lzma.compress(msgspec.msgpack.encode(RecordedLog.of(entries))))


def read_log(path: Path) -> RecordedLog:
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=RecordedLog)


def list_rows(entries: list[bytes]) -> list[HistoryRow]:
    """Return the history after a log."""
    machine = LogHarness(OLDEST).machine
    rows = [row for index, entry in enumerate(entries, 1) for row in machine.apply(index, 1, entry).history_rows]
    return [row for row in rows if machine.deletion_floor().retains(row) and not machine.is_purged(row.end_seq)]


def write_backup(machine: StateMachine, rows: list[HistoryRow], version: str) -> Iterator[bytes]:
    """Yield a backup in the format of `quorate snapshot save`."""
    writer, snapshot = SnapshotWriter(), machine.begin_snapshot()
    members = RaftConfig(0, {"a": RaftMember(hashlib.blake2b(b"a", digest_size=16).hexdigest())})
    state = [writer.begin(SnapshotHeader("formats", machine.index, machine.term, members))]
    while (chunk := snapshot.chunk(4_000)) is not None:
        state.append(writer.chunk(chunk))
    state.append(writer.end())
    header = backup_format.BackupHeader(
        backup_format.VERSION, version, "formats", "a", START_MS, machine.index, writer.size
    )
    yield from backup_format.write(header, state, [rows])
