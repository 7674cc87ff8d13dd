"""Measure, corrupt and restore a peer's WAL files from outside its process.

Invariant: this module corrupts only bytes that WAL recovery is required to verify. If the peer still starts, its
recovery code has failed to detect the corruption.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from quorate.consensus.storage.wal import segment_number
from quorate.consensus.storage.wal_format import HEADER_BYTES, SECTOR


@contextlib.contextmanager
def corrupted(directory: Path, choice: int) -> Iterator[tuple[Path, int]]:
    """Flip one bit in the WAL of a stopped peer, and yield its file and offset. The number `choice` selects it."""
    candidates = [candidate for path in _segments(directory) for candidate in _candidate_offsets(path)]
    path, offset = candidates[choice % len(candidates)]
    original = path.read_bytes()[offset]
    _write(path, offset, original ^ 0x10)
    try:
        yield path, offset
    finally:
        _write(path, offset, original)


def written_bytes(directory: Path) -> int:
    """Return the used size of the newest WAL segment, excluding preallocated space."""
    names = _segments(directory)
    return len(names[-1].read_bytes().rstrip(b"\0")) if names else 0


def _segments(directory: Path) -> list[Path]:
    """Return the WAL segments, oldest first."""
    return [path for path in sorted(directory.iterdir()) if segment_number(path.name) is not None]


def _candidate_offsets(path: Path) -> list[tuple[Path, int]]:
    """Return the bytes of a WAL segment that a test may corrupt, as (path, offset) pairs.

    They lie in the segment's header and in its first record.
    """
    data = path.read_bytes()
    offsets = (0, SECTOR + 4, SECTOR + HEADER_BYTES)
    return [(path, at) for at in offsets if at < len(data) and data[at] != 0]


def _write(path: Path, offset: int, byte: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes([byte]))
