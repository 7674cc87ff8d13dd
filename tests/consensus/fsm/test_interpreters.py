"""Checks that the state and its schema hash do not depend on the Python version."""

import ast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.protocol.commands import CastVote, Refused
from tests.consensus.fsm.harness import LogHarness


@pytest.mark.parametrize("name", ["Zürich", "\U0001fa77", "\U0001fae9", "\U00050000"])
def test_quoting_is_independent_of_unicode_version(name: str) -> None:
    """Python versions ship different Unicode tables, which must not affect how a name is quoted.

    The cases use a character that every supported Python version knows, one added in 3.12, one added in 3.14, and one
    that no version knows.
    """
    rejection = LogHarness().do(CastVote("default", name, "x", "yes", ""))
    assert isinstance(rejection, Refused)
    assert (rejection.text, rejection.arguments) == ("", {"name": name})
    assert quoted(name) == f"'{name}'"


@pytest.mark.slow
@given(st.text() | st.text("'\"\\\n\u202eü"))
def test_quoted_name_is_valid_python_literal(name: str) -> None:
    assert ast.literal_eval(quoted(name)) == name


@given(st.text(st.characters(max_codepoint=0xFF)) | st.text("'\"\\\x1b\u202e"))
def test_quoting_matches_repr_for_latin1_and_control_characters(name: str) -> None:
    assert quoted(name) == repr(name)
