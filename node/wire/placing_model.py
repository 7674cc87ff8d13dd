"""What may be asked of the place where a task runs.

Law: amounts are exact and constraints have one meaning (`scheduling.resources`, `scheduling.constraint_form`); what
cannot be read so is refused by the name of its field.
"""

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta

from quorate.node.admission.errors import invalid_field
from quorate.node.wire.names import PATTERN_END
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.placement.constraints import ATTRIBUTE_DESCRIPTION, InvalidConstraintError, parse_constraints
from quorate.scheduling.placement.resources import (
    AMOUNT_DESCRIPTION,
    MAX_RESOURCES,
    NAME_PATTERN,
    InvalidAmountError,
    parse_amount,
)

StrategyName = Annotated[
    str,
    Meta(
        pattern=r"^[a-z0-9][a-z0-9._-]{0,62}" + PATTERN_END,
        description="how peers are ranked: spread, round-robin, load, capability, geographic, cost, or one's own",
    ),
]
_ResourceName = Annotated[str, Meta(pattern=f"^{NAME_PATTERN.pattern}{PATTERN_END}")]
Requires = Annotated[
    dict[_ResourceName, float | str],
    Meta(
        max_length=MAX_RESOURCES,
        description="what an attempt holds of its peer while it runs, e.g. "
        f'{{"cpu": 1.5, "memory": "2GiB", "gpu": 1}}: at most {MAX_RESOURCES} names, each with {AMOUNT_DESCRIPTION}',
    ),
]
Where = Annotated[
    dict[str, Any],
    Meta(
        max_length=64,
        description=f"what must hold of the peer, by {ATTRIBUTE_DESCRIPTION}, e.g. "
        '{"region": "eu-west", "capability": ["disk"], "label:zone": {"not in": ["c"]}}',
    ),
]


def parse_resources(requested: Mapping[str, float | str]) -> dict[str, int]:
    """Convert resource requests to exact thousandths of a unit, omitting zero amounts."""
    amounts: dict[str, int] = {}
    for name in sorted(requested):
        try:
            amount = parse_amount(name, requested[name])
        except InvalidAmountError as error:
            raise invalid_field(f"requires.{name}", str(error)) from None
        if amount:
            amounts[name] = amount
    return amounts


def parse_constraint_field(field: str, requested: Mapping[str, Any]) -> tuple[Constraint, ...]:
    try:
        return parse_constraints(requested)
    except InvalidConstraintError as error:
        raise invalid_field(f"{field}.{error.field}" if error.field else field, error.message) from None
