"""The binary format of a snapshot file.

A file contains a header frame, any number of chunk frames and an end frame. Each frame consists of a length (u32), a
checksum (u32), a kind (u8) and the payload.

Invariants:

- A snapshot is written to a temporary file, flushed and renamed, so a file with the final name is complete.
- Every frame has a checksum, and the end frame has a digest of the file. Both are verified before the snapshot is used.
"""

import struct
from collections import deque
from collections.abc import Iterator
from functools import partial
from zlib import crc32

import msgspec
from xxhash import xxh3_128

from quorate.consensus.protocol.bounds import Index, Term
from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.ports import Disk
from quorate.consensus.storage.files import file_number

MAGIC = b"QRTSNAP1"
PREFIX = "snapshot-"
INCOMING = "incoming-"
_HEADER, _CHUNK, _END = 1, 2, 3
FRAME = struct.Struct("<IIB")
MAX_FRAME_PAYLOAD = 64 * 1024 * 1024
READ_BYTES = 1024 * 1024


class InvalidSnapshotError(Exception):
    """The snapshot is incomplete or corrupt."""


class SnapshotHeader(msgspec.Struct, frozen=True, array_like=True):
    """The index and term of the last entry in a snapshot, and the configuration at that index."""

    cluster: str
    index: Index
    term: Term
    config: RaftConfig


def snapshot_name(index: int) -> str:
    return f"{PREFIX}{index:016x}"


snapshot_index = partial(file_number, PREFIX)
"""Returns the log index in a snapshot's file name, or None for any other file."""


class SnapshotWriter:
    """Encodes a snapshot frame by frame."""

    def __init__(self) -> None:
        self._digest = xxh3_128()
        self.size = 0

    def begin(self, header: SnapshotHeader) -> bytes:
        return self._count(MAGIC + encode_frame(_HEADER, pack(header)))

    def chunk(self, data: bytes) -> bytes:
        return self._count(encode_frame(_CHUNK, data))

    def end(self) -> bytes:
        return self._count(encode_frame(_END, self._digest.digest()))

    def _count(self, data: bytes) -> bytes:
        self._digest.update(data)
        self.size += len(data)
        return data


def encode_frame(kind: int, payload: bytes) -> bytes:
    return FRAME.pack(len(payload), crc32(payload, kind), kind) + payload


def _decode_header(payload: bytes) -> SnapshotHeader:
    try:
        header = msgspec.msgpack.decode(payload, type=SnapshotHeader)
    except DECODE_ERRORS as error:
        raise InvalidSnapshotError(f"the snapshot has an invalid header: {error}") from None
    if header.config.index > header.index or not header.config.voters:
        raise InvalidSnapshotError(f"the snapshot at index {header.index} has an invalid configuration")
    return header


class SnapshotParser:
    """Parses a snapshot incrementally and raises `InvalidSnapshotError` at the first invalid frame."""

    def __init__(self) -> None:
        self.header: SnapshotHeader | None = None
        self.complete = False
        self._digest = xxh3_128()
        self._buffer = bytearray()
        self._offset = 0

    def feed(self, data: bytes) -> list[bytes]:
        self._buffer += data
        chunks: list[bytes] = []
        if not self._offset:
            if len(self._buffer) < len(MAGIC):
                return chunks
            if not self._buffer.startswith(MAGIC):
                raise InvalidSnapshotError("the file is not a Quorate snapshot")
            self._consume(len(MAGIC))
        while len(self._buffer) >= FRAME.size:
            length, check, kind = FRAME.unpack_from(self._buffer)
            if length > MAX_FRAME_PAYLOAD or self.complete:
                raise InvalidSnapshotError(f"the snapshot has an invalid frame at offset {self._offset}")
            if len(self._buffer) < FRAME.size + length:
                break
            payload = bytes(self._buffer[FRAME.size : FRAME.size + length])
            if crc32(payload, kind) != check:
                raise InvalidSnapshotError(f"the frame at offset {self._offset} fails its checksum")
            self._frame(kind, payload, chunks)
            self._consume(FRAME.size + length)
        return chunks

    def _frame(self, kind: int, payload: bytes, chunks: list[bytes]) -> None:
        if kind == _HEADER and self.header is None:
            self.header = _decode_header(payload)
        elif kind == _CHUNK and self.header is not None:
            chunks.append(payload)
        elif kind == _END and self.header is not None and payload == self._digest.digest():
            self.complete = True
        else:
            raise InvalidSnapshotError(
                f"the snapshot is corrupt: the frame at offset {self._offset} is inconsistent with the data before it"
            )

    def _consume(self, size: int) -> None:
        self._digest.update(self._buffer[:size])
        del self._buffer[:size]
        self._offset += size

    def finish(self) -> SnapshotHeader:
        """Check that the snapshot is complete and return its header."""
        if not self.complete or self._buffer or self.header is None:
            raise InvalidSnapshotError(
                f"the snapshot is corrupt: it does not end with an end frame (valid up to offset {self._offset})"
            )
        return self.header


def read_snapshot(disk: Disk, name: str) -> Iterator[bytes]:
    """Iterate over the chunks of a snapshot file. Raise `InvalidSnapshotError` if it is corrupt.

    Unlike a generator, the iterator can be advanced again after a read has failed.
    """
    parser = SnapshotParser()
    parsed: deque[bytes] = deque()
    offset = 0

    def next_chunk() -> bytes | None:
        nonlocal offset
        while not parsed:
            data = disk.read_at(name, offset, READ_BYTES)
            if not data:
                parser.finish()
                return None
            offset += len(data)
            parsed.extend(parser.feed(data))
        return parsed.popleft()

    return iter(next_chunk, None)


def check_snapshot(disk: Disk, name: str) -> tuple[SnapshotHeader, int]:
    """Verify a whole snapshot file and return its header and size. Raise `InvalidSnapshotError` if it is corrupt."""
    parser = SnapshotParser()
    offset = 0
    while data := disk.read_at(name, offset, READ_BYTES):
        offset += len(data)
        parser.feed(data)
    return parser.finish(), offset
