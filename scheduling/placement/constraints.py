"""Does a peer meet what a task demands of the place where it runs?

Law: pure, of what the peer's session says and nothing else, so that every peer answers alike for ever; the state
machine refuses claims by it. A value that is missing equals nothing: only `!=` and `not in` hold of it. Sizes are
compared as numbers, and only if both sides are numbers.

Constraints as people write them: `{"region": "eu-west", "capability": ["disk"], "label:zone": {"not in": ["c"]}}`.

Law: every form has one meaning, and what is read back (`written`) asks for the same.
- a text: the peer has exactly this;
- a list: of `capability` the peer has all of them, of anything else one of them;
- an object of operators, all of which hold: `=` and `!=` with a text, `in` and `not in` with a list, `<` `<=` `>` `>=`
  with a number.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol, get_args

from quorate.scheduling.model.options import Constraint, Operator

REGION: Final = "region"
PEER: Final = "peer"
CAPABILITY: Final = "capability"
LABEL: Final = "label:"
"""What a constraint about a label begins with; the name of the label follows."""
COMPARISON_OPERATORS: Final = frozenset({"<", "<=", ">", ">="})

_NUMBER: Final = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,9})?", re.ASCII)


class PeerAttributes(Protocol):
    """What a peer says of where it stands and what it has."""

    @property
    def region(self) -> str: ...
    @property
    def capabilities(self) -> tuple[str, ...]: ...
    @property
    def labels(self) -> Mapping[str, str]: ...


def satisfies_all(peer: str, place: PeerAttributes, constraints: Iterable[Constraint]) -> bool:
    """Whether all of them hold of this peer."""
    return all(satisfies(peer, place, constraint) for constraint in constraints)


def unmet_constraints(peer: str, place: PeerAttributes, constraints: Iterable[Constraint]) -> tuple[Constraint, ...]:
    """Those that do not hold of this peer, in their order."""
    return tuple([constraint for constraint in constraints if not satisfies(peer, place, constraint)])


def satisfies(peer: str, place: PeerAttributes, constraint: Constraint) -> bool:
    operator = constraint.operator
    if operator in COMPARISON_OPERATORS:
        return _compare(_attribute_values(peer, place, constraint.attribute), operator, constraint.values)
    shared = any(value in constraint.values for value in _attribute_values(peer, place, constraint.attribute))
    return not shared if operator in ("!=", "not in") else shared


def _attribute_values(peer: str, place: PeerAttributes, about: str) -> Collection[str]:
    """What the peer has of it: of a capability perhaps many, of all else one, or none."""
    if about == CAPABILITY:
        return place.capabilities
    if about == PEER:
        return (peer,)
    if about == REGION:
        return (place.region,) if place.region else ()
    value = place.labels.get(about.removeprefix(LABEL))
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
    """In thousand-millionths, exactly; None for what is no plain decimal number of at most 15 and 9 digits."""
    if not _NUMBER.fullmatch(text):
        return None
    whole, _, fraction = text.lstrip("-").partition(".")
    size = int(whole) * 10**9 + int(fraction.ljust(9, "0"))
    return -size if text.startswith("-") else size


def format_constraint(constraint: Constraint) -> str:
    """In words: `region in eu-west, eu-central`."""
    return f"{constraint.attribute} {constraint.operator} {', '.join(constraint.values)}"


MAX_CONSTRAINTS: Final = 32
MAX_VALUES: Final = 64
ATTRIBUTE_PATTERN: Final = re.compile(r"region|peer|capability|label:[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
ATTRIBUTE_DESCRIPTION: Final = "region, peer, capability or label:NAME"
VALUE_PATTERN: Final = re.compile(r"[^\x00-\x1f\x7f]{1,256}")
_OPERATORS: Final[tuple[Operator, ...]] = get_args(Operator)
_LIST_OPERATORS: Final = frozenset({"in", "not in"})


class InvalidConstraintError(ValueError):
    """`field`: where it stands, as in `label:zone.in`."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(f"{field}: {message}" if field else message)
        self.field = field
        self.message = message


def parse_constraints(asked: Mapping[str, Any]) -> tuple[Constraint, ...]:
    """The constraints in order of what they are about. Raises BadConstraint naming the field and what to write."""
    read: list[Constraint] = []
    for about in sorted(asked):
        if not ATTRIBUTE_PATTERN.fullmatch(about):
            raise InvalidConstraintError(about[:80], f"got {about[:80]!r}, expected {ATTRIBUTE_DESCRIPTION}")
        read += _parse_attribute(about, asked[about])
    if len(read) > MAX_CONSTRAINTS:
        raise InvalidConstraintError("", f"got {len(read)} constraints, expected at most {MAX_CONSTRAINTS}")
    return tuple(read)


