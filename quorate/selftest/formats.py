"""Samples of the files and frames that a peer writes, each together with what the peer reads back from it.

`consensus.compatibility` covers the fields of the records. These samples cover what surrounds them, such as names,
checksums and framing, and the code that reads them.

Invariants:
- A sample uses the production code, fixed data and no file system.
- A released sample never changes. To cover more, add a sample.
"""

import io
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, cast

from msgspec.structs import replace

from quorate.consensus.islands import offline_log, outbox
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import initial_config
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.protocol.ports import Disk, DiskOp, Write
from quorate.consensus.raft.core import identity
from quorate.consensus.raft.core.log import CONFIG, NO_OP, REGULAR, RaftLog
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.raft import PROTOCOL
from quorate.consensus.storage import backup_format, snapshot, wal
from quorate.consensus.storage.files import decode_checked, encode_checked
from quorate.consensus.storage.wal_format import SECTOR, StateDigest
from quorate.consensus.storage.wal_recovery import recover
from quorate.conversion.blobs import find_blobs, identify, is_intact, namespace_of, pack, size_of, unpack
from quorate.conversion.plain import encode_json
from quorate.node.disk import blobs
from quorate.node.history import database
from quorate.node.history.reader import MAX_END_SEQ, HistoryReader
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.node.transport import frames, handshake
from quorate.node.workflows.check import MemoryFiles
from quorate.scheduling.model import task as model
from quorate.scheduling.model.history import ArchivedRecord, HistoryRow
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import State, Task, TaskError, TaskId

TASK, PARENT, ROOT = (TaskId(f"01HF7YAT00{number:016}") for number in range(3))
RECORD = ArchivedRecord(3, 4, "shop", False, TASK, "name", b"data")
DATA = bytes(range(256))
SEGMENT_BYTES = 4 * SECTOR

_HISTORY_QUERIES = (
    """
    SELECT end_seq, id, seq, namespace, queue, handler, state, key, unique_key, ended_ms, ended_age, submitted_ms,
        schedule, parent, root, error, reason, workflow_role, failure_group, retried, labelled, is_failure
    FROM ended ORDER BY end_seq
    """,
    "SELECT end_seq, ended_age, namespace, is_failure, task, name, checksum, record FROM archived",
    "SELECT name, value, seq FROM label ORDER BY name, seq",
    "SELECT first, last FROM span ORDER BY first",
    "SELECT name, value FROM progress WHERE name = 'readable_index'",
    "PRAGMA application_id",
)


class _MemoryDisk:
    """The files that some operations have written."""

    def __init__(self, ops: Iterable[DiskOp] = ()) -> None:
        self.files: dict[str, bytes] = {}
        self.write_durably(ops, lambda: None)

    def write_durably(self, ops: Iterable[DiskOp], done: Callable[[], None]) -> None:
        for op in ops:
            if isinstance(op, Write):
                self.files[op.name] = self.files.get(op.name, b"")[: op.offset].ljust(op.offset, b"\0") + op.data
        done()

    def names(self) -> list[str]:
        return sorted(self.files)

    def read(self, name: str) -> bytes:
        return self.files[name]

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return self.files[name][offset : offset + size]


def _list_file_names() -> list[str]:
    """A build that looked for a file under another name would take its data for missing."""
    islands = [offline_log.PREFIX, outbox._name(26), outbox.LAST, outbox.SENT]
    stores = [database.FILE_NAME, blobs.DIRECTORY_NAME, blobs.DAMAGED_NAME]
    return [identity.NAME, wal.segment_name(26), snapshot.snapshot_name(26), *islands, *stores]


def _write_log() -> list[Any]:
    writer = wal.WriteAheadLog("sample", "disk", SEGMENT_BYTES, wal.EMPTY)
    writer.save_hard_state(1, None)
    writer.append(2, 1, REGULAR + b"before the reset")
    writer.reset(10, 1)
    for index, command in enumerate([REGULAR + bytes(2 * SECTOR), REGULAR + DATA * 3, NO_OP, CONFIG], start=11):
        writer.append(index, 1, command)
    writer.save_commit(12, StateDigest(10, 12, 3, DATA[:16]))
    disk = _MemoryDisk(writer.take())
    writer.flushed()
    writer.truncate(14, 1)
    writer.save_hard_state(2, "b")
    writer.append(14, 2, NO_OP)
    writer.save_commit(13)
    disk.write_durably(writer.take(), writer.flushed)
    disk.files = {name: data.ljust(SEGMENT_BYTES, b"\0") for name, data in disk.files.items()}
    found = recover(cast(Disk, disk), "sample", "disk", 10, 0)
    base = (found.base_index, found.base_term)
    tail = found.tail
    log = RaftLog(writer, RaftState(), base, found.entries, initial_config({"a": "disk"}))
    state = [base, found.entries, found.commit_index, found.digests, tail.term, tail.vote, tail.stale]
    return [disk.files, state, log.checksum_at(14)]


