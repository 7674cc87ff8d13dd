"""The `quorate schedule` commands."""

from functools import partial
from typing import Any

import click

from quorate.api.schedules import FORBIDDEN_TEMPLATE_FIELDS, ScheduleRequest
from quorate.cli.common import arguments
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE
from quorate.cli.common.output import to_dict
from quorate.cli.common.request_options import collect_fields, request_options, task_options

COLUMNS = ("namespace", "name", "rule", "zone", "next", "paused", "fired", "missed", "problem")


@click.group(cls=ClientGroup)
def schedule() -> None:
    """Manage cron and interval schedules."""


@schedule.command("set", epilog=examples("schedule set nightly '30 2 * * *' shop.report --zone Europe/Berlin"))
@click.argument("name")
@click.argument("rule")
@click.argument("handler")
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@request_options(ScheduleRequest, "rule", "task")
@task_options("namespace", *FORBIDDEN_TEMPLATE_FIELDS)
@NAMESPACE
def set_schedule(
    connection: CliConnection, name: str, rule: str, handler: str, args: tuple[str, ...], **options: Any
) -> None:
    """Create or replace a schedule.

    RULE is a quoted cron expression or interval, such as '30 2 * * mon-fri', '@daily' or 'every 15m'. Each occurrence
    submits a task for HANDLER.
    """
    task = {"handler": handler, **collect_fields(options)}
    settings = {field: task.pop(field) for field in ("namespace", *ScheduleRequest.__struct_fields__) if field in task}
    store = partial(connection.client().schedules.set, name, rule, **settings)
    connection.output.record(arguments.submit_with_args(task, args, store))


@schedule.command("list")
@click.option("--namespace", help="List only schedules in this namespace.")
def list_schedules(connection: CliConnection, namespace: str | None) -> None:
    """List schedules."""
    connection.output.rows(COLUMNS, connection.client().schedules.list(namespace))


@schedule.command(epilog=examples("schedule show nightly -n 10"))
@click.argument("name")
@click.option("-n", "count", type=click.IntRange(0, 1_000), default=3, help="Number of occurrences to list.")
@NAMESPACE
def show(connection: CliConnection, name: str, count: int, namespace: str) -> None:
    """Show a schedule and its next occurrences.

    Times are shown in the schedule's time zone and in UTC, with notes on daylight-saving changes.
    """
    client = connection.client()
    info = to_dict(client.schedules.get(name, namespace=namespace))
    upcoming = client.schedules.next(name, count, namespace=namespace) if count and not info["problem"] else []
    if connection.output.is_json:
        connection.output.document(info | {"occurrences": upcoming})
        return
    connection.output.record(info)
    if upcoming:
        click.echo()
        connection.output.rows(("local", "at", "note"), upcoming)


@schedule.command(epilog=examples("schedule pause nightly"))
@click.argument("name")
@NAMESPACE
def pause(connection: CliConnection, name: str, namespace: str) -> None:
    """Pause a schedule."""
    connection.output.record(connection.client().schedules.pause(name, namespace=namespace))


@schedule.command(epilog=examples("schedule resume nightly"))
@click.argument("name")
@NAMESPACE
def resume(connection: CliConnection, name: str, namespace: str) -> None:
    """Resume a paused schedule.

    Occurrences during the pause are skipped.
    """
    connection.output.record(connection.client().schedules.resume(name, namespace=namespace))


@schedule.command(epilog=examples("schedule trigger nightly"))
@click.argument("name")
@click.option("--force", is_flag=True, help="Run now even if the schedule's previous run has not finished.")
@click.option(
    "--key",
    default="",
    help="Idempotency key. Repeating the command with this key prints the first task's ID and starts no new run.",
)
@NAMESPACE
def trigger(connection: CliConnection, name: str, force: bool, key: str, namespace: str) -> None:
    """Run a schedule once now and print the task ID.

    Nothing is printed if the run is queued behind an earlier one.
    """
    handle = connection.client().schedules.trigger(name, force=force, key=key, namespace=namespace)
    if connection.output.is_json:
        connection.output.record({"task": None if handle is None else handle.id})
    elif handle is not None:
        click.echo(handle.id)


@schedule.command(epilog=examples("schedule delete nightly"))
@click.argument("name")
@NAMESPACE
def delete(connection: CliConnection, name: str, namespace: str) -> None:
    """Delete a schedule, if it exists.

    Tasks that it has already created are not affected.
    """
    connection.client().schedules.delete(name, namespace=namespace)
    connection.output.record({"namespace": namespace, "name": name, "deleted": True})
