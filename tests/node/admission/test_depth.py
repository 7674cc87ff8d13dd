"""The depth that is read from JSON text agrees with a walk through the decoded value."""

import json
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.conversion.plain import encode_json
from quorate.node.admission.depth import MAX_DEPTH, check_depth, encode_within_depth, measure_depth
from quorate.node.admission.errors import ProblemError

TEXTS = st.text('[]{}"\\,:u/\n\x01\xff\u225b', max_size=8)
"""Strings of the characters that could be mistaken for structure, or for the steps into which brackets are turned."""
VALUES = st.recursive(
    st.none() | st.integers() | TEXTS,
    lambda items: st.lists(items, max_size=4) | st.dictionaries(TEXTS, items, max_size=4),
    max_leaves=20,
)


def walk_depth(value: Any) -> int:
    if not isinstance(value, dict | list):
        return 0
    return 1 + max(map(walk_depth, value.values() if isinstance(value, dict) else value), default=0)


def wrap(value: Any, keys: list[str | None]) -> Any:
    """Put a value in one container per key, which is an array if the key is None."""
    for key in keys:
        value = [value] if key is None else {key: value}
    return value


@given(VALUES)
@example(["\\", [[]], "\\"])
@example(['\\"', "[[", '"]', [[]]])
@example({"": "", "[": {"]": ["", "{"]}})
def test_depth_of_text_equals_depth_of_value(value: Any) -> None:
    texts = [encode_json(value), json.dumps(value, indent=1).encode()]
    assert [measure_depth(text) for text in texts] == [walk_depth(value)] * 2


@given(VALUES, st.lists(st.none() | TEXTS, min_size=MAX_DEPTH + 1, max_size=MAX_DEPTH + 1))
def test_limit_is_exact(value: Any, keys: list[str | None]) -> None:
    deepest = wrap(value, keys[1 + walk_depth(value) :])
    assert encode_within_depth(deepest, "args") == encode_json(deepest)
    with pytest.raises(ProblemError, match="at most 64 levels"):
        encode_within_depth(wrap(deepest, keys[:1]), "args")


def test_brackets_in_strings_and_siblings_are_accepted() -> None:
    value = ["[{" * 100, *[[{}]] * 100]
    assert json.loads(encode_within_depth(value, "args")) == value


def test_levels_of_the_request_do_not_count() -> None:
    text = b"[" * (MAX_DEPTH + 2) + b"]" * (MAX_DEPTH + 2)
    check_depth(text, "args", envelope_levels=2)
    with pytest.raises(ProblemError):
        check_depth(text, "args", envelope_levels=1)


def test_value_that_is_too_deep_to_encode_is_rejected() -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    with pytest.raises(ProblemError) as raised:
        encode_within_depth(cycle, "value")
    assert raised.value.field == "value"
