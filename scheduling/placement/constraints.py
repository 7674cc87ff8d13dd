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
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol, get_args

from quorate.scheduling.model.options import Constraint, Operator

REGION: Final = "region"
PEER: Final = "peer"
CAPABILITY: Final = "capability"
LABEL: Final = "label:"
"""Prefix of attributes that refer to a peer label."""
COMPARISON_OPERATORS: Final = frozenset({"<", "<=", ">", ">="})

_NUMBER: Final = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,9})?", re.ASCII)


class PeerAttributes(Protocol):
    """The attributes that a peer advertises for placement."""

    @property
    def region(self) -> str: ...
    @property
    def capabilities(self) -> tuple[str, ...]: ...
    @property
    def labels(self) -> Mapping[str, str]: ...


def satisfies_all(peer: str, attributes: PeerAttributes, constraints: Iterable[Constraint]) -> bool:
    """Return whether the peer satisfies every constraint."""
    return all(satisfies(peer, attributes, constraint) for constraint in constraints)


def unmet_constraints(
    peer: str, attributes: PeerAttributes, constraints: Iterable[Constraint]
) -> tuple[Constraint, ...]:
    """Return the constraints that the peer does not satisfy, in their original order."""
    return tuple([constraint for constraint in constraints if not satisfies(peer, attributes, constraint)])


def satisfies(peer: str, attributes: PeerAttributes, constraint: Constraint) -> bool:
    operator = constraint.operator
    if operator in COMPARISON_OPERATORS:
        return _compare(_attribute_values(peer, attributes, constraint.attribute), operator, constraint.values)
    shared = any(value in constraint.values for value in _attribute_values(peer, attributes, constraint.attribute))
    return not shared if operator in ("!=", "not in") else shared


def _attribute_values(peer: str, attributes: PeerAttributes, attribute: str) -> Collection[str]:
    """Return the peer's values for an attribute. Only `capability` can have more than one."""
    if attribute == CAPABILITY:
        return attributes.capabilities
    if attribute == PEER:
        return (peer,)
    if attribute == REGION:
        return (attributes.region,) if attributes.region else ()
    value = attributes.labels.get(attribute.removeprefix(LABEL))
    return () if value is None else (value,)


def _compare(values: Collection[str], operator: str, bounds: tuple[str, ...]) -> bool:
    if len(values) != 1 or len(bounds) != 1:
        return False
    value, bound = parse_decimal(next(iter(values))), parse_decimal(bounds[0])
    if value is None or bound is None:
        return False
    if operator == "<":
        return value < bound
    if operator == "<=":
        return value <= bound
    return value > bound if operator == ">" else value >= bound


def parse_decimal(text: str) -> int | None:
    """Parse a decimal number into an exact count of billionths.

    Returns None unless the text has at most 15 digits before the decimal point and 9 after it.
    """
    if not _NUMBER.fullmatch(text):
        return None
    whole, _, fraction = text.lstrip("-").partition(".")
    size = int(whole) * 10**9 + int(fraction.ljust(9, "0"))
    return -size if text.startswith("-") else size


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


