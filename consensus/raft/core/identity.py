"""Who this data folder is: the file `identity`.

Laws:
- A Raft identity is peer id *and* disk id; the disk id is minted with the folder and never changes.
- The incarnation rises at every start and is durable before anything is sent.
- A folder is never taken for another peer's or another cluster's, nor silently for an empty one.
"""

from typing import Literal
from zlib import crc32

import msgspec

from quorate.consensus.protocol.members import Role
from quorate.consensus.protocol.ports import Create, Disk, DiskOp, PeerId, Rename, Sync, Write
from quorate.consensus.storage.wal_format import Position

NAME = "identity"
MAGIC = b"QRTIDNT1"


DiskRole = Role | Literal["", "removed"]
"""Of this disk in the cluster."""


class DiskIdentity(msgspec.Struct, frozen=True, array_like=True):
    cluster: str
    peer: PeerId
    disk: str
    incarnation: int
    founding: str
    """Founding id; "" while the folder has not taken part in a founding."""
    disks: dict[PeerId, str]
    """The founding map: configuration 0. "" for who was not there."""
    role: DiskRole
    """By the newest committed configuration that this disk knows; "": it has never been a member."""
    config_index: int
    """Index of the entry with that configuration (0: the founding map)."""
    flushed: Position
    """The journal was flushed up to there at least: told once for each of its files, so that none can be cut short or
    vanish in silence."""


RECOVERED, RESTORED = "recovered", "restored"
"""How the id of a founding begins that was made out of one (`consensus/admin/restore.py`)."""


def origin(identity: DiskIdentity) -> str:
    """One of these in the first life of such a founding, else ""."""
    word = identity.founding.partition("-")[0]
    return word if word in (RECOVERED, RESTORED) and not identity.config_index else ""


class ForeignDataDirError(Exception):
    """The data folder belongs to somebody else, or cannot say whose it is. Says what to do."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(DiskIdentity)


def write_identity(identity: DiskIdentity) -> list[DiskOp]:
    """A new file each time: one that a killed process left behind may be longer."""
    payload = _encoder.encode(identity)
    data = MAGIC + crc32(payload).to_bytes(4, "little") + payload
    return [Create(f"{NAME}.tmp", 0), Write(f"{NAME}.tmp", 0, data), Sync(f"{NAME}.tmp"), Rename(f"{NAME}.tmp", NAME)]


def read_identity(disk: Disk, cluster: str, me: PeerId) -> DiskIdentity | None:
    """None: the folder is empty. Raises ForeignFolder, OSError."""
    names = disk.names()
    if NAME not in names:
        ours = [name for name in names if name.startswith(("journal-", "snapshot-"))]
        if ours and any(_has_data(disk, name) for name in ours):
            raise ForeignDataDirError(
                f"the data folder holds {ours[0]} but no {NAME!r} file, so nobody can say whose it is; "
                "restore the whole folder, or empty it and start the peer anew"
            )
        return None
    identity = _decode(disk.read(NAME))
    if identity.cluster != cluster:
        raise ForeignDataDirError(
            f"the data folder belongs to cluster {identity.cluster!r}, the cluster file says {cluster!r}; "
            "give this peer its own data folder, or correct the name"
        )
    if identity.peer != me:
        raise ForeignDataDirError(
            f"the data folder belongs to peer {identity.peer!r}, this peer is {me!r}; "
            "give each peer its own data folder"
        )
    return identity


def _decode(data: bytes) -> DiskIdentity:
    payload = data[len(MAGIC) + 4 :]
    check = int.from_bytes(data[len(MAGIC) : len(MAGIC) + 4], "little")
    if not data.startswith(MAGIC) or not payload or crc32(payload) != check:
        raise ForeignDataDirError(
            f"the file {NAME!r} is damaged; restore the data folder from a copy, or, if the other peers are a healthy "
            "majority, empty it and start again: the peer then joins anew"
        )
    return _decoder.decode(payload)


def _has_data(disk: Disk, name: str) -> bool:
    return any(disk.read(name))
