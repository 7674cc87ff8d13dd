"""Tests that decoding arbitrary input returns a message or raises `MalformedMessageError`."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.protocol import codec
from quorate.consensus.protocol.messages import ForwardRejected


def test_invalid_utf8_is_reported_as_malformed() -> None:
    frame = codec.encode_message(ForwardRejected([1], "full")).replace(b"full", b"ful\xff")
    with pytest.raises(codec.MalformedMessageError):
        codec.decode_message(frame)


@given(frame=st.binary(max_size=200))
def test_arbitrary_bytes_raise_no_unexpected_exception(frame: bytes) -> None:
    with contextlib.suppress(codec.MalformedMessageError):
        codec.encode_message(codec.decode_message(frame))
