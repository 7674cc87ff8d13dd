"""Signals and updates whose values are given on the command line, and the output of a reply."""

from collections.abc import Callable
from typing import Any, NamedTuple

import click

from quorate.cli.common.arguments import parse_argument
from quorate.cli.common.connection import CliConnection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.output import format_result
from quorate.errors import OutcomeUnknownError


class JsonSignal(NamedTuple):
    """A signal or update whose value is given as JSON text, and whose reply stays in its JSON form."""

    name: str

    def encode(self, text: str) -> Any:
        return parse_argument(text)

    def decode_reply(self, data: Any) -> Any:
        return data


def print_reply(connection: CliConnection, key: str, await_reply: Callable[[], Any]) -> None:
    hint = f"Repeat the command with --key {key} to wait again. The workflow receives the update at most once."
    try:
        reply = await_reply()
    except TimeoutError:
        raise CommandError("The workflow has not replied in time.", hint, ExitCode.FAILED) from None
    except OutcomeUnknownError as error:
        raise CommandError(str(error), hint, ExitCode.UNKNOWN) from error
    if connection.output.is_json:
        connection.output.document({"key": key, "value": reply})
    else:
        click.echo(format_result(reply))
