"""The `quorate group` commands."""

from itertools import islice
from typing import Any, BinaryIO

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.tasks.wait import WAIT_TIMEOUT
from quorate.client.protocol.groups import GroupInfo

COLUMNS = ("id", "mode", "name", "verdict", "progress", "members", "submitted_at", "ended_at")
MEMBER_COLUMNS = ("number", "ref", "stage", "state", "handler", "attempt", "peer", "undo", "error", "id")
GROUP = click.argument("group", metavar="ID")


def told(group: GroupInfo) -> dict[str, Any]:
    """A group as it is printed."""
    fields: dict[str, Any] = msgspec.to_builtins(group)
    return fields


@click.group()
def groups() -> None:
    """Run and manage task groups, pipelines and sagas."""


@groups.command()
@click.argument("source", type=click.File("rb"), metavar="FILE")
@click.option("--key", help="Idempotency key: repeated with the same key, it is the same group.")
@click.option("--wait", is_flag=True, help="Wait for the end; exit code 7 if it was not done.")
@WAIT_TIMEOUT
@with_connection
def submit(connection: CliConnection, source: BinaryIO, key: str | None, wait: bool, within: float | None) -> None:
    """Submit a group from a JSON file.

    FILE has the format of the `POST /v1/groups` request body. Use - for standard input.
    """
    try:
        request = msgspec.json.decode(source.read(), type=dict[str, Any])
    except msgspec.DecodeError as error:
        raise click.UsageError(f"{source.name} is not a JSON object: {error}") from None
    if key:
        request["key"] = key
    with connection.client() as client:
        handle = client.groups.submit(request)
        if not wait:
            connection.output.record(told(handle.info()))
            return
        try:
            ended = handle.wait(within)
        except TimeoutError as timeout:
            hint = f"It goes on; `quorate groups show {handle.id}` says how far it is."
            raise CommandError(f"{timeout}.", hint, ExitCode.FAILED) from None
    connection.output.record(told(ended))
    if ended.verdict != "done":
        hint = f"`quorate groups show {ended.id} --tasks` shows its members."
        raise CommandError(f"Group {ended.id} was not done: {ended.cause or ended.phase}.", hint, ExitCode.FAILED)


@groups.command("list")
@click.option("--namespace", default="", help="Only of this one.")
@click.option("--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="At most so many.")
@with_connection
def list_groups(connection: CliConnection, namespace: str, limit: int) -> None:
    """List groups, newest first."""
    with connection.client() as client:
        found = [told(group) for group in islice(client.groups.list(namespace), limit)]
    connection.output.rows(COLUMNS, found)


@groups.command()
@GROUP
@click.option("--tasks", "with_members", is_flag=True, help="Its members instead, one a line.")
@with_connection
def show(connection: CliConnection, group: str, with_members: bool) -> None:
    """Show a group's progress and health."""
    with connection.client() as client:
        if with_members:
            members: list[dict[str, Any]] = msgspec.to_builtins(client.groups.handle(group).members())
            connection.output.rows(MEMBER_COLUMNS, members)
        else:
            connection.output.record(told(client.groups.get(group)))


@groups.command()
@GROUP
@with_connection
def graph(connection: CliConnection, group: str) -> None:
    """Print a group's dependency graph as a Mermaid diagram."""
    with connection.client() as client:
        click.echo(client.groups.handle(group).graph(), nl=False)


@groups.command()
@GROUP
@click.option("--reason", default="", help="Shown with the group.")
@with_connection
def cancel(connection: CliConnection, group: str, reason: str) -> None:
    """Cancel a group's unfinished tasks.

    A saga also compensates its completed steps.
    """
    with connection.client() as client:
        connection.output.record(told(client.groups.handle(group).cancel(reason)))


@groups.command()
@GROUP
@with_connection
def close(connection: CliConnection, group: str) -> None:
    """Stop accepting new tasks, so that an open group can finish."""
    with connection.client() as client:
        connection.output.record(told(client.groups.handle(group).close()))


@groups.command()
@GROUP
@with_connection
def retry(connection: CliConnection, group: str) -> None:
    """Retry a group's failed and cancelled tasks.

    If a saga has stopped at a failed compensation, this retries the compensation.
    """
    with connection.client() as client:
        connection.output.record(told(client.groups.handle(group).retry()))


@groups.command()
@GROUP
@with_connection
def resolve(connection: CliConnection, group: str) -> None:
    """Mark a saga's failed compensation as done manually.

    The saga continues with the next compensation.
    """
    with connection.client() as client:
        connection.output.record(told(client.groups.handle(group).resolve()))


COMMANDS = {"groups": groups}
