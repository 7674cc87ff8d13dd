"""The `quorate schedule` commands."""

from typing import Any

import click

from quorate.api.schedules import FORBIDDEN_TEMPLATE_FIELDS
from quorate.cli.common import arguments
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE
from quorate.cli.common.output import to_dict
from quorate.cli.common.task_options import collect_task_fields, task_options

COLUMNS = ("namespace", "name", "rule", "zone", "next", "paused", "fired", "missed", "problem")


@click.group()
def schedule() -> None:
    """Manage cron and interval schedules."""


@schedule.command("set", epilog=examples("schedule set nightly '30 2 * * *' shop.report --zone Europe/Berlin"))
@click.argument("name")
@click.argument("rule")
@click.argument("handler")
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@click.option("--zone", help="IANA time zone, such as Europe/Berlin (default: UTC).")
@click.option("--jitter", type=click.FloatRange(min=0), metavar="SECONDS", help="Maximum random delay for each task.")
@click.option(
    "--overlap",
    type=click.Choice(["allow", "skip", "queue", "replace"]),
    help="What to do if the previous run has not finished (default: skip).",
)
@click.option(
    "--catch-up",
    type=click.Choice(["none", "last", "all"]),
    help="Which missed runs to make up for. A run counts as missed once it is over a minute late (default: last).",
)
@click.option(
    "--catch-up-window",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Never run missed occurrences that are older than this (default: no limit).",
)
@click.option(
    "--deadline-after",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Deadline of each task, relative to its scheduled time.",
)
@task_options("namespace", *FORBIDDEN_TEMPLATE_FIELDS)
@NAMESPACE
@with_connection
def set_schedule(
    connection: CliConnection,
    name: str,
    rule: str,
    handler: str,
    args: tuple[str, ...],
    namespace: str,
    **fields: Any,
) -> None:
    """Create or replace a schedule.

    RULE is a quoted cron expression or interval, such as '30 2 * * mon-fri', '@daily' or 'every 15m'. Each occurrence
    submits a task for HANDLER.
    """
    given = collect_task_fields(fields)
    settings: Any = {field: given.pop(field) for field in SCHEDULE_FIELDS if field in given}
    task = {"handler": handler, **given}
    with connection.client() as client:
        info = arguments.submit_with_args(
            args,
            lambda parsed: client.schedules.set(name, rule, task | {"args": parsed}, namespace=namespace, **settings),
        )
    connection.output.record(info)


SCHEDULE_FIELDS = ("zone", "jitter", "overlap", "catch_up", "catch_up_window", "deadline_after")
"""Options that apply to the schedule. All other options apply to its tasks."""


@schedule.command("list")
@click.option("--namespace", help="List only schedules in this namespace.")
@with_connection
def list_schedules(connection: CliConnection, namespace: str | None) -> None:
    """List schedules."""
    connection.output.rows(COLUMNS, connection.client().schedules.list(namespace))


@schedule.command(epilog=examples("schedule show nightly -n 10"))
@click.argument("name")
@click.option(
    "-n", "count", type=click.IntRange(0, 1_000), default=3, show_default=True, help="Number of occurrences to list."
)
@NAMESPACE
@with_connection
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
@with_connection
def pause(connection: CliConnection, name: str, namespace: str) -> None:
    """Pause a schedule."""
    connection.output.record(connection.client().schedules.pause(name, namespace=namespace))


@schedule.command(epilog=examples("schedule resume nightly"))
@click.argument("name")
@NAMESPACE
@with_connection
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
@with_connection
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
@with_connection
def delete(connection: CliConnection, name: str, namespace: str) -> None:
    """Delete a schedule, if it exists.

    Tasks that it has already created are not affected.
    """
    connection.client().schedules.delete(name, namespace=namespace)
    connection.output.record({"namespace": namespace, "name": name, "deleted": True})
