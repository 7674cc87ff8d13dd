"""What tooz gives as bytes and dicts comes back as it was, whatever it is."""

from datetime import UTC, datetime

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tooz import ToozError
from tooz.coordination import get_coordinator

from quorate.contrib.tooz.codec import (
    decode_capabilities,
    decode_name,
    encode_capabilities,
    encode_name,
    group_to_key,
    key_to_group,
)
from quorate.node.handlers.effects import KEY_PATTERN

JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
)


@given(st.binary(max_size=40) | st.text(max_size=20).map(lambda text: text.encode(errors="replace")))
def test_every_name_comes_back(name: bytes) -> None:
    text = encode_name(name)
    assert text.isprintable()
    assert decode_name(text) == name


def test_a_name_that_is_text_is_readable_in_the_cluster() -> None:
    assert encode_name(b"nova/conductor") == encode_name("nova/conductor") == "nova/conductor"


@given(st.text(max_size=15).map(encode_name))
def test_the_key_of_every_group_is_one_that_peers_take(group: str) -> None:
    assert KEY_PATTERN.fullmatch(group_to_key(group))
    assert key_to_group(group_to_key(group)) == group


@given(st.dictionaries(st.text(), JSON, max_size=4))
def test_capabilities_come_back_and_can_be_read_by_everybody(capabilities: dict[str, object]) -> None:
    assert encode_capabilities(capabilities) == {"capabilities": capabilities}
    assert decode_capabilities(encode_capabilities(capabilities)) == capabilities


def test_capabilities_that_json_cannot_say_come_back_too() -> None:
    capabilities = {"since": datetime(2026, 1, 2, tzinfo=UTC), "raw": b"\xff", "zones": {"a", "b"}}
    sent = msgspec.json.decode(msgspec.json.encode(encode_capabilities(capabilities)))
    assert decode_capabilities(sent) == capabilities


def test_what_joined_without_tooz_says_what_it_says() -> None:
    assert decode_capabilities({"host": "a"}) == {"host": "a"}
    assert decode_capabilities(None) is None


@pytest.mark.parametrize(("url", "named"), [("?tmeout=3", "tmeout"), ("?timeout=soon", "timeout: got 'soon'")])
def test_an_option_that_means_nothing_is_refused_by_name(url: str, named: str) -> None:
    with pytest.raises(ToozError, match=named):
        get_coordinator("quorate://127.0.0.1:1" + url, b"m1")
