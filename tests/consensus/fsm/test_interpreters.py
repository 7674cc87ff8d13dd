"""Peers on different versions of Python reach the same state, and compare it."""

import ast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm.snapshot import schema_hash
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.protocol.commands import CastVote, Refused
from tests.consensus.fsm.harness import LogHarness


@pytest.mark.parametrize("name", ["Zürich", "\U0001fa77", "\U0001fae9", "\U00050000"])
def test_a_refusal_is_the_same_whichever_characters_the_interpreter_knows(name: str) -> None:
    """Known to all, since Python 3.12, since 3.14, and to none."""
    refused = LogHarness().do(CastVote("default", name, "x", "yes", ""))
    assert refused == Refused("not_found", f"there is no vote '{name}' (any more)", "name")


@given(st.text() | st.text("'\"\\\n\u202eü"))
def test_a_quoted_name_can_be_read_back(name: str) -> None:
    assert ast.literal_eval(quoted(name)) == name


@given(st.text(st.characters(max_codepoint=0xFF)) | st.text("'\"\\\x1b\u202e"))
def test_plain_names_and_control_characters_are_quoted_as_python_does(name: str) -> None:
    assert quoted(name) == repr(name)


def test_the_shape_changes_with_tables_and_fields_only() -> None:
    """Whoever adds one writes the new value here. If anything else changes it, a docstring or another version of
    Python or msgspec, peers of one release silently cease to compare their states."""
    assert schema_hash().hex() == "de2a29ea"
