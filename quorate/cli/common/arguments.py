"""Parse task arguments from the command line.

A value is parsed as JSON if possible and is otherwise a string. `cents=999` is a number, while `order=o-1` and
`zip='"01067"'` are strings. A number keeps its digits, so `price=19.90` is exact for a `Decimal` parameter.
"""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click
import msgspec

from quorate.conversion.plain import decode_exact
from quorate.errors import RequestRejectedError

T = TypeVar("T")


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
        args[name] = parse_value(text, decode_exact)
    return args


def submit_with_args(words: Sequence[str], submit: Callable[[Any], T]) -> T:
    """Call `submit` with the parsed arguments. If the handler wants a string for `order=12`, repeat it with "12"."""
    args = parse_args(words)
    texts = dict(word.split("=", 1) for word in words if "=" in word)
    while True:
        try:
            return submit(args)
        except RequestRejectedError as error:
            name = error.field.removeprefix("task.").removeprefix("args.")
            if not isinstance(args, dict) or name not in texts:
                raise
            # An enum or a `Literal` lists its choices instead.
            if "expected a string" not in error.detail and f'"{texts[name]}"' not in error.detail:
                raise
            if args[name] is None or isinstance(args[name], str):
                raise
            args[name] = texts[name]


def parse_value(text: str, decode: Callable[[str], Any] = msgspec.json.decode) -> Any:
    try:
        return decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return text


def _parse_document(text: str) -> dict[str, Any] | list[Any]:
    try:
        document = decode_exact(text)
    except msgspec.DecodeError as error:
        raise click.BadParameter(f"the task arguments are not JSON: {error}") from None
    assert isinstance(document, dict | list)
    return document
