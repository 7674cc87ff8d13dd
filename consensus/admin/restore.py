"""Create a new cluster from a backup, or from one surviving peer after the quorum is permanently lost.

Invariants:

- The new cluster has a new bootstrap ID. Peers of the old cluster are rejected until their data directories are
  emptied.
- Its lineage supersedes the old cluster (see `supersession.py`), and its first log entry raises the fencing tokens
  (see `fsm/recovery.py`).
- The cluster starts with one voter. The other peers join as learners and are promoted once they catch up.
- Revoked credentials stay revoked.
- After a crash midway, the peer cannot commit anything. Running the command again completes the operation.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from quorate.consensus.protocol.codec import encode_recovery_entry
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import Members, RaftConfig, RaftMember
from quorate.consensus.protocol.ports import Disk, DiskOp, PeerId, Rename, Sync, Write
from quorate.consensus.raft.core.identity import RECOVERED, RESTORED, DiskIdentity, write_identity
from quorate.consensus.raft.core.log import REGULAR, RaftLog, encode_config
from quorate.consensus.raft.core.recovery import read_data_dir
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotParser, SnapshotWriter, snapshot_name
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog

SEGMENT_BYTES = 1024 * 1024


def _single_voter_members(me: PeerId, disk: str, members: Iterable[PeerId], known: Members) -> Members:
    # The learners keep their old disk IDs, by which this cluster recognizes a later recovery from one of those disks.
    learners = {peer: replace(known.get(peer, RaftMember("")), role="learner") for peer in members}
    return dict(sorted({**learners, me: RaftMember(disk, "voter")}.items()))


def last_entry(disk: Disk, identity: DiskIdentity) -> tuple[int, int, tuple[PeerId, ...]]:
    """Return the term and index of the last log entry on disk, and the voters at that point.

    After the quorum is lost, the surviving peer with the highest (term, index) has the most complete log.
    """
    log = _open_log(disk, identity)
    return log.last_term, log[-1][1], tuple(log.config.voters)


def _open_log(disk: Disk, identity: DiskIdentity) -> RaftLog:
    return read_data_dir(disk, identity, fresh=False).open_log(identity, RaftState(), SEGMENT_BYTES)


def force_new_cluster(disk: Disk, identity: DiskIdentity, nonce: str, wall_ms: int) -> Iterator[list[DiskOp]]:
    """Yield the disk batches that make this peer the only voter of a new cluster, keeping its data.

    Each batch must be durable before the next one starts. `nonce` is 128 random bits in hex, and `wall_ms` is
    the current Unix time.
    """
    log = _open_log(disk, identity)
    me = identity.peer
    known = log.config.permanent
    members = _single_voter_members(me, identity.disk, known, known)
    lineage = identity.lineage.descendant(wall_ms, me, identity.disk)
    # The next start needs the record of a quarantine, to discard the digests and the history of the wrong state.
    quarantine = identity.quarantine and replace(identity.quarantine, index=log[-1][1] + 1, is_overruled=True)
    # Change the bootstrap ID first, so that peers of the old cluster are rejected before this peer becomes the only
    # voter and can commit entries alone.
    yield _write_founder(
        replace(identity, marks={}, contradiction="", quarantine=quarantine), f"{RECOVERED}-{nonce}", members, lineage
    )
    term = _begin_term(log, lineage)
    log.add(encode_config(members, log.config.revocations), log[-1][1] + 1, term)
    yield _with_syncs(log.wal.take())


def restore_from_backup(
    header: SnapshotHeader,
    state: Iterable[bytes],
    identity: DiskIdentity,
    listed: Iterable[PeerId],
    nonce: str,
    wall_ms: int,
) -> Iterator[list[DiskOp]]:
    """Yield the disk batches that restore a snapshot into an empty data directory.

    The first batch begins the snapshot file, and the last one writes the identity file. A peer rejects a directory that
    has only the former, so it cannot start from a partial restore. Restore all other files between these batches.

    Args:
        header: The header of the snapshot.
        state: The bytes of the verified snapshot file.
        identity: The identity of the restored peer, with the lineage from the backup.
        listed: The peers in the cluster file.
        nonce: 128 random bits in hex, for the new bootstrap ID.
        wall_ms: The current Unix time.
    """
    known = {peer: RaftMember(member.disk) for peer, member in header.config.permanent.items()}
    members = _single_voter_members(identity.peer, identity.disk, listed, known)
    lineage = identity.lineage.descendant(wall_ms, identity.peer, "")
    name = snapshot_name(header.index)
    writer = SnapshotWriter()
    parser = SnapshotParser()
    config = RaftConfig(header.index, members, header.config.revocations)

    def write(data: bytes) -> list[DiskOp]:
        return [Write(f"{name}.tmp", writer.size - len(data), data)]

    yield _with_syncs(write(writer.begin(SnapshotHeader(identity.cluster, header.index, header.term, config))))
    for data in state:
        for chunk in parser.feed(data):
            yield write(writer.chunk(chunk))
    yield [*write(writer.end()), Sync(f"{name}.tmp"), Rename(f"{name}.tmp", name)]
    wal = WriteAheadLog(identity.cluster, identity.disk, SEGMENT_BYTES, EMPTY)
    wal.reset(header.index, header.term)
    _begin_term(RaftLog(wal, RaftState(), (header.index, header.term), [], config), lineage)
    yield _with_syncs(wal.take())
    yield _write_founder(identity, f"{RESTORED}-{nonce}", members, lineage)


def _begin_term(log: RaftLog, lineage: Lineage) -> int:
    """Start the new cluster's first term with the entry that raises the fencing tokens, and return that term."""
    term = max(log.wal.term, log.last_term) + 1
    log.wal.save_hard_state(term, None)
    log.add(REGULAR + encode_recovery_entry(lineage.recoveries[-1].at_ms), log[-1][1] + 1, term)
    return term


def _write_founder(old: DiskIdentity, bootstrap_id: str, members: Members, lineage: Lineage) -> list[DiskOp]:
    """Write the identity of the new cluster's only voter."""
    disks = {peer: member.disk if member.role == "voter" else "" for peer, member in members.items()}
    new = replace(old, bootstrap_id=bootstrap_id, disks=disks, role="voter", config_index=0, lineage=lineage)
    return write_identity(new)


def _with_syncs(ops: list[DiskOp]) -> list[DiskOp]:
    names = dict.fromkeys(op.name for op in ops if isinstance(op, Write))
    return [*ops, *(Sync(name) for name in names)]
