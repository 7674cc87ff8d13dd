"""Validators for operation arguments and results. Each returns an error message, or None if the value is valid."""

from quorate.netsim.linearizability.operation import Value, format_value

MAX_VALUE_CHARS = 80


def _abbreviate(value: Value) -> str:
    text = format_value(value)
    return text if len(text) <= MAX_VALUE_CHARS else text[:MAX_VALUE_CHARS] + "..."


def anything(_value: Value) -> None:
    """Accept every value."""
    return None  # noqa: RET501


def null(value: Value) -> str | None:
    return None if value is None else f"got {_abbreviate(value)}, expected null"


def not_null(value: Value) -> str | None:
    return None if value is not None else "got null, expected a value"


def old_and_new(value: Value) -> str | None:
    is_valid = isinstance(value, tuple) and len(value) == 2
    return None if is_valid else f"got {_abbreviate(value)}, expected [old value, new value]"


def fence(value: Value) -> str | None:
    is_valid = value is None or (isinstance(value, int) and value >= 0)
    return None if is_valid else f"got {_abbreviate(value)}, expected a fencing token (a non-negative integer) or null"
