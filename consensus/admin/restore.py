"""A new cluster out of what one disk holds: the survivor of a lost majority, or a copy.

Laws:
- It is a founding of its own: who belongs to the old cluster is never talked to again, and comes back only with an
  empty folder.
- One peer votes at first. The others learn from it, and vote when they hold what it holds.
- A crash half-way leaves a folder that decides nothing; the same command again completes it.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from quorate.consensus.protocol.members import RaftConfig, RaftMember
from quorate.consensus.protocol.ports import Disk, DiskOp, PeerId, Rename, Sync, Write
from quorate.consensus.raft.core.identity import RECOVERED, RESTORED, DiskIdentity, write_identity
from quorate.consensus.raft.core.log import RaftLog, encode_config
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.recovery import read_data_dir
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotParser, SnapshotWriter, snapshot_name
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog

SEGMENT_BYTES = 1024 * 1024


def _single_voter_members(
    me: PeerId, disk: str, members: Iterable[PeerId], known: dict[PeerId, RaftMember]
) -> dict[PeerId, RaftMember]:
    learners = {peer: RaftMember("", "learner", known[peer].address if peer in known else "") for peer in members}
    return dict(sorted({**learners, me: RaftMember(disk, "voter")}.items()))


def last_entry(disk: Disk, identity: DiskIdentity) -> tuple[int, int]:
    """(term, index) of the last one in the folder: of two survivors the greater one has lost less. Raises what reading
    a folder raises.
    """
    log = read_data_dir(disk, identity, fresh=False).log
    return (log.entries[-1][2], log.entries[-1][1]) if log.entries else (log.base_term, log.base_index)


def force_new_cluster(disk: Disk, identity: DiskIdentity, chance: str) -> Iterator[list[DiskOp]]:
    """Batches, each durable before the next: the peer whose folder this is goes on alone, with all it holds. `chance`:
    128 random bits in hex. Raises what reading a folder raises.
    """
    folder = read_data_dir(disk, identity, fresh=False)
    me, found = identity.peer, folder.log
    journal = WriteAheadLog(identity.cluster, identity.disk, SEGMENT_BYTES, found.tail)
    if folder.reset and folder.snapshot is not None:
        journal.reset(folder.snapshot.index, folder.snapshot.term)
    state = RaftState()
    log = RaftLog(journal, state, (found.base_index, found.base_term), found.entries, folder.config)
    known = log.config.members
    members = _single_voter_members(me, identity.disk, known, known)
    founding = f"{RECOVERED}-{chance}"
    disks = {peer: member.disk for peer, member in members.items()}
    # First of all the others are shut out: with the old configuration this peer cannot decide anything alone.
    yield write_identity(replace(identity, founding=founding, disks=disks, role="voter", config_index=0))
    term = max(log.term, log.last_term) + 1
    log.save_hard_state(term, None)
    log.add(encode_config(members), state.last_index + 1, term)
    yield _with_syncs(journal.take())


def restore_from_backup(
    header: SnapshotHeader, state: Iterable[bytes], identity: DiskIdentity, listed: Iterable[PeerId], chance: str
) -> Iterator[list[DiskOp]]:
    """Batches for an empty folder, the identity last: before it no peer starts there. `state`: the bytes of a snapshot
    file that was examined, and `header` its header. `identity`: who the folder is to be.
    """
    members = _single_voter_members(identity.peer, identity.disk, listed, {})
    name, writer, parser = snapshot_name(header.index), SnapshotWriter(), SnapshotParser()
    config = RaftConfig(header.index, members)

    def write(data: bytes) -> list[DiskOp]:
        return [Write(f"{name}.tmp", writer.size - len(data), data)]

    yield write(writer.begin(SnapshotHeader(identity.cluster, header.index, header.term, config)))
    for data in state:
        for chunk in parser.feed(data):
            yield write(writer.chunk(chunk))
    yield [*write(writer.end()), Sync(f"{name}.tmp"), Rename(f"{name}.tmp", name)]
    journal = WriteAheadLog(identity.cluster, identity.disk, SEGMENT_BYTES, EMPTY)
    journal.reset(header.index, header.term)
    journal.save_hard_state(header.term, None)
    yield _with_syncs(journal.take())
    disks = {peer: member.disk for peer, member in members.items()}
    yield write_identity(replace(identity, founding=f"{RESTORED}-{chance}", disks=disks, role="voter", config_index=0))


def _with_syncs(ops: list[DiskOp]) -> list[DiskOp]:
    names = dict.fromkeys(op.name for op in ops if isinstance(op, Write))
    return [*ops, *(Sync(name) for name in names)]
