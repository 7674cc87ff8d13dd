"""Frame encoding, compression and size limits."""

import random

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.protocol.ports import MAX_FRAME_BYTES
from quorate.node.transport.frames import HEADER, FrameReader, WireError, encode_frame

NEVER = 1 << 60
UNDECLARED_SIZE = zstandard.ZstdCompressor(write_content_size=False).compress(bytes(1_000_000))
UNDERSTATED_SIZE = zstandard.compress(bytes(200)).replace(bytes([200]), bytes([100]), 1)


@given(st.lists(st.binary(max_size=300), max_size=20), st.lists(st.integers(1, 200), max_size=30), st.integers(0, 100))
def test_frames_round_trip_with_any_chunking(frames: list[bytes], cuts: list[int], compress_above_bytes: int) -> None:
    stream = b"".join(encode_frame(frame, compress_above_bytes) for frame in frames)
    reader = FrameReader()
    received: list[bytes] = []
    for cut in cuts:
        received += reader.feed(stream[:cut])
        stream = stream[cut:]
    received += reader.feed(stream)
    assert received == frames


def test_frame_size_limit_is_exact() -> None:
    chunks = [encode_frame(bytes(MAX_FRAME_BYTES), NEVER)]
    assert [len(frame) for frame in FrameReader().feed(b"".join(chunks))] == [MAX_FRAME_BYTES]
    with pytest.raises(ValueError, match="at most"):
        encode_frame(bytes(MAX_FRAME_BYTES + 1), NEVER)


def test_only_compressible_frames_are_compressed() -> None:
    noise = random.Random(1).randbytes(100_000)
    chunks = [encode_frame(b"a line of text\n" * 1000, 4096), encode_frame(noise, 4096)]
    assert len(chunks[0]) < 2000
    assert len(chunks[1]) == len(noise) + HEADER.size
    assert FrameReader().feed(b"".join(chunks)) == [b"a line of text\n" * 1000, noise]


@pytest.mark.parametrize(
    "stream",
    [
        HEADER.pack(MAX_FRAME_BYTES + 1, 0),
        HEADER.pack(10, 2),
        HEADER.pack(4, 1) + b"junk",
        HEADER.pack(4, 1) + bytes(4),
        HEADER.pack(len(UNDECLARED_SIZE), 1) + UNDECLARED_SIZE,
        HEADER.pack(len(UNDERSTATED_SIZE), 1) + UNDERSTATED_SIZE,
        HEADER.pack(5, 1) + zstandard.compress(b"x" * 100)[:5],
        HEADER.pack(len(zstandard.compress(b"x")) + 1, 1) + zstandard.compress(b"x") + b"y",
    ],
)
def test_malformed_frame_is_rejected(stream: bytes) -> None:
    with pytest.raises(WireError) as raised:
        FrameReader().feed(stream)
    assert raised.value.code == "bad_frame"


def test_small_frame_cannot_expand_to_the_frame_limit() -> None:
    """Otherwise, one socket read with many such frames would allocate hundreds of megabytes."""
    bomb = zstandard.compress(bytes(MAX_FRAME_BYTES))
    with pytest.raises(WireError, match="more than"):
        FrameReader().feed(HEADER.pack(len(bomb), 1) + bomb)


def test_highly_compressible_frame_round_trips() -> None:
    chunks = [encode_frame(bytes(1_000_000), 4096)]
    assert len(chunks[0]) < 20_000
    assert FrameReader().feed(b"".join(chunks)) == [bytes(1_000_000)]


def test_decompression_bomb_is_rejected() -> None:
    bomb = zstandard.compress(bytes(MAX_FRAME_BYTES + 1))
    with pytest.raises(WireError, match="more than"):
        FrameReader().feed(HEADER.pack(len(bomb), 1) + bomb)
