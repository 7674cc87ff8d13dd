"""Tests for parsing and comparing resource amounts."""

from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model.options import InvalidOptionError
from quorate.scheduling.placement.resources import (
    fits,
    free_resources,
    parse_amount,
    to_units,
)

AMOUNTS = st.dictionaries(st.sampled_from("abc"), st.integers(0, 5))


@given(st.integers(0, 10**9))
def test_amount_round_trip(exact: int) -> None:
    assert parse_amount("cpu", to_units(exact)) == exact


@pytest.mark.parametrize(
    ("name", "amount", "exact"),
    [("cpu", 1.5, 1_500), ("cpu", "0.25", 250), ("gpu", 0, 0), ("memory", "2GiB", 2 * 1024**3 * 1000)],
)
def test_numbers_and_sizes_parse_exactly(name: str, amount: object, exact: int) -> None:
    assert parse_amount(name, amount) == exact


@pytest.mark.parametrize(
    ("name", "amount"),
    [
        ("cpu", -1),
        ("cpu", 0.0005),
        ("cpu", "2GiB"),
        ("cpu", True),
        ("cpu", None),
        ("cpu", "much"),
        ("memory", "9999TiB"),
    ],
)
def test_invalid_amount_is_rejected(name: str, amount: object) -> None:
    with pytest.raises(InvalidOptionError):
        parse_amount(name, amount)


@given(AMOUNTS, AMOUNTS, AMOUNTS)
def test_requirements_fit_only_if_enough_of_every_resource_is_available(
    requires: dict[str, int], total: dict[str, int], held: dict[str, int]
) -> None:
    free = free_resources(total, held)
    lacking = {
        name: Fraction(amount) - (total.get(name, 0) - held.get(name, 0) if name in total else 0)
        for name, amount in requires.items()
    }
    assert fits(requires, free) is not any(lack > 0 for lack in lacking.values())
