"""The stored form of a call's arguments.

Positional arguments are an array, and keyword arguments are an object. A call with both is an object whose `$args`
member holds the positional ones.
"""

from collections.abc import Mapping, Sequence
from typing import Any

POSITIONAL_KEY = "$args"


def join_arguments(args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[Any] | dict[str, Any]:
    """Return the stored form of a call's arguments. Raise `TypeError` if a keyword is reserved."""
    if POSITIONAL_KEY in kwargs:
        raise TypeError(f"the argument name {POSITIONAL_KEY!r} is reserved; use another name")
    if args and kwargs:
        return {POSITIONAL_KEY: list(args), **kwargs}
    return list(args) if args else dict(kwargs)


def split_arguments(arguments: Sequence[Any] | Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
    """Return the positional and the keyword arguments of a stored call."""
    if not isinstance(arguments, Mapping):
        return arguments, {}
    if not isinstance(args := arguments.get(POSITIONAL_KEY), list):
        return (), arguments
    return args, {name: value for name, value in arguments.items() if name != POSITIONAL_KEY}
