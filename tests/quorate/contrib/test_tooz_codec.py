"""Tests for the encoding of tooz names and capabilities."""

from datetime import UTC, datetime

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tooz import ToozError
from tooz.coordination import get_coordinator

from quorate.contrib.tooz.codec import (
    decode_capabilities,
    decode_group_name,
    decode_group_state,
    decode_name,
    encode_capabilities,
    encode_group_state,
    encode_name,
    group_to_key,
)
from quorate.scheduling.model.effects import KEY_PATTERN

JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
)


@given(st.binary(max_size=40) | st.text(max_size=20).map(lambda text: text.encode(errors="replace")))
def test_name_round_trips(name: bytes) -> None:
    text = encode_name(name)
    assert text.isprintable()
    assert decode_name(text) == name


def test_printable_name_is_not_escaped() -> None:
    assert encode_name(b"nova/conductor") == encode_name("nova/conductor") == "nova/conductor"


@given(st.text(max_size=256).map(encode_name))
@example(encode_name("\U0010ffff" * 15))
@example("a" * 189)
@example("a" * 190)
@example("::")
def test_group_key_is_valid_and_round_trips(group: str) -> None:
    assert KEY_PATTERN.fullmatch(group_to_key(group))
    value = encode_group_state(group, "open")
    assert decode_group_name(group_to_key(group), value) == group
    assert decode_group_state(value) == "open"


@given(st.dictionaries(st.text(), JSON, max_size=4))
def test_json_capabilities_are_stored_as_plain_json(capabilities: dict[str, object]) -> None:
    assert encode_capabilities(capabilities) == {"capabilities": capabilities}
    assert decode_capabilities(encode_capabilities(capabilities)) == capabilities


def test_non_json_capabilities_round_trip() -> None:
    capabilities = {"since": datetime(2026, 1, 2, tzinfo=UTC), "raw": b"\xff", "zones": {"a", "b"}}
    sent = msgspec.json.decode(msgspec.json.encode(encode_capabilities(capabilities)))
    assert decode_capabilities(sent) == capabilities


def test_member_value_not_written_by_tooz_is_decoded_unchanged() -> None:
    assert decode_capabilities({"host": "a"}) == {"host": "a"}
    assert decode_capabilities(None) is None


@pytest.mark.parametrize(("url", "message"), [("?tmeout=3", "tmeout"), ("?timeout=soon", "timeout: got 'soon'")])
def test_invalid_url_option_is_rejected(url: str, message: str) -> None:
    with pytest.raises(ToozError, match=message):
        get_coordinator("quorate://127.0.0.1:1" + url, b"m1")
