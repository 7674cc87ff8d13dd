"""Parsing and validation of the peer handshake."""

import msgspec
import pytest

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.transport.frames import WireError
from quorate.node.transport.handshake import MAGIC, MAX_HELLO_BYTES, HandshakeReader, encode_hello, validate_hello

HELLO = Hello(1, "shop", "", "a", "d1", 3, {}, 0)


def test_handshake_is_read_incrementally_and_keeps_trailing_bytes() -> None:
    reader = HandshakeReader()
    stream = encode_hello(HELLO) + b"rest"
    for byte in stream[:-5]:
        assert reader.feed(bytes((byte,))) is None
    assert reader.feed(stream[-5:]) == (HELLO, b"rest")


@pytest.mark.parametrize(
    ("stream", "code"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "http"),
        (b"\x16\x03\x01\x02\x00", "tls"),
        (b"x", "garbage"),
        (MAGIC[:-1] + b"\x02", "garbage"),
        (MAGIC + b"\xff\xff", "bad_hello"),
        (MAGIC + b"\x00\x03abc", "bad_hello"),
    ],
)
def test_invalid_handshake_is_rejected_early(stream: bytes, code: str) -> None:
    with pytest.raises(WireError) as raised:
        HandshakeReader().feed(stream)
    assert raised.value.code == code


def test_oversized_hello_cannot_be_encoded() -> None:
    with pytest.raises(ValueError, match="at most"):
        encode_hello(msgspec.structs.replace(HELLO, disk="x" * MAX_HELLO_BYTES))


@pytest.mark.parametrize(
    ("changed", "shown", "code"),
    [
        ({"cluster": "other"}, None, "wrong_cluster"),
        ({"version": 2}, None, "wrong_version"),
        ({"peer": "b"}, None, "own_id"),
        ({"peer": "z"}, None, "unknown_peer"),
        ({}, "b", "wrong_certificate"),
    ],
)
def test_validate_hello_rejects_mismatched_identity(changed: dict[str, object], shown: str | None, code: str) -> None:
    local = msgspec.structs.replace(HELLO, peer="b")
    validate_hello(HELLO, local, "a", None)
    validate_hello(HELLO, local, None, Certificate("peer", "a", "1", 0))
    with pytest.raises(WireError) as raised:
        validate_hello(
            msgspec.structs.replace(HELLO, **changed), local, "a", Certificate("peer", shown, "1", 0) if shown else None
        )
    assert raised.value.code == code