class InvalidConstraintError(ValueError):
    """A constraint is malformed. `field` is the path of the invalid part, such as `label:zone.in`."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(f"{field}: {message}" if field else message)
        self.field = field
        self.message = message


def parse_constraints(document: Mapping[str, Any]) -> tuple[Constraint, ...]:
    """Parse constraints from their JSON form and sort them by attribute.

    Raises:
        InvalidConstraintError: An attribute, operator or value is invalid.
    """
    constraints: list[Constraint] = []
    for attribute in sorted(document):
        if not ATTRIBUTE_PATTERN.fullmatch(attribute):
            raise InvalidConstraintError(attribute[:80], f"got {attribute[:80]!r}, expected {ATTRIBUTE_DESCRIPTION}")
        constraints += _parse_attribute(attribute, document[attribute])
    if len(constraints) > MAX_CONSTRAINTS:
        raise InvalidConstraintError("", f"got {len(constraints)} constraints, expected at most {MAX_CONSTRAINTS}")
    return tuple(constraints)


def dump_constraints(constraints: Iterable[Constraint]) -> dict[str, Any]:
    """Convert constraints to their JSON form. This is the inverse of `parse_constraints`."""
    document: dict[str, Any] = {}
    for constraint in constraints:
        attribute, operator, values = constraint.attribute, constraint.operator, constraint.values
        by_operator = document.setdefault(attribute, {})
        if attribute == CAPABILITY and operator == "=":
            by_operator["="] = [*by_operator.get("=", ()), *values]
        else:
            by_operator[operator] = list(values) if operator in _LIST_OPERATORS else values[0]
    return {
        attribute: operands["="] if operands.keys() == {"="} else operands for attribute, operands in document.items()
    }


def _parse_attribute(attribute: str, value: Any) -> list[Constraint]:
    if isinstance(value, str):
        return [Constraint(attribute, "=", (_validate_string(attribute, value),))]
    if isinstance(value, list) and attribute == CAPABILITY:
        return _require_capabilities(attribute, value)
    if isinstance(value, list):
        return [Constraint(attribute, "in", _validate_strings(attribute, value))]
    if isinstance(value, dict):
        if not value:
            raise InvalidConstraintError(
                attribute, f"the constraint has no operator; use one of {', '.join(_OPERATORS)}"
            )
        return [item for operator in sorted(value) for item in _parse_operator(attribute, operator, value[operator])]
    raise InvalidConstraintError(attribute, "expected a string, a list of strings, or an object of operators")


def _require_capabilities(field: str, values: Sequence[Any]) -> list[Constraint]:
    return [Constraint(CAPABILITY, "=", (item,)) for item in _validate_strings(field, values)]


def _parse_operator(attribute: str, operator: str, value: Any) -> list[Constraint]:
    field = f"{attribute}.{operator[:20]}"
    known = next((item for item in _OPERATORS if item == operator), None)
    if known is None:
        raise InvalidConstraintError(
            field, f"got the operator {operator[:20]!r}, expected one of {', '.join(_OPERATORS)}"
        )
    if known in _LIST_OPERATORS:
        if not isinstance(value, list):
            raise InvalidConstraintError(field, "expected a list of strings")
        return [Constraint(attribute, known, _validate_strings(field, value))]
    if attribute == CAPABILITY and known == "=" and isinstance(value, list):
        return _require_capabilities(field, value)
    if known not in COMPARISON_OPERATORS:
        return [Constraint(attribute, known, (_validate_string(field, value),))]
    if attribute in (CAPABILITY, PEER, REGION):
        raise InvalidConstraintError(field, f"only labels are compared with {operator}; use = or != for {attribute}")
    text = str(value) if isinstance(value, int | float) and not isinstance(value, bool) else value
    if not isinstance(text, str) or parse_decimal(text) is None:
        raise InvalidConstraintError(field, "expected a number with at most 15 integer digits and 9 decimal places")
    return [Constraint(attribute, known, (text,))]


def _validate_strings(field: str, values: Sequence[Any]) -> tuple[str, ...]:
    if not 1 <= len(values) <= MAX_VALUES:
        raise InvalidConstraintError(field, f"the constraint lists {len(values)} values, expected 1 to {MAX_VALUES}")
    return tuple(dict.fromkeys(_validate_string(field, value) for value in values))


def _validate_string(field: str, value: Any) -> str:
    if not isinstance(value, str) or not VALUE_PATTERN.fullmatch(value):
        raise InvalidConstraintError(field, "expected a string of 1 to 256 characters without control characters")
    return value


def parse_expressions(expressions: Iterable[str]) -> dict[str, Any]:
    """Convert command-line expressions such as `region=eu-west` or `disk_gb>=100` to the JSON form.

    `|` separates alternatives. Any name other than `region`, `peer` and `capability` refers to a label.

    Raises:
        InvalidConstraintError: An expression is malformed or repeated.
    """
    document: dict[str, Any] = {}
    for expression in expressions:
        match = _EXPRESSION.fullmatch(expression)
        if match is None:
            raise InvalidConstraintError(
                expression[:80],
                ("expected NAME=VALUE, such as region=eu-west; the operator can also be !=, <, <=, > or >="),
            )
        name, operator, values = match["name"], match["operator"], match["values"].split("|")
        attribute = name if name in (REGION, PEER, CAPABILITY) else LABEL + name.removeprefix(LABEL)
        _add_expression(document, attribute, operator, values)
    return document


_EXPRESSION: Final = re.compile(r"(?P<name>[A-Za-z0-9:._-]+?)(?P<operator><=|>=|!=|=|<|>)(?P<values>.+)", re.ASCII)


def _add_expression(document: dict[str, Any], attribute: str, operator: str, values: list[str]) -> None:
    by_operator = document.setdefault(attribute, {})
    if operator in ("=", "!=") and len(values) > 1:
        operator = "in" if operator == "=" else "not in"
    if attribute == CAPABILITY and operator == "=":
        by_operator["="] = [*by_operator.get("=", ()), *values]
        return
    if operator in by_operator:
        raise InvalidConstraintError(
            attribute, f"the operator {operator} is used twice for this attribute; separate alternative values with |"
        )
    by_operator[operator] = values if operator in _LIST_OPERATORS else values[0]
