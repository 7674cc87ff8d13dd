"""The binary format of a backup: the state at one log index, the history of finished tasks and the blobs.

A file contains a header frame, snapshot frames, history frames, blob frames and an end frame. Each frame consists of a
length (u32), a checksum (u32), a kind (u8) and the payload. If the peer cannot complete a backup, it ends the file
with a failure frame that says why.

Invariants:

- Every frame has a checksum, and the end frame has a digest of the file, so an incomplete backup is rejected.
- The state is an embedded snapshot file (see `snapshot.py`) with its own checksums.
- Every released format version stays readable. `tests/formats` contains samples.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Protocol
from zlib import crc32

import msgspec

from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.storage.snapshot import FRAME, MAX_FRAME_PAYLOAD, encode_frame
from quorate.scheduling.model.history import HistoryRow, decode_row
from quorate.scheduling.model.types import Count, Ms

MAGIC = b"QRTSAVE1"
VERSION = 1
_HEADER, _STATE, _ROWS, _END, _BLOB, _FAILURE = 1, 2, 3, 4, 5, 6


class InvalidBackupError(Exception):
    """The backup is incomplete or corrupt."""


class AbortedBackupError(InvalidBackupError):
    """The peer has ended the backup early, for the reason in the message."""


class BackupHeader(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of a backup. `index` is the last log entry that it includes."""

    version: int
    quorate_version: str
    cluster: str
    peer: str
    at_ms: Ms
    index: Index
    state_bytes: Count
    lineage: Lineage = Lineage()


BackupPart = BackupHeader | bytes | list[HistoryRow] | BlobChunk
"""The header, a byte range of the snapshot file, a page of the history in order, or part of a blob."""

_PART_TYPES = {_HEADER: BackupHeader, _ROWS: list[msgspec.Raw], _BLOB: BlobChunk}


def write(
    header: BackupHeader, state: Iterable[bytes], pages: Iterable[Sequence[HistoryRow]], blobs: Iterable[BlobChunk] = ()
) -> Iterator[bytes]:
    """Yield the bytes of a backup, consuming its parts lazily."""
    digest = hashlib.blake2b(MAGIC, digest_size=32)
    yield MAGIC

    def framed(kind: int, payload: bytes) -> bytes:
        frame = encode_frame(kind, payload)
        digest.update(frame)
        return frame

    yield framed(_HEADER, pack(header))
    for data in state:
        yield framed(_STATE, data)
    for rows in pages:
        yield framed(_ROWS, pack(rows))
    for chunk in blobs:
        yield framed(_BLOB, pack(chunk)) if chunk.data else b""
    yield framed(_END, digest.digest())


def encode_failure(reason: str) -> bytes:
    """Return the frame that ends a backup which cannot be completed."""
    return encode_frame(_FAILURE, reason.encode(errors="replace"))


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


def read(file: Readable) -> Iterator[BackupPart]:
    """Yield the parts of a backup, header first. They are verified only once the iterator is exhausted.

    Raises:
        InvalidBackupError: The backup is incomplete or corrupt.
    """
    digest = hashlib.blake2b(MAGIC, digest_size=32)
    if file.read(len(MAGIC)) != MAGIC:
        raise InvalidBackupError("the file is not a Quorate backup")
    offset = len(MAGIC)
    has_header = False
    while True:
        kind, frame, payload = _next_frame(file, offset)
        if kind == _END:
            break
        if (kind == _HEADER) == has_header:
            raise InvalidBackupError(f"the backup is corrupt: it has an unexpected frame at offset {offset}")
        has_header = True
        digest.update(frame)
        digest.update(payload)
        offset += len(frame) + len(payload)
        yield _decode_part(kind, payload, offset)
    if payload != digest.digest() or file.read(1):
        raise InvalidBackupError("the backup is corrupt: it does not end with the checksum of its contents")


def find_failure(file: Readable) -> str:
    """Return why the peer has ended a backup early, or "" if the file does not say."""
    file.read(len(MAGIC))
    try:
        while True:
            _next_frame(file, 0)
    except InvalidBackupError as error:
        return str(error) if isinstance(error, AbortedBackupError) else ""


def _next_frame(file: Readable, offset: int) -> tuple[int, bytes, bytes]:
    frame = file.read(FRAME.size)
    if len(frame) < FRAME.size:
        raise InvalidBackupError(f"the backup is truncated at offset {offset}")
    length, check, kind = FRAME.unpack(frame)
    if length > MAX_FRAME_PAYLOAD:
        raise InvalidBackupError(f"the backup is corrupt: it has an invalid frame length at offset {offset}")
    payload = file.read(length)
    if len(payload) < length or crc32(payload, kind) != check:
        raise InvalidBackupError(f"the frame at offset {offset} is truncated or fails its checksum")
    if kind == _FAILURE:
        raise AbortedBackupError(f"the peer could not complete the backup: {payload.decode(errors='replace')}")
    return kind, frame, payload


def _decode_part(kind: int, payload: bytes, offset: int) -> BackupPart:
    if kind == _STATE:
        return payload
    if kind not in _PART_TYPES:
        raise InvalidBackupError(f"the frame before offset {offset} has an unknown type")
    try:
        decoded: Any = msgspec.msgpack.decode(payload, type=_PART_TYPES[kind])
        part: BackupPart = [decode_row(bytes(row)) for row in decoded] if kind == _ROWS else decoded
    except DECODE_ERRORS as error:
        raise InvalidBackupError(f"the frame before offset {offset} cannot be read: {error}") from error
    if isinstance(part, BackupHeader) and part.version != VERSION:
        advice = "use the version of Quorate that wrote it"
        raise InvalidBackupError(f"backup format {part.version} is not supported (expected {VERSION}); {advice}")
    return part
