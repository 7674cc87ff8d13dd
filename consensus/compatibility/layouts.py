"""Write a sample of each kind of file in a data directory, so that a changed layout changes a fingerprint.

A release that still reads the old layout but writes a new one would pass every other check, and prevent a rollback.

Invariants:

- A sample depends only on the feature level and on the code that writes the real files.
- A released sample never changes. To cover more, add a sample.
"""

from collections.abc import Iterable

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.members import initial_config
from quorate.consensus.protocol.ports import DiskOp, Write
from quorate.consensus.raft.core.identity import DiskIdentity, write_identity
from quorate.consensus.raft.core.log import encode_config
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter, snapshot_name
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog
from quorate.consensus.storage.wal_format import StateDigest

CLUSTER, PEER, DISK = "sample", "a", "disk"
FILE_BYTES = 4_096


def write_samples(level: int) -> dict[str, bytes]:
    """Return the file names and contents that this build writes for fixed data, by kind of file."""
    return {
        "snapshot files": _join_writes(_write_snapshot(level)),
        "log files": _join_writes(_write_log()),
        "identity files": _join_writes(write_identity(DiskIdentity(CLUSTER, PEER, DISK, 1))),
    }


def _write_snapshot(level: int) -> list[DiskOp]:
    store = Store()
    store.now.level = level
    snapshot = StateMachine(store).begin_snapshot()
    writer = SnapshotWriter()
    frames = [writer.begin(SnapshotHeader(CLUSTER, 2, 1, initial_config({PEER: DISK})))]
    while (chunk := snapshot.chunk(FILE_BYTES)) is not None:
        frames.append(writer.chunk(chunk))
    return [Write(snapshot_name(2), 0, b"".join([*frames, writer.end()]))]


def _write_log() -> list[DiskOp]:
    wal = WriteAheadLog(CLUSTER, DISK, FILE_BYTES, EMPTY)
    wal.save_hard_state(1, PEER)
    wal.append(2, 1, encode_config(initial_config({PEER: DISK}).members, {}))
    wal.save_commit(2, StateDigest(1, 2, 3, b"hash"))
    wal.truncate(3, 1)
    wal.reset(4, 5)
    return wal.take()


def _join_writes(ops: Iterable[DiskOp]) -> bytes:
    return b"".join([op.name.encode() + op.data for op in ops if isinstance(op, Write)])
