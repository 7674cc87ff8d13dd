"""The `quorate group` commands."""

from itertools import islice
from typing import Any, BinaryIO

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import KEY, LIMIT, REASON
from quorate.cli.common.output import to_dict
from quorate.cli.tasks.wait import WAIT_TIMEOUT
from quorate.conversion.plain import parse_exact_number

COLUMNS = ("id", "mode", "name", "health", "progress", "members", "submitted_at", "ended_at")
MEMBER_COLUMNS = ("number", "ref", "stage", "state", "handler", "attempt", "peer", "compensation_state", "error", "id")
GROUP = click.argument("group_id", metavar="ID")


@click.group()
def group() -> None:
    """Run and manage task groups, pipelines and sagas."""


@group.command(epilog=examples("group submit pipeline.json --wait"))
@click.argument("source", type=click.File("rb"), metavar="FILE")
@KEY
@click.option("--wait", is_flag=True, help="Wait for the result. Exit with code 7 unless the group succeeds.")
@WAIT_TIMEOUT
@with_connection
def submit(
    connection: CliConnection, source: BinaryIO, key: str | None, wait: bool, wait_timeout: float | None
) -> None:
    """Submit a group from a JSON file.

    FILE has the format of the `POST /v1/groups` request body. Use - for standard input.
    """
    try:
        request = msgspec.json.Decoder(dict[str, Any], float_hook=parse_exact_number).decode(source.read())
    except msgspec.DecodeError as error:
        raise click.UsageError(f"{source.name} is not a JSON object: {error}") from None
    if key:
        request["key"] = key
    with connection.client() as client:
        handle = client.groups.submit(request)
        if not wait:
            connection.output.record(to_dict(handle.info()))
            return
        try:
            ended = handle.wait(wait_timeout)
        except TimeoutError as timeout:
            hint = f"The group is still running. Check its progress with `quorate group show {handle.id}`."
            raise CommandError(f"{timeout}.", hint, ExitCode.FAILED) from None
    connection.output.record(to_dict(ended))
    if ended.health != "done":
        hint = f"Run `quorate group show {ended.id} --tasks` for details."
        raise CommandError(f"Group {ended.id} did not succeed: {ended.cause or ended.phase}.", hint, ExitCode.FAILED)


@group.command("list")
@click.option("--namespace", default="", help="List only groups in this namespace.")
@LIMIT
@with_connection
def list_groups(connection: CliConnection, namespace: str, limit: int) -> None:
    """List groups, newest first."""
    with connection.client() as client:
        found = [to_dict(info) for info in islice(client.groups.list(namespace), limit)]
    connection.output.rows(COLUMNS, found)


@group.command(epilog=examples("group show 01JD2X5Q8ZK4M7N9P3R6T1V0WB --tasks"))
@GROUP
@click.option("--tasks", "with_members", is_flag=True, help="List the group's tasks instead of showing its summary.")
@with_connection
def show(connection: CliConnection, group_id: str, with_members: bool) -> None:
    """Show a group's progress and health."""
    with connection.client() as client:
        if with_members:
            members: list[dict[str, Any]] = msgspec.to_builtins(client.groups.handle(group_id).members())
            connection.output.rows(MEMBER_COLUMNS, members)
        else:
            connection.output.record(to_dict(client.groups.get(group_id)))


@group.command(epilog=examples("group graph 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@GROUP
@with_connection
def graph(connection: CliConnection, group_id: str) -> None:
    """Print a group's dependency graph as a Mermaid diagram."""
    with connection.client() as client:
        click.echo(client.groups.handle(group_id).graph(), nl=False)


@group.command(epilog=examples("group cancel 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@GROUP
@REASON
@with_connection
def cancel(connection: CliConnection, group_id: str, reason: str) -> None:
    """Cancel a group's unfinished tasks.

    A saga also compensates its completed steps.
    """
    with connection.client() as client:
        connection.output.record(to_dict(client.groups.handle(group_id).cancel(reason)))


@group.command(epilog=examples("group close 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@GROUP
@with_connection
def close(connection: CliConnection, group_id: str) -> None:
    """Close a group to new tasks, so that it can finish."""
    with connection.client() as client:
        connection.output.record(to_dict(client.groups.handle(group_id).close()))


@group.command(epilog=examples("group retry 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@GROUP
@with_connection
def retry(connection: CliConnection, group_id: str) -> None:
    """Retry a group's failed and cancelled tasks.

    If a saga has stopped at a failed compensation, this retries the compensation.
    """
    with connection.client() as client:
        connection.output.record(to_dict(client.groups.handle(group_id).retry()))


@group.command(epilog=examples("group resolve 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@GROUP
@with_connection
def resolve(connection: CliConnection, group_id: str) -> None:
    """Mark a saga's failed compensation as done manually.

    The saga continues with the next compensation.
    """
    with connection.client() as client:
        connection.output.record(to_dict(client.groups.handle(group_id).resolve()))