def dump_constraints(constraints: Iterable[Constraint]) -> dict[str, Any]:
    """As `read` takes it, and asking for the same."""
    form: dict[str, Any] = {}
    for constraint in constraints:
        about, operator, values = constraint.attribute, constraint.operator, constraint.values
        by_operator = form.setdefault(about, {})
        if about == CAPABILITY and operator == "=":
            by_operator["="] = [*by_operator.get("=", ()), *values]
        else:
            by_operator[operator] = list(values) if operator in _LIST_OPERATORS else values[0]
    return {about: by["="] if by.keys() == {"="} else by for about, by in form.items()}


def _parse_attribute(about: str, value: Any) -> list[Constraint]:
    if isinstance(value, str):
        return [Constraint(about, "=", (_validate_string(about, value),))]
    if isinstance(value, list) and about == CAPABILITY:
        return _require_capabilities(about, value)
    if isinstance(value, list):
        return [Constraint(about, "in", _validate_strings(about, value))]
    if isinstance(value, dict):
        if not value:
            raise InvalidConstraintError(about, f"got no operator, expected one of {', '.join(_OPERATORS)}")
        return [one for operator in sorted(value) for one in _parse_operator(about, operator, value[operator])]
    raise InvalidConstraintError(about, "expected a text, a list of texts, or an object of operators")


def _require_capabilities(field: str, values: Sequence[Any]) -> list[Constraint]:
    return [Constraint(CAPABILITY, "=", (one,)) for one in _validate_strings(field, values)]


def _parse_operator(about: str, operator: str, value: Any) -> list[Constraint]:
    field = f"{about}.{operator[:20]}"
    known = next((one for one in _OPERATORS if one == operator), None)
    if known is None:
        raise InvalidConstraintError(
            field, f"got the operator {operator[:20]!r}, expected one of {', '.join(_OPERATORS)}"
        )
    if known in _LIST_OPERATORS:
        if not isinstance(value, list):
            raise InvalidConstraintError(field, "expected a list of texts")
        return [Constraint(about, known, _validate_strings(field, value))]
    if about == CAPABILITY and known == "=" and isinstance(value, list):
        return _require_capabilities(field, value)
    if known not in COMPARISON_OPERATORS:
        return [Constraint(about, known, (_validate_string(field, value),))]
    if about in (CAPABILITY, PEER, REGION):
        raise InvalidConstraintError(field, f"{about} has no size; only labels are compared by {operator}")
    text = str(value) if isinstance(value, int | float) and not isinstance(value, bool) else value
    if not isinstance(text, str) or parse_decimal(text) is None:
        raise InvalidConstraintError(field, "expected a number of at most 15 digits before and 9 behind the point")
    return [Constraint(about, known, (text,))]


def _validate_strings(field: str, values: Sequence[Any]) -> tuple[str, ...]:
    if not 1 <= len(values) <= MAX_VALUES:
        raise InvalidConstraintError(field, f"got {len(values)} values, expected 1 to {MAX_VALUES}")
    return tuple(dict.fromkeys(_validate_string(field, value) for value in values))


def _validate_string(field: str, value: Any) -> str:
    if not isinstance(value, str) or not VALUE_PATTERN.fullmatch(value):
        raise InvalidConstraintError(field, "expected a text of 1 to 256 characters without control characters")
    return value


def parse_expressions(words: Iterable[str]) -> dict[str, Any]:
    """The form from words of a command line: `region=eu-west`, `zone!=c`, `capability=disk`, `disk_gb>=100`, with `|`
    between alternatives. A name that is none of region, peer, capability is a label's. Raises BadConstraint.
    """
    form: dict[str, Any] = {}
    for word in words:
        match = _EXPRESSION.fullmatch(word)
        if match is None:
            raise InvalidConstraintError(
                word[:80], "expected NAME=VALUE, NAME!=VALUE, NAME<VALUE ..., e.g. region=eu-west"
            )
        name, operator, values = match["name"], match["operator"], match["values"].split("|")
        about = name if name in (REGION, PEER, CAPABILITY) else LABEL + name.removeprefix(LABEL)
        _add_expression(form, about, operator, values)
    return form


_EXPRESSION: Final = re.compile(r"(?P<name>[A-Za-z0-9:._-]+?)(?P<operator><=|>=|!=|=|<|>)(?P<values>.+)", re.ASCII)


def _add_expression(form: dict[str, Any], about: str, operator: str, values: list[str]) -> None:
    by_operator = form.setdefault(about, {})
    if operator in ("=", "!=") and len(values) > 1:
        operator = "in" if operator == "=" else "not in"
    if about == CAPABILITY and operator == "=":
        by_operator["="] = [*by_operator.get("=", ()), *values]
        return
    if operator in by_operator:
        raise InvalidConstraintError(about, f"{operator} stands twice; put | between alternatives")
    by_operator[operator] = values if operator in _LIST_OPERATORS else values[0]
