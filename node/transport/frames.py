"""Frame encoding for peer connections: a 4-byte big-endian length, a Zstandard compression flag and the payload.

Invariants:

- An oversized frame is rejected from its header, and decompression stops at the same size limit.
- A payload expands by a factor of at most `MAX_EXPANSION`, which bounds the memory and time that one socket read can
  cost. The sender prepends zero bytes to a payload that compresses better.
"""

import struct

import zstandard

from quorate.consensus.protocol.ports import MAX_FRAME_BYTES

HEADER = struct.Struct("!IB")
MAX_EXPANSION = 64
RECEIPT = b"\x06"
"""The only data that the receiver of frames sends after its handshake. It confirms that more bytes have arrived."""

_PLAIN = 0
_ZSTD = 1
_MAX_COMPRESSED_RATIO = 0.9  # Payloads that compress worse than this are sent uncompressed.
_LEVEL = 1  # Higher levels use several times the CPU to save a few percent.


class WireError(Exception):
    """The remote side violated the protocol or was rejected. `code` is a stable label for counters."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


def encode_frame(frame: bytes, compress_above_bytes: int) -> bytes:
    """Return a frame with its header. Raises ValueError above MAX_FRAME_BYTES."""
    size = len(frame)
    if size > MAX_FRAME_BYTES:
        raise ValueError(f"frame too large: {size} bytes, expected at most {MAX_FRAME_BYTES}")
    if size > compress_above_bytes:
        # Contexts are not shared, because several embedded peers may run in different threads.
        compressed = zstandard.ZstdCompressor(_LEVEL, write_checksum=True).compress(frame)
        padded = compressed.rjust(size // MAX_EXPANSION + 1, b"\0")
        if len(padded) <= _MAX_COMPRESSED_RATIO * size:
            return HEADER.pack(len(padded), _ZSTD) + padded
    return HEADER.pack(size, _PLAIN) + frame


class FrameReader:
    """Splits one connection's byte stream into frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Return the frames that `data` completes. After a WireError, the caller must close the connection."""
        buffer = self._buffer
        frames = []
        start = 0
        if buffer:
            buffer += data
        # Most reads contain only whole frames, which are taken from the data without a copy to the buffer.
        with memoryview(buffer or data) as view:
            while len(view) - start >= HEADER.size:
                size, flag = HEADER.unpack_from(view, start)
                if size > MAX_FRAME_BYTES or flag > _ZSTD:
                    raise WireError("bad_frame", f"invalid frame header: size {size}, flag {flag}")
                if (end := start + HEADER.size + size) > len(view):
                    break
                payload = bytes(view[start + HEADER.size : end])
                frames.append(_decompress(payload) if flag == _ZSTD else payload)
                start = end
        if buffer:
            del buffer[:start]
        else:
            buffer += data[start:]
        return frames


def _decompress(payload: bytes) -> bytes:
    limit = min(MAX_FRAME_BYTES, MAX_EXPANSION * len(payload))
    compressed = payload.lstrip(b"\0")
    try:
        # `decompress` allocates the declared size and fails if the data is longer. An undeclared size is -1.
        if not 0 < zstandard.frame_content_size(compressed) <= limit:
            raise WireError("bad_frame", f"the compressed frame is malformed or expands to more than {limit} bytes")
        return zstandard.ZstdDecompressor().decompress(compressed, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise WireError("bad_frame", f"cannot decompress frame: {error}") from None
