"""Read the files of a peer's data directory. This needs no lock, so it is safe while the peer is running."""

import os
from pathlib import Path

from quorate.consensus.protocol.ports import NoDescriptorError
from quorate.node.system.open_files import EXHAUSTED_ERRNOS

LOCK_NAME = "lock"
_RESERVED_NAMES = (LOCK_NAME, "history.sqlite")  # Files that other components own.


class DirectoryReader:
    """The read methods of `ports.Disk`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def names(self) -> list[str]:
        """Return the sorted file names, excluding the lock file and the history database."""
        with os.scandir(self._directory) as entries:
            return sorted(e.name for e in entries if e.is_file() and not e.name.startswith(_RESERVED_NAMES))

    def read(self, name: str) -> bytes:
        return self.read_at(name, 0, -1)

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        try:
            with (self._directory / validate_name(name)).open("rb") as file:
                file.seek(offset)
                return file.read(size)
        except OSError as error:
            if error.errno in EXHAUSTED_ERRNOS:
                raise NoDescriptorError(error.errno, error.strerror, error.filename) from None
            raise


def validate_name(name: str) -> str:
    if not name or "/" in name or "\0" in name or name in (".", "..") or name.startswith(_RESERVED_NAMES):
        raise ValueError(f"{name!r} is reserved or is not a plain file name")
    return name
