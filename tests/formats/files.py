"""Writes golden files: several backups, the logs that produced them, and a task history.

Invariant: together, the backups contain a record in every table that the random test traffic fills.
"""

import hashlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.protocol.commands import RaiseLevel
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.members import RaftConfig, RaftMember
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter
from quorate.node.history.database import open_for_writing
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.task import State, Task
from tests.consensus.fsm.harness import START_MS, LogHarness
from tests.consensus.fsm.traffic.generator import Traffic
from tests.formats import commands
from tests.node.history.rows import row

GOLDEN_DIR = Path(__file__).with_name("golden")
BACKUP, LOG = ".backup", ".entries"
HISTORY = "ended.history"
STEPS = 170
SEEDS = range(40)


class RecordedLog(msgspec.Struct, frozen=True, array_like=True):
    """A recorded log, with the number of its deliberately malformed operations."""

    entries: list[bytes]
    malformed: int

    @staticmethod
    def of(entries: list[bytes]) -> "RecordedLog":
        return RecordedLog(entries, malformed_in(entries))


def malformed_in(entries: list[bytes]) -> int:
    """Count the log entries, and the operations inside them, that the current version of Quorate cannot decode."""
    read = [read_entry(entry) for entry in entries]
    return sum(1 if entry is None else sum(read_command(op.command) is None for op in entry.ops) for entry in read)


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


def write(version: str) -> set[str]:
    """Write golden files into a new directory named `version`.

    Return the names of the state machine's tables that have no record in any of those files.
    """
    folder = GOLDEN_DIR / version
    folder.mkdir()
    (folder / commands.NAME).write_bytes(msgspec.json.format(msgspec.json.encode(commands.command_schema())))
    history, rows = HistoryWriter(open_for_writing(folder / HISTORY)), ended()
    history.execute(HistoryBatch(rows, [(1, len(rows))], 77))
    history.close()
    uncovered = {table.name for table in StateMachine()._store.tables.values()}
    for seed in SEEDS:
        traffic = Traffic(seed, has_workflows=True)
        traffic.log = LogHarness(OLDEST)
        traffic.log.done(RaiseLevel(NEWEST))
        for _ in range(STEPS):
            traffic.step()
        machine = traffic.log.machine
        added = uncovered & {table.name for table in machine._store.tables.values() if table.records}
        if added:
            uncovered -= added
            (folder / f"traffic-{seed}{BACKUP}").write_bytes(b"".join(_backup(machine, version)))
            (folder / f"traffic-{seed}{LOG}").write_bytes(msgspec.msgpack.encode(RecordedLog.of(traffic.log.entries)))
    return uncovered


def _backup(machine: StateMachine, version: str) -> Iterator[bytes]:
    """Yield a backup in the format of `quorate snapshot save`."""
    writer, snapshot = SnapshotWriter(), machine.begin_snapshot()
    members = RaftConfig(0, {"a": RaftMember(hashlib.blake2b(b"a", digest_size=16).hexdigest())})
    state = [writer.begin(SnapshotHeader("formats", machine.index, machine.term, members))]
    while (chunk := snapshot.chunk(4_000)) is not None:
        state.append(writer.chunk(chunk))
    state.append(writer.end())
    rows = [tombstone.record for tombstone in machine.tombstones.values() if tombstone.record is not None]
    header = backup_format.BackupHeader(
        backup_format.VERSION, version, "formats", "a", START_MS, machine.index, writer.size
    )
    yield from backup_format.write(header, state, [sorted(rows, key=lambda row: row.end_seq)])
