"""Parse task arguments from the command line.

A value is parsed as JSON if possible and is otherwise a string. `cents=999` is a number, while `order=o-1` and
`zip='"01067"'` are strings. A number keeps its digits, so `price=19.90` is exact for a `Decimal` parameter.
`@PATH` stands for the content of a file, which is parsed if the name ends in `.json` and is otherwise `bytes`.
"""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click
import msgspec

from quorate.conversion.plain import decode_exact
from quorate.conversion.untyped import decode_untyped, encode_untyped
from quorate.errors import RequestRejectedError

T = TypeVar("T")


def parse_args(words: Sequence[str]) -> dict[str, Any] | list[Any]:
    """Parse `name=value` pairs, or a single JSON object or array. Invalid input raises `click.BadParameter`."""
    if len(words) == 1 and words[0].lstrip()[:1] in ("{", "["):
        return _parse_document(words[0])
    if len(words) == 1 and words[0].startswith("@"):
        return _parse_document(_read_file(words[0]), f"; to pass the file as one argument, write NAME={words[0]}")
    args: dict[str, Any] = {}
    for word in words:
        name, equals, text = word.partition("=")
        if not equals or not name:
            raise click.BadParameter(f"got {word!r}, expected name=value, or one JSON object or array")
        if name in args:
            raise click.BadParameter(f"argument {name!r} is given more than once")
        args[name] = parse_argument(text)
    return args


def submit_with_args(task: dict[str, Any], words: Sequence[str], submit: Callable[[Any], T]) -> T:
    """Submit a task with the parsed arguments. If the handler wants a string for `order=12`, repeat it with "12"."""
    args = parse_args(words)
    texts = dict(word.split("=", 1) for word in words if "=" in word)
    while True:
        try:
            return submit(task | {"args": args})
        except RequestRejectedError as error:
            name = error.field.removeprefix("task.").removeprefix("args.")
            if not isinstance(args, dict) or name not in texts:
                raise
            # An enum or a `Literal` lists its choices instead.
            if "expected a string" not in error.detail and f'"{texts[name]}"' not in error.detail:
                raise
            if args[name] is None or isinstance(args[name], str):
                raise
            args[name] = _read_text(args[name], texts[name])


def parse_argument(text: str) -> Any:
    """Parse the value of an argument or a signal, which may name a file."""
    if not text.startswith("@"):
        return parse_value(text, decode_exact)
    return _parse_json(_read_file(text)) if text.endswith(".json") else encode_untyped(_read_file(text))


def _read_file(word: str) -> bytes:
    try:
        with click.open_file(word[1:], "rb") as file:
            return bytes(file.read())
    except OSError as error:
        advice = f"to pass the text itself, write it as JSON: '\"{word}\"'"
        raise click.BadParameter(f"cannot read the file {word[1:]!r}: {error.strerror}; {advice}") from None


def _read_text(parsed: Any, word: str) -> str:
    """Return the text that a word stands for. Standard input cannot be read twice, so it is taken from `parsed`."""
    if not word.startswith("@"):
        return word
    try:
        return (_read_file(word) if word.endswith(".json") else bytes(decode_untyped(parsed))).decode()
    except UnicodeDecodeError:
        raise click.BadParameter(f"the handler expects a string, but {word[1:]!r} is not UTF-8 text") from None


def parse_value(text: str, decode: Callable[[str], Any] = msgspec.json.decode) -> Any:
    try:
        return decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return text


def _parse_json(text: str | bytes, advice: str = "") -> Any:
    try:
        return decode_exact(text)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise click.BadParameter(f"the task arguments are not JSON: {error}{advice}") from None


def _parse_document(text: str | bytes, advice: str = "") -> dict[str, Any] | list[Any]:
    if not isinstance(document := _parse_json(text, advice), dict | list):
        raise click.BadParameter("expected a JSON object or array with all arguments; pass one argument as name=@PATH")
    return document
