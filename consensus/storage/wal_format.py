"""The binary format of a write-ahead log segment.

A record consists of: length (u32), header checksum (u32), type (u8), mask (u8), two zero bytes, payload checksum (u32),
flush mark (u64), the payload, and 1 to 8 trailer bytes.

Invariants:

- A file has a one-sector header followed by records aligned to 8 bytes. Checksums include the position, so misplaced
  data is detected.
- Sector writes (512 bytes) are atomic, and unwritten sectors are zero. A record has a non-zero byte in every sector it
  touches, which distinguishes a torn write (an all-zero sector) from corruption.
- The flush mark of a record is the position up to which the log was known to be flushed when the record was written.
"""

import struct
from functools import cache
from typing import NamedTuple
from zlib import crc32

import msgspec

from quorate.consensus.protocol.bounds import Index, Term, WalPosition
from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.levels import pack
from quorate.scheduling.model.types import Count

SECTOR = 512
MAGIC = b"QRTJRNL1"

ENTRY, TRUNCATE, VOTE, RESET, COMMIT = 1, 2, 3, 4, 5


_LENGTH_AND_CHECK = struct.Struct("<II")
_REST = struct.Struct("<BB2xIQ")
_POSITION = struct.Struct("<Q")
HEADER_BYTES = 24
TRAILER = b"\xa5" * 8
_ZERO_SECTOR = bytes(SECTOR)
INDEX_TERM = struct.Struct("<QQ")
INDEX = struct.Struct("<Q")
DIGEST = struct.Struct("<QQQ16s")


class StateDigest(NamedTuple):
    """The result of applying the entries after `after` up to `upto`. It can follow the index in a commit record.

    It replaces every earlier digest that ends after `after`.
    """

    after: int
    upto: int
    outcomes: int
    """A hash of the replies, events and changes to the history that these entries have caused."""
    state_hash: bytes


@cache
def _xor_table(mask: int) -> bytes:
    return bytes(value ^ mask for value in range(256))


def position(segment: int, offset: int) -> WalPosition:
    return segment << 32 | offset


def segment_of(at: WalPosition) -> int:
    return at >> 32


def record_bytes(payload_bytes: int) -> int:
    """Return the size of a record, including its header and the trailer that aligns it to 8 bytes."""
    return HEADER_BYTES + (payload_bytes | 7) + 1


def encode_record(kind: int, payload: bytes, at: WalPosition, mark: WalPosition) -> bytes:
    check = crc32(payload)
    if mask := _mask_for(payload, at & 0xFFFFFFFF) if _ZERO_SECTOR in payload else 0:
        payload = payload.translate(_xor_table(mask))
    rest = _REST.pack(kind, mask, check, mark)
    length = len(payload)
    head = _LENGTH_AND_CHECK.pack(length, _header_check(at, length, rest))
    return b"".join((head, rest, payload, TRAILER[length & 7 :]))


def _header_check(at: WalPosition, length: int, rest: bytes) -> int:
    return crc32(rest, crc32(_POSITION.pack(at), length))


def _mask_for(payload: bytes, offset: int) -> int:
    """Return an XOR mask that leaves no sector of the payload all zero.

    Recovery would mistake an all-zero sector for one that was never written.
    """
    first = -(offset + HEADER_BYTES) % SECTOR
    inner = [payload[at : at + SECTOR] for at in range(first, len(payload) - SECTOR + 1, SECTOR)]
    if _ZERO_SECTOR not in inner:
        return 0
    taken = {sector[0] for sector in inner if sector.count(sector[0]) == SECTOR}
    return next((value for value in range(1, 256) if value not in taken), 0)


class WalRecord(msgspec.Struct, frozen=True):
    kind: int
    payload: bytes
    mark: WalPosition
    end: int
    """The offset of the first byte after the record."""


class MissingRecord(msgspec.Struct, frozen=True):
    """The record was never written, or only part of it reached the disk."""

    clean_end: bool
    """Whether the rest of the file is all zero."""


