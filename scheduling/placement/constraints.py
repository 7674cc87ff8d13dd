"""Parse and evaluate placement constraints.

The JSON form maps each peer attribute to a condition: `{"region": "eu-west", "label:zone": {"not in": ["c"]}}`.

- A string requires exactly that value.
- A list requires all of its values for `capability`, and any one of them for other attributes.
- An object maps operators to operands, and all of them must hold.

A missing attribute satisfies only `!=` and `not in`. Ordering comparisons hold only if both sides are numbers.

Invariant: evaluation depends only on the attributes in the peer's session. The state machine uses it to reject claims,
so every peer must always compute the same result.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from itertools import chain
from operator import ge, gt, le, lt
from typing import Any, Final, Protocol, get_args

from quorate.scheduling.model.options import Constraint, InvalidOptionError, Operator

REGION: Final = "region"
PEER: Final = "peer"
CAPABILITY: Final = "capability"
LABEL: Final = "label:"
"""Prefix of attributes that refer to a peer label."""
_COMPARISONS: Final = {"<": lt, "<=": le, ">": gt, ">=": ge}

_NUMBER: Final = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,9})?", re.ASCII)
"""The numbers that can be compared. `Decimal` compares them exactly in any context."""


class PeerAttributes(Protocol):
    """The attributes that a peer advertises for placement."""

    @property
    def region(self) -> str: ...
    @property
    def capabilities(self) -> tuple[str, ...]: ...
    @property
    def labels(self) -> Mapping[str, str]: ...


def satisfies_all(peer: str, attributes: PeerAttributes, constraints: Iterable[Constraint]) -> bool:
    return all(satisfies(peer, attributes, constraint) for constraint in constraints)


def satisfies(peer: str, attributes: PeerAttributes, constraint: Constraint) -> bool:
    values = _attribute_values(peer, attributes, constraint.attribute)
    operands = constraint.values
    if compare := _COMPARISONS.get(constraint.operator):
        are_numbers = len(values) == len(operands) == 1 and all(map(_NUMBER.fullmatch, (*values, *operands)))
        return are_numbers and bool(compare(Decimal(values[0]), Decimal(operands[0])))
    return any(value in operands for value in values) != (constraint.operator in ("!=", "not in"))


def _attribute_values(peer: str, attributes: PeerAttributes, attribute: str) -> Sequence[str]:
    """Return the peer's values for an attribute. Only `capability` can have more than one."""
    if attribute == CAPABILITY:
        return attributes.capabilities
    if attribute == PEER:
        return (peer,)
    if attribute == REGION:
        return (attributes.region,) if attributes.region else ()
    value = attributes.labels.get(attribute.removeprefix(LABEL))
    return () if value is None else (value,)


def format_constraint(constraint: Constraint) -> str:
    """Format a constraint for messages, for example `region in eu-west, eu-central`."""
    return f"{constraint.attribute} {constraint.operator} {', '.join(constraint.values)}"