def _write_snapshot() -> list[Any]:
    writer = snapshot.SnapshotWriter()
    name = snapshot.snapshot_name(2)
    header = snapshot.SnapshotHeader("sample", 2, 1, initial_config({"a": "disk"}))
    data = b"".join([writer.begin(header), writer.chunk(DATA), writer.chunk(b"last"), writer.end()])
    disk = cast(Disk, _MemoryDisk([Write(name, 0, data)]))
    return [data, snapshot.check_snapshot(disk, name) == (header, len(data)), list(snapshot.read_snapshot(disk, name))]


def _write_backup() -> list[Any]:
    header = backup_format.BackupHeader(backup_format.VERSION, "1.0", "sample", "a", 1, 2, len(DATA))
    chunk = BlobChunk(identify("shop", DATA), 0, DATA)
    data = b"".join(backup_format.write(header, [DATA], [[RECORD]], [chunk]))
    return [data, list(backup_format.read(io.BytesIO(data))) == [header, DATA, [RECORD], chunk]]


def _write_island_files() -> list[Any]:
    disk = _MemoryDisk()
    log = offline_log.OfflineLog(cast(Disk, disk), disk, int)
    log._write(log.begin(5_000), offline_log.OfflineRecord(seen=("a", "b")), lambda: None)
    log.mark_healed(6_000)
    episodes = offline_log.OfflineLog(cast(Disk, disk), disk, int).episodes.values()
    entry = encode_checked(outbox.MAGIC, ["entry"])
    found = [(episode.started_ms, episode.healed_ms, sorted(episode.seen)) for episode in episodes]
    return [disk.files, found, entry, decode_checked(outbox.MAGIC, entry, list[str])]


def _list_history_rows() -> list[HistoryRow]:
    succeeded = Task(
        id=TASK,
        seq=11,
        handler="shop.pay",
        args=b"{}",
        namespace="shop",
        queue="Slow",
        priority=0,
        key="Key é",
        digest=b"digest",
        not_before_ms=0,
        deadline_ms=0,
        timeout_ms=0,
        after=(),
        run_after_failure=False,
        retry=None,
        labels={"Day": "Monday"},
        principal="ada",
        trace="",
        submitted_stamp=5 << 16,
        state=State.SUCCEEDED,
        ended_stamp=6 << 16,
        ended_age=7,
        end_seq=1,
        options=TaskOptions(unique_key="Unique", schedule="daily"),
        lineage=model.Lineage(PARENT, "shop", ROOT, "shop"),
    )
    error = TaskError("ValueError", "declined")
    failed = replace(succeeded, id=PARENT, seq=12, end_seq=2, key="", state=State.FAILED, error=error, is_failure=True)
    return [succeeded, replace(failed, options=None, lineage=None, labels=None, reason="error"), RECORD]


def _write_history() -> list[Any]:
    rows = _list_history_rows()
    path = Path(database.FILE_NAME)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        database.prepare_schema(connection, path)
        HistoryWriter(connection).execute(HistoryBatch(rows, [(1, 3), (5, 6)], 9))
        stored = [connection.execute(query).fetchall() for query in _HISTORY_QUERIES]
        reopened = HistoryWriter(connection)
        reader = HistoryReader(path, connection)
        reader.check_counts()
        found = [
            [row for batch in reader.scan() for row in batch] == rows,
            reader.find(TASK) == reader.find_key("shop", "Key é") == rows[0],
            reader.find_unique_key(("shop", "shop.pay", "Unique"), MAX_END_SEQ) == rows[0],
            reader.find_record(RECORD.name) == reader.find_record_at(RECORD.end_seq) == RECORD,
            list(reader.records_of(TASK, 0)) == [RECORD],
            sorted(reader.used_keys("shop", ["Key é", "key é"]) | reader.used_names([RECORD.name, "other"])),
        ]
        return [database._SCHEMA.split(), stored, reopened.spans.ranges, reopened.stored_index(), found]


def _write_large_values() -> list[Any]:
    files = MemoryFiles()
    value = {"scan": DATA, "lines": ["text"] * 100}
    stored = encode_json(pack(value, partial(files.write, "shop"), is_arguments=True, inline_bytes=64))
    found = [(blob, size_of(blob), namespace_of(blob), is_intact(blob, [files[blob]])) for blob in find_blobs(stored)]
    return [stored, found, is_intact(identify("shop", DATA), [DATA[1:]]), unpack(stored, files.read)]


def _write_peer_frames() -> list[Any]:
    plain = frames.encode_frame(DATA, len(DATA))
    compressed = frames.encode_frame(DATA * 100, len(DATA))
    rejection = handshake.encode_hello(handshake.HandshakeRejection("reason", Lineage("cluster")))
    # The rest of a compressed frame depends on the version of Zstandard.
    codec = compressed[frames.HEADER.size - 1 :].replace(b"\0", b"")[:5]
    return [PROTOCOL, rejection, plain, codec, frames.FrameReader().feed(plain + compressed) == [DATA, DATA * 100]]


SAMPLES: dict[str, Callable[[], Any]] = {
    "file names": _list_file_names,
    "log files": _write_log,
    "snapshot files": _write_snapshot,
    "backup files": _write_backup,
    "outbox and island files": _write_island_files,
    "history rows": _write_history,
    "large values": _write_large_values,
    "peer frames": _write_peer_frames,
}
