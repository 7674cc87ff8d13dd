"""Check which peer and cluster a data directory belongs to.

The check reads the `identity` file without locking or writing, so it is safe while the peer is running.
"""

from pathlib import Path
from typing import cast

import msgspec

from quorate.consensus.protocol.ports import Disk
from quorate.consensus.raft.core.identity import REPLACE_ADVICE, ForeignDataDirError, read_identity


class ReadOnlyDirectory:
    """The subset of `ports.Disk` that is needed to read the identity file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self._path.iterdir() if entry.is_file())

    def read(self, name: str) -> bytes:
        return (self._path / name).read_bytes()


def check_ownership(directory: Path, cluster: str, peer_id: str) -> str:
    """Return "<problem>; <fix>" if this peer may not use the directory, or "" if it may."""
    disk = cast(Disk, ReadOnlyDirectory(directory))  # read_identity() never writes.
    try:
        read_identity(disk, cluster, peer_id)
    except ForeignDataDirError as foreign:
        return str(foreign)
    except (OSError, msgspec.DecodeError) as error:
        return f"cannot read the identity file ({error}); {REPLACE_ADVICE}"
    return ""


def is_superseded(directory: Path, cluster: str, peer_id: str) -> bool:
    """Return whether the peer has recorded that its cluster was replaced. The directory must pass `check_ownership`."""
    identity = read_identity(cast(Disk, ReadOnlyDirectory(directory)), cluster, peer_id) if directory.is_dir() else None
    return identity is not None and identity.lineage.superseded_by is not None
