"""Print results as tables or JSON.

JSON output contains every field under a stable name. Streams print one document per line. The table format may change
between versions.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any, TypeVar

import click
import msgspec

T = TypeVar("T")

TABLE, JSON = "table", "json"
NO_WRAP_COLUMNS = frozenset({"id", "state", "group"})
"""Columns that are never wrapped, so that their values can be copied."""
PIPE_WIDTH = 100_000
"""The line width when stdout is not a terminal, which effectively disables wrapping."""
PAYLOAD_FIELDS = ("args", "result")
PAYLOAD_CHARS = 1_000
"""The length at which a record shortens arguments or a result, which would otherwise push the rest off the screen."""


class Output:
    def __init__(self, output_format: str) -> None:
        self.is_json = output_format == JSON

    def document(self, value: object) -> None:
        """Print one JSON document, indented if stdout is a terminal."""
        encoded = msgspec.json.encode(value)
        click.echo(msgspec.json.format(encoded, indent=2) if sys.stdout.isatty() else encoded)

    def line(self, value: object) -> None:
        """Print one item of a stream as a line of JSON."""
        click.echo(msgspec.json.encode(value))

    def record(self, response: Mapping[str, Any] | msgspec.Struct) -> None:
        """Print one object, as JSON or with one non-empty field per line, followed by its traceback if it has one."""
        value = to_dict(response)
        if self.is_json:
            self.document(value)
            return
        error = value.get("error")
        traceback = error.get("traceback", "") if isinstance(error, dict) else ""
        fields = {name: text for name, part in value.items() if (text := format_field(name, part))}
        for name in PAYLOAD_FIELDS:
            if len(text := fields.get(name, "")) > PAYLOAD_CHARS:
                fields[name] = f"{text[:PAYLOAD_CHARS]}... ({len(text):,} characters; JSON output has all of them)"
        width = max(map(len, fields), default=0)
        for name, text in fields.items():
            click.echo(f"{name:<{width}}  {text}")
        if traceback:
            click.echo("\n" + format_text(traceback.rstrip()))

    def rows(
        self, columns: Sequence[str], values: Iterable[Any], to_row: Callable[[Any], Mapping[str, Any]] = dict
    ) -> None:
        """Print a JSON array of the complete objects, or a table of the `columns` that `to_row` derives from each."""
        if self.is_json:
            self.document(list(values))
            return
        from rich.console import Console
        from rich.table import Table
        from rich.text import Text

        table = Table(box=None, pad_edge=False, header_style="bold")
        for column in columns:
            table.add_column(column.replace("_", " ").upper(), no_wrap=column in NO_WRAP_COLUMNS, overflow="fold")
        for row in map(to_row, map(to_dict, values)):
            table.add_row(*(Text(format_field(column, row.get(column))) for column in columns))
        Console(width=None if sys.stdout.isatty() else PIPE_WIDTH).print(table)


def format_field(name: str, value: object) -> str:
    """Format a field of a response. A task's error is shown like the last line of a traceback."""
    if name == "error" and isinstance(value, dict) and "type" in value:
        code = f" (code {value['code']})" if value.get("code") else ""
        return format_value(f"{value['type']}: {value.get('message', '')}{code}")
    if name == "result" and value is not None:
        return format_value(format_result(value))
    return format_value(value)


def format_result(result: object) -> str:
    """Format a task's result: a string as text, and any other value as JSON."""
    result = msgspec.to_builtins(_remove_tags(result))  # This turns large `bytes` into base64, like small ones.
    return format_text(result if isinstance(result, str) else msgspec.json.encode(result).decode())


def _remove_tags(data: Any) -> Any:
    """Replace tagged objects with their values, so that a result looks the same with and without an annotation."""
    from quorate.conversion.plain import get_tag

    if get_tag(data) and "value" in data:
        return _remove_tags(data["value"])
    if isinstance(data, dict):
        return {name: _remove_tags(value) for name, value in data.items()}
    return list(map(_remove_tags, data)) if isinstance(data, list) else data


def format_text(text: str) -> str:
    """Remove the control characters from text, except for line breaks and tabs."""
    return text.translate({ord(char): " " for char in set(text) if not char.isprintable() and char not in "\n\t"})


def format_value(value: object) -> str:
    """Format a value for display. Control characters are removed to prevent terminal escape injection."""
    if value is None or value is False or (isinstance(value, str | dict | list | tuple) and not value):
        return ""
    text = value if isinstance(value, str) else "yes" if value is True else msgspec.json.encode(value).decode()
    return "".join(char if char.isprintable() else " " for char in text)


def to_dict(response: object) -> dict[str, Any]:
    """Convert a response object to a dictionary of JSON values."""
    fields: dict[str, Any] = msgspec.to_builtins(response)
    return fields


def warn(message: str) -> None:
    """Print a message for the user on stderr, which keeps it out of the piped results."""
    click.echo(message, err=True)


@contextmanager
def limit_results(results: Iterable[T], limit: int) -> Iterator[list[T]]:
    """Provide the first `limit` results for printing, and then tell the user if there are more."""
    found = list(islice(results, limit + 1))
    yield found[:limit]
    if len(found) > limit:
        warn(f"The list was shortened to the first {limit:,}. Raise --limit to see more.")
