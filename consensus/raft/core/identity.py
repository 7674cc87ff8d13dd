"""The `identity` file, which records the cluster, peer and disk that a data directory belongs to.

Invariants:

- A Raft identity consists of a peer ID and a disk ID. The disk ID is generated with the directory, and changes only
  if the directory turns out to have been reverted (see `raft/rollback.py`).
- The incarnation (the peer's restart counter) increases at every start and is durable before any message is sent. The
  step is random, so a copy of the directory does not repeat the numbers that the original has used.
- A directory is never mistaken for that of another peer or cluster, or for an empty one.
"""

from typing import Literal

import msgspec

from quorate.consensus.protocol.bounds import Index, WalPosition
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import Role
from quorate.consensus.protocol.messages import DiskMark, EntryId, SchemaFingerprints
from quorate.consensus.protocol.ports import Disk, DiskOp, Entropy, PeerId
from quorate.consensus.storage.files import decode_checked, encode_checked, write_atomically
from quorate.scheduling.model.types import Count

NAME = "identity"
MAGIC = b"QRTIDNT1"
MAX_RUNS = 64
INCARNATION_STEP_BITS = 20
REPLACE_ADVICE = (
    "if the other peers have a quorum, move the directory aside and restart the peer, and otherwise see "
    "`quorate docs operations/recovery`; never restore an image of one peer's disk"
)


DiskRole = Role | Literal["", "removed"]
"""The Raft role of the peer that uses this data directory, or "" if it has never been a member."""


class QuarantineRecord(msgspec.Struct, frozen=True, array_like=True):
    """The finding that the state of `build` was wrong at `index` (see `replica/quarantine.py`)."""

    build: str
    index: Index
    expected_hash: bytes
    """The correct state hash at `index`, or empty if the peers did not agree on one."""
    end_seq: Count
    """Another build keeps the task history at most up to this completion sequence number."""
    reason: str
    is_overruled: bool = False
    """Whether a forced recovery has declared that the log is right, whichever state it replays to."""


class WriterBuild(msgspec.Struct, frozen=True, array_like=True):
    """The build of Quorate that has last opened a data directory. See `PeerSettings` for the first two fields."""

    build: str = ""
    runtime: str = ""
    schemas: SchemaFingerprints = {}

    @property
    def label(self) -> str:
        return f"Quorate {self.build or '(unknown build)'}" + (f" ({self.runtime})" if self.runtime else "")


class DiskIdentity(msgspec.Struct, frozen=True, array_like=True):
    cluster: str
    peer: PeerId
    disk: str
    incarnation: Count
    bootstrap_id: str = ""
    """The cluster's bootstrap ID, or "" before this peer has joined one."""
    disks: dict[PeerId, str] = {}
    """The data directory ID of each initial member, or "" for a member that was offline during bootstrap."""
    role: DiskRole = ""
    """The role in the latest configuration known to be committed, or "" if this peer was never a member."""
    config_index: Index = 0
    """The log index of the configuration from which `role` was taken, or 0 for the bootstrap configuration."""
    flushed: WalPosition = 0
    """A WAL position known to be flushed. It is updated once per segment, to detect truncated or missing segments."""
    lineage: Lineage = Lineage()
    runs: tuple[tuple[Count, WalPosition], ...] = ()
    """The incarnation of each of the last `MAX_RUNS` processes, and the end of the WAL when it started."""
    marks: dict[PeerId, DiskMark] = {}
    """The state of each other peer's data directory when this peer first connected to its latest process."""
    anchors: tuple[EntryId, ...] = ()
    """The first entries of the most recent terms that compaction has removed from the log."""
    contradiction: str = ""
    """The reason why this peer is out of service after a fork of the log (see `forks.py`), or ""."""
    quarantine: QuarantineRecord | None = None
    writer: WriterBuild = WriterBuild()


def next_incarnation(newest: int, entropy: Entropy) -> int:
    """Return an incarnation above `newest` that no other copy of the data directory is likely to choose."""
    return newest + 1 + entropy.getrandbits(INCARNATION_STEP_BITS)


RECOVERED, RESTORED = "recovered", "restored"
"""The bootstrap ID prefixes of clusters created by `admin/restore.py`."""


def origin(identity: DiskIdentity) -> str:
    """Return `RECOVERED` or `RESTORED` on the first start after a forced recovery or a restore, and otherwise ""."""
    prefix = identity.bootstrap_id.partition("-")[0]
    return prefix if prefix in (RECOVERED, RESTORED) and not identity.config_index else ""


class ForeignDataDirError(Exception):
    """The data directory belongs to another peer or cluster, or its identity file is missing or corrupt."""


def write_identity(identity: DiskIdentity) -> list[DiskOp]:
    return write_atomically(NAME, encode_checked(MAGIC, identity))


def read_identity(disk: Disk, cluster: str, me: PeerId) -> DiskIdentity | None:
    """Read the identity, or return None for an empty directory. Raise `ForeignDataDirError` on a mismatch."""
    names = disk.names()
    if NAME not in names:
        data_files = [name for name in names if name.startswith(("wal-", "snapshot-"))]
        if any(any(disk.read(name)) for name in data_files):
            raise ForeignDataDirError(
                f"the data directory contains {data_files[0]} but no {NAME!r} file. If a restore was interrupted, "
                f"empty the directory and repeat it. Otherwise, {REPLACE_ADVICE}"
            )
        return None
    identity = decode_checked(MAGIC, disk.read(NAME), DiskIdentity)
    if identity is None:
        raise ForeignDataDirError(f"the file {NAME!r} is corrupt; {REPLACE_ADVICE}")
    if identity.cluster != cluster:
        raise ForeignDataDirError(
            f"the data directory belongs to cluster {identity.cluster!r}, but the cluster file says "
            f"{cluster!r}; correct the cluster name or this peer's shard, or use another directory"
        )
    if identity.peer != me:
        raise ForeignDataDirError(
            f"the data directory belongs to peer {identity.peer!r}, but this peer is {me!r}; give each "
            "peer its own directory"
        )
    return identity
