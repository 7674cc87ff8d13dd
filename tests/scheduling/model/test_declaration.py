"""Tests for validating arguments against a declared handler signature."""

import inspect
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.conversion.converter import join_arguments
from quorate.scheduling.model.declaration import accepts_arguments, declare, find_mismatch
from quorate.scheduling.model.handler import Handler


def plain(a: int, b: int = 0) -> None: ...
def keywords(*, a: int, b: int = 0) -> None: ...
def positions(a: int, /, b: int) -> None: ...
def many(a: int, *rest: int) -> None: ...
def anything(**named: int) -> None: ...
def everything(a: int, /, b: int = 0, *rest: int, c: int, **named: int) -> None: ...
def nothing() -> None: ...


FUNCTIONS = st.sampled_from((plain, keywords, positions, many, anything, everything, nothing))


def binds(function: Any, args: list[int], kwargs: dict[str, int]) -> bool:
    try:
        function(*args, **kwargs)
    except TypeError:
        return False
    return True


@given(FUNCTIONS, st.lists(st.integers(), max_size=4), st.dictionaries(st.sampled_from("abc"), st.integers()))
def test_validation_agrees_with_python_argument_binding(function: Any, args: list[int], kwargs: dict[str, int]) -> None:
    signature = declare(Handler("h", function)).signature
    assert signature is not None
    found = find_mismatch(signature, join_arguments(args, kwargs))
    assert (found is None) == binds(function, args, kwargs), found


def test_handler_declaration_omits_signature_with_too_many_parameters() -> None:
    def wide(*_positions: int) -> None: ...

    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    wide.__signature__ = inspect.Signature([inspect.Parameter(f"p{n}", kind) for n in range(100)])  # type: ignore[attr-defined]
    assert declare(Handler("h", wide)).signature is None


@pytest.mark.parametrize(
    ("args", "accepted"),
    [(b'{"order":"o-1"}', True), (b'["o-1"]', True), (b'{"$result":"x"}', True), (b"", False), (b"{", False)],
)
def test_accepts_arguments_checks_json_against_the_signature(args: bytes, accepted: bool) -> None:
    def ship(order: str) -> None: ...

    assert accepts_arguments(declare(Handler("h", ship)), args) is accepted