class CorruptRecord(msgspec.Struct, frozen=True):
    """The record was written completely and has been corrupted since."""

    reason: str


def read_record(data: bytes, segment: int, offset: int) -> WalRecord | MissingRecord | CorruptRecord:
    """Parse the record at `offset` in a segment."""
    head_end = offset + HEADER_BYTES
    if head_end > len(data) or _has_zero_sector(data, offset, head_end):
        return MissingRecord(not data[offset:].strip(b"\0"))
    length, header_check = _LENGTH_AND_CHECK.unpack_from(data, offset)
    rest = data[offset + 8 : head_end]
    if header_check != _header_check(position(segment, offset), length, rest):
        return CorruptRecord("the header of a record fails its checksum")
    kind, mask, check, mark = _REST.unpack(rest)
    end = offset + record_bytes(length)
    payload = data[head_end : head_end + length]
    if mask:
        payload = payload.translate(_xor_table(mask))
    if end <= len(data) and crc32(payload) == check and data[head_end + length : end] == TRAILER[length & 7 :]:
        return WalRecord(kind, payload, mark, end)
    if end > len(data) or _has_zero_sector(data, offset, end):
        return MissingRecord(clean_end=False)
    return CorruptRecord("the contents of a record fail their checksum")


def _has_zero_sector(data: bytes, start: int, end: int) -> bool:
    at = start
    while at < end:
        upto = min(end, (at // SECTOR + 1) * SECTOR)
        if not any(data[at:upto]):
            return True
        at = upto
    return False


def highest_mark_after(data: bytes, segment: int, offset: int) -> WalPosition:
    """Return the furthest log position that any valid record after `offset` reports as flushed, or 0."""
    greatest = 0
    end = len(data.rstrip(b"\0"))
    at = offset + 8
    while at < end:
        found = read_record(data, segment, at) if data[at : at + 8] != bytes(8) else None
        if isinstance(found, WalRecord):
            greatest = max(greatest, found.mark)
            at = found.end
        else:
            at += 8
    return greatest


class SegmentHeader(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a segment and summarizes the log before it, so that older segments can be deleted."""

    cluster: str
    disk: str
    segment: Count
    previous: Count
    """The number of the previous segment, or 0."""
    previous_end: Count
    """The offset at which the records of the previous segment end."""
    size: Count
    """The preallocated size of the file."""
    mark: WalPosition
    last_index: Index
    last_term: Term
    """The term of the last entry before this segment."""
    term: Term
    vote: str | None


_HEADER_PREFIX = struct.Struct("<8sIIQ")


def encode_header(header: SegmentHeader) -> bytes:
    payload = pack(header)
    capacity = SECTOR - _HEADER_PREFIX.size
    if len(payload) > capacity:
        raise ValueError(f"the cluster and peer names are too long for a WAL segment header: {header.cluster!r}")
    filled = payload.ljust(capacity, b"\xa5")
    check = _file_check(len(payload), header.segment, filled)
    return _HEADER_PREFIX.pack(MAGIC, len(payload), check, header.segment) + filled


def _file_check(length: int, segment: int, filled: bytes) -> int:
    return crc32(filled, crc32(_POSITION.pack(segment), length))


def read_header(data: bytes, segment: int) -> SegmentHeader | MissingRecord | CorruptRecord:
    sector = data[:SECTOR]
    if len(sector) < SECTOR or sector == _ZERO_SECTOR:
        return MissingRecord(not data.strip(b"\0"))
    magic, length, check, number = _HEADER_PREFIX.unpack_from(sector)
    filled = sector[_HEADER_PREFIX.size :]
    if magic != MAGIC or number != segment or _file_check(length, segment, filled) != check:
        return CorruptRecord("the header of the file fails its checksum")
    try:
        header = msgspec.msgpack.decode(filled[:length], type=SegmentHeader)
    except DECODE_ERRORS as error:
        return CorruptRecord(f"the header of the file is invalid: {error}")
    return header if header.segment == segment else CorruptRecord("the header of the file names another segment")
