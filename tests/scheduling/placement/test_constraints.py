"""Tests for parsing and evaluating placement constraints."""

from decimal import Decimal
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model.options import Constraint, InvalidOptionError
from quorate.scheduling.placement.constraints import (
    dump_constraints,
    parse_constraints,
    parse_expressions,
    satisfies,
    satisfies_all,
)


class Peer(msgspec.Struct, frozen=True):
    region: str = ""
    capabilities: tuple[str, ...] = ()
    labels: dict[str, str] = {}


TEXTS = st.sampled_from(["", "a", "b", "9", "10", "-2", "2.5", "2.50", "1e3"])
VALUES = TEXTS.filter(bool)
ABOUT = st.sampled_from(["region", "peer", "capability", "label:a", "label:size"])
PEERS = st.builds(
    Peer,
    TEXTS,
    st.lists(VALUES, max_size=3).map(tuple),
    st.dictionaries(st.sampled_from(["a", "size"]), TEXTS),
)
CONSTRAINTS = st.one_of(
    st.builds(
        Constraint, ABOUT, st.sampled_from(["in", "not in"]), st.lists(VALUES, min_size=1, max_size=3).map(tuple)
    ),
    st.builds(
        Constraint, ABOUT, st.sampled_from(["=", "!=", "<", "<=", ">", ">="]), VALUES.map(lambda value: (value,))
    ),
)


def naive(peer: str, attributes: Peer, constraint: Constraint) -> bool:
    """Evaluate a constraint with a simple reference implementation."""
    has = {
        "region": [attributes.region] if attributes.region else [],
        "peer": [peer],
        "capability": list(attributes.capabilities),
    }
    has |= {f"label:{name}": [value] for name, value in attributes.labels.items()}
    values = has.get(constraint.attribute, [])
    match constraint.operator:
        case "=" | "in":
            return bool(set(values) & set(constraint.values))
        case "!=" | "not in":
            return not set(values) & set(constraint.values)
    if len(values) != 1 or "e" in values[0] + constraint.values[0]:
        return False
    try:
        left, right = Decimal(values[0]), Decimal(constraint.values[0])
    except ArithmeticError:
        return False
    return {"<": left < right, "<=": left <= right, ">": left > right, ">=": left >= right}[constraint.operator]


@given(st.sampled_from(["a", "b"]), PEERS, st.lists(CONSTRAINTS, max_size=4))
def test_evaluation_matches_reference_model(peer: str, attributes: Peer, constraints: list[Constraint]) -> None:
    assert satisfies_all(peer, attributes, constraints) is all(
        naive(peer, attributes, constraint) for constraint in constraints
    )
    for constraint in constraints:
        assert satisfies(peer, attributes, constraint) == naive(peer, attributes, constraint)


def test_comparisons_are_numeric() -> None:
    assert satisfies_all("p", Peer(labels={"disk": "100"}), parse_constraints({"label:disk": {">=": 20}}))
    assert not satisfies_all("p", Peer(labels={"disk": "many"}), parse_constraints({"label:disk": {">=": 20}}))


READABLE = {
    "region": st.one_of(VALUES, st.lists(VALUES, min_size=1), st.fixed_dictionaries({"!=": VALUES})),
    "capability": st.one_of(
        VALUES,
        st.lists(VALUES, min_size=1),
        st.fixed_dictionaries({"=": st.lists(VALUES, min_size=1), "not in": st.lists(VALUES, min_size=1)}),
    ),
    "label:size": st.one_of(VALUES, st.fixed_dictionaries({">=": st.integers(0, 9), "<": st.just("10.5")})),
}


@given(st.fixed_dictionaries({}, optional=READABLE))
def test_constraints_round_trip_through_json(form: dict[str, Any]) -> None:
    constraints = parse_constraints(form)
    assert parse_constraints(dump_constraints(constraints)) == constraints


def test_peer_must_have_all_listed_capabilities_but_may_be_in_any_listed_region() -> None:
    assert parse_constraints({"capability": ["a", "b"], "region": ["x", "y"]}) == (
        Constraint("capability", "=", ("a",)),
        Constraint("capability", "=", ("b",)),
        Constraint("region", "in", ("x", "y")),
    )


@pytest.mark.parametrize(
    ("form", "field", "words"),
    [
        ({"zone": "a"}, "zone", "region, peer, capability or label:NAME"),
        ({"region": 5}, "region", "a string, a list of strings, or an object"),
        ({"region": []}, "region", "expected 1 to 64"),
        ({"region": {}}, "region", "no operator"),
        ({"region": {"~": "a"}}, "region.~", "expected one of"),
        ({"region": {"in": "a"}}, "region.in", "a list of strings"),
        ({"region": {">": 5}}, "region.>", "only labels"),
        ({"label:size": {">": "much"}}, "label:size.>", "a number"),
        ({"label:size": {">": True}}, "label:size.>", "a number"),
        ({"peer": "a\n"}, "peer", "without control characters"),
        ({"peer": {"in": [str(n) for n in range(65)]}}, "peer.in", "expected 1 to 64"),
        ({"capability": [str(n) for n in range(33)]}, "", "expected at most 32"),
    ],
)
def test_invalid_constraint_error_names_the_field(form: dict[str, Any], field: str, words: str) -> None:
    with pytest.raises(InvalidOptionError) as raised:
        parse_constraints(form)
    assert raised.value.field == field
    assert words in str(raised.value)


def test_command_line_expressions_match_json_form() -> None:
    words = ["region=eu-west|eu-north", "capability=disk", "capability=gpu", "zone!=c", "label:size>=10"]
    assert parse_constraints(parse_expressions(words)) == parse_constraints(
        {
            "region": ["eu-west", "eu-north"],
            "capability": ["disk", "gpu"],
            "label:zone": {"!=": "c"},
            "label:size": {">=": 10},
        }
    )


@pytest.mark.parametrize("words", [["region"], ["=a"], ["region="], ["zone=a", "zone=b"]])
def test_invalid_expressions_are_rejected(words: list[str]) -> None:
    with pytest.raises(InvalidOptionError):
        parse_constraints(parse_expressions(words))