MAX_CONSTRAINTS: Final = 32
MAX_VALUES: Final = 64
ATTRIBUTE_PATTERN: Final = re.compile(r"region|peer|capability|label:[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
ATTRIBUTE_DESCRIPTION: Final = "region, peer, capability or label:NAME"
VALUE_PATTERN: Final = re.compile(r"[^\x00-\x1f\x7f]{1,256}")
_OPERATORS: Final[tuple[Operator, ...]] = get_args(Operator)
_LIST_OPERATORS: Final = frozenset({"in", "not in"})


def parse_constraints(document: Mapping[str, Any]) -> tuple[Constraint, ...]:
    """Parse constraints from their JSON form and sort them by attribute.

    Raises:
        InvalidOptionError: An attribute, operator or value is invalid.
    """
    constraints: list[Constraint] = []
    for attribute in sorted(document):
        if not ATTRIBUTE_PATTERN.fullmatch(attribute):
            raise InvalidOptionError(attribute[:80], f"got {attribute[:80]!r}, expected {ATTRIBUTE_DESCRIPTION}")
        constraints += _parse_attribute(attribute, document[attribute])
    if len(constraints) > MAX_CONSTRAINTS:
        raise InvalidOptionError("", f"got {len(constraints)} constraints, expected at most {MAX_CONSTRAINTS}")
    return tuple(constraints)


def dump_constraints(constraints: Iterable[Constraint]) -> dict[str, Any]:
    """Convert constraints to their JSON form. This is the inverse of `parse_constraints`."""
    document: dict[str, Any] = {}
    for constraint in constraints:
        _add_operands(document, constraint.attribute, constraint.operator, constraint.values)
    return {attribute: each["="] if each.keys() == {"="} else each for attribute, each in document.items()}


def _add_operands(document: dict[str, Any], attribute: str, operator: str, values: Sequence[str]) -> None:
    by_operator = document.setdefault(attribute, {})
    if attribute == CAPABILITY and operator == "=":
        by_operator.setdefault("=", []).extend(values)
    else:
        by_operator[operator] = list(values) if operator in _LIST_OPERATORS else values[0]


def _parse_attribute(attribute: str, value: Any) -> list[Constraint]:
    if isinstance(value, str | list):
        operator = "in" if isinstance(value, list) and attribute != CAPABILITY else "="
        return _parse_operator(attribute, attribute, operator, value)
    if not isinstance(value, dict):
        raise InvalidOptionError(attribute, "expected a string, a list of strings, or an object of operators")
    if not value:
        raise InvalidOptionError(attribute, f"the constraint has no operator; use one of {', '.join(_OPERATORS)}")
    parsed = [_parse_operator(f"{attribute}.{name[:20]}", attribute, name, value[name]) for name in sorted(value)]
    return list(chain.from_iterable(parsed))


def _parse_operator(field: str, attribute: str, operator: Any, value: Any) -> list[Constraint]:
    if operator not in _OPERATORS:
        raise InvalidOptionError(field, f"got the operator {operator[:20]!r}, expected one of {', '.join(_OPERATORS)}")
    if operator in _LIST_OPERATORS:
        return [Constraint(attribute, operator, _validate_strings(field, value))]
    if attribute == CAPABILITY and operator == "=" and isinstance(value, list):
        return [Constraint(CAPABILITY, "=", (item,)) for item in _validate_strings(field, value)]
    if operator not in _COMPARISONS:
        return [Constraint(attribute, operator, _validate_strings(field, [value]))]
    if attribute in (CAPABILITY, PEER, REGION):
        raise InvalidOptionError(field, f"only labels are compared with {operator}; use = or != for {attribute}")
    if not _NUMBER.fullmatch(str(value)):
        raise InvalidOptionError(field, "expected a number with at most 15 integer digits and 9 decimal places")
    return [Constraint(attribute, operator, (str(value),))]


def _validate_strings(field: str, values: object) -> tuple[str, ...]:
    if not isinstance(values, list):
        raise InvalidOptionError(field, "expected a list of strings")
    if not 1 <= len(values) <= MAX_VALUES:
        raise InvalidOptionError(field, f"the constraint lists {len(values)} values, expected 1 to {MAX_VALUES}")
    if not all(isinstance(value, str) and VALUE_PATTERN.fullmatch(value) for value in values):
        raise InvalidOptionError(field, "expected a string of 1 to 256 characters without control characters")
    return tuple(dict.fromkeys(values))


def parse_expressions(expressions: Iterable[str]) -> dict[str, Any]:
    """Convert command-line expressions such as `region=eu-west` or `disk_gb>=100` to the JSON form.

    `|` separates alternatives. Any name other than `region`, `peer` and `capability` refers to a label.

    Raises:
        InvalidOptionError: An expression is malformed or repeated.
    """
    document: dict[str, Any] = {}
    for expression in expressions:
        if (match := _EXPRESSION.fullmatch(expression)) is None:
            problem = "expected NAME=VALUE, such as region=eu-west; the operator can also be !=, <, <=, > or >="
            raise InvalidOptionError(expression[:80], problem)
        name = match["name"]
        operator = match["operator"]
        values = match["values"].split("|")
        attribute = name if name in (REGION, PEER, CAPABILITY) else LABEL + name.removeprefix(LABEL)
        if operator in ("=", "!=") and len(values) > 1:
            operator = "in" if operator == "=" else "not in"
        if operator in document.get(attribute, ()) and (attribute, operator) != (CAPABILITY, "="):
            problem = f"the operator {operator} is used twice for this attribute; separate alternative values with |"
            raise InvalidOptionError(attribute, problem)
        _add_operands(document, attribute, operator, values)
    return document


_EXPRESSION: Final = re.compile(r"(?P<name>[A-Za-z0-9:._-]+?)(?P<operator><=|>=|!=|=|<|>)(?P<values>.+)", re.ASCII)
