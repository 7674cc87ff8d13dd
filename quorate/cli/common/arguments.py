"""Parse task arguments from the command line.

A value is parsed as JSON if possible and is otherwise a string. `cents=999` is a number, while `order=o-1` and
`zip='"01067"'` are strings.
"""

from collections.abc import Sequence
from typing import Any

import click
import msgspec


def parse_args(words: Sequence[str]) -> dict[str, Any] | list[Any]:
    """Parse `name=value` pairs, or a single JSON object or array. Invalid input raises `click.BadParameter`."""
    if len(words) == 1 and words[0].lstrip()[:1] in ("{", "["):
        return _parse_document(words[0])
    args: dict[str, Any] = {}
    for word in words:
        name, equals, text = word.partition("=")
        if not equals or not name:
            raise click.BadParameter(f"got {word!r}, expected name=value, or one JSON object or array")
        if name in args:
            raise click.BadParameter(f"argument {name!r} is given more than once")
        args[name] = parse_value(text)
    return args


def parse_value(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return text


def _parse_document(text: str) -> dict[str, Any] | list[Any]:
    try:
        document = msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"the task arguments are not JSON: {error}") from None
    assert isinstance(document, dict | list)
    return document
