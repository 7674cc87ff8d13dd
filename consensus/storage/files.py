"""The naming, checksums and atomic replacement of the files in a data directory."""

import re
from functools import lru_cache
from typing import TypeVar
from zlib import crc32

import msgspec

from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.ports import Create, DiskOp, Rename, Sync, Write

DAMAGED_PREFIX = "damaged-"
"""Begins the name of a file that a repair has kept. Only an operator deletes it."""

T = TypeVar("T")


@lru_cache(maxsize=256)
def file_number(prefix: str, name: str) -> int | None:
    """Return the number in a name that consists of `prefix` and 16 hexadecimal digits, or None for any other name."""
    match = re.fullmatch(prefix + "([0-9a-f]{16})", name)
    return None if match is None else int(match[1], 16)


def write_atomically(name: str, data: bytes) -> list[DiskOp]:
    """Return operations that replace a file atomically, overwriting any leftover temporary file."""
    return [Create(f"{name}.tmp", 0), Write(f"{name}.tmp", 0, data), Sync(f"{name}.tmp"), Rename(f"{name}.tmp", name)]


def encode_checked(magic: bytes, value: object) -> bytes:
    """Encode a value as `magic`, a checksum and msgpack."""
    payload = pack(value)
    return magic + crc32(payload).to_bytes(4, "little") + payload


def read_checked(magic: bytes, data: bytes) -> bytes | None:
    """Return the msgpack in the result of `encode_checked`, or None if it is corrupt."""
    payload = data[len(magic) + 4 :]
    return payload if data.startswith(magic + crc32(payload).to_bytes(4, "little")) else None


def decode_checked(magic: bytes, data: bytes, kind: type[T]) -> T | None:
    """Decode the result of `encode_checked`, or return None if it is corrupt."""
    payload = read_checked(magic, data)
    try:
        return None if payload is None else msgspec.msgpack.decode(payload, type=kind)
    except DECODE_ERRORS:
        return None
