"""The `quorate schedule` commands."""

from typing import Any

import click
import msgspec

from quorate.cli.common import arguments
from quorate.cli.common.connection import CliConnection, with_connection

COLUMNS = ("namespace", "name", "rule", "zone", "next", "paused", "fired", "missed", "problem")
NAMESPACE = click.option("--namespace", default="default", show_default=True)


@click.group()
def schedule() -> None:
    """Manage cron and interval schedules."""


@schedule.command("set")
@click.argument("name")
@click.argument("rule")
@click.argument("handler")
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@click.option("--zone", help="IANA time zone of the rule, e.g. Europe/Berlin; UTC if not given.")
@click.option("--jitter", type=click.FloatRange(min=0), metavar="S", help="Start each up to so many seconds late.")
@click.option(
    "--overlap",
    type=click.Choice(["allow", "skip", "queue", "replace"]),
    help="When a task of an earlier occasion is still live; skip if not given.",
)
@click.option(
    "--catch-up",
    type=click.Choice(["none", "last", "all"]),
    help="Of occasions missed by more than a minute; last if not given.",
)
@click.option("--catch-up-window", type=click.FloatRange(min=0), metavar="S", help="Older ones are never caught up.")
@click.option(
    "--deadline-after", type=click.FloatRange(min=0), metavar="S", help="Deadline of each, from its occasion."
)
@click.option("--at-deadline", type=click.Choice(["nothing", "cancel", "raise"]), help="What that deadline does.")
@click.option("--total-timeout", type=click.FloatRange(min=0), metavar="S", help="Of each task, attempts and pauses.")
@click.option("--attempt-timeout", "timeout_", type=click.FloatRange(min=0), metavar="S", help="Per attempt; 0: none.")
@click.option("--retries", type=click.IntRange(0, 1_000), help="How often each is tried again.")
@click.option("--priority", type=click.IntRange(-100, 100), help="Higher goes first.")
@click.option("--queue")
@click.option("--allow-unknown-handler", is_flag=True, default=None, help="Also for a handler no peer ever had.")
@NAMESPACE
@with_connection
def set_schedule(
    connection: CliConnection,
    name: str,
    rule: str,
    handler: str,
    args: tuple[str, ...],
    namespace: str,
    timeout_: float | None,
    retries: int | None,
    **fields: Any,
) -> None:
    """Create or replace a schedule.

    RULE is a quoted cron expression or interval, such as '30 2 * * mon-fri', '@daily' or 'every 15m'. Each occurrence
    submits a task for HANDLER.
    """
    fields |= {"timeout": timeout_, "retry": None if retries is None else {"max": retries}}
    given = {field: value for field, value in fields.items() if value is not None}
    settings: Any = {field: given.pop(field) for field in SCHEDULE_FIELDS if field in given}
    task = {"handler": handler, "args": arguments.parse_args(args), **given}
    with connection.client() as client:
        connection.output.record(_told(client.schedules.set(name, rule, task, namespace=namespace, **settings)))


SCHEDULE_FIELDS = ("zone", "jitter", "overlap", "catch_up", "catch_up_window", "deadline_after")
"""Options that apply to the schedule. All other options apply to its tasks."""


@schedule.command("list")
@click.option("--namespace", help="Of one namespace; of all if not given.")
@with_connection
def list_schedules(connection: CliConnection, namespace: str | None) -> None:
    """List schedules."""
    with connection.client() as client:
        connection.output.rows(COLUMNS, [_told(info) for info in client.schedules.list(namespace)])


@schedule.command()
@click.argument("name")
@NAMESPACE
@with_connection
def show(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a schedule and its counters."""
    with connection.client() as client:
        connection.output.record(_told(client.schedules.get(name, namespace=namespace)))


@schedule.command("next")
@click.argument("name")
@click.option("-n", "count", type=click.IntRange(1, 1_000), default=10, show_default=True, help="So many.")
@NAMESPACE
@with_connection
def next_occurrences(connection: CliConnection, name: str, count: int, namespace: str) -> None:
    """List a schedule's next occurrences.

    Times are shown in the schedule's time zone and in UTC, with notes on daylight-saving changes.
    """
    with connection.client() as client:
        found = client.schedules.next(name, count, namespace=namespace)
    connection.output.rows(("local", "at", "note"), [_told(info) for info in found])


@schedule.command()
@click.argument("name")
@NAMESPACE
@with_connection
def pause(connection: CliConnection, name: str, namespace: str) -> None:
    """Pause a schedule."""
    with connection.client() as client:
        connection.output.record(_told(client.schedules.pause(name, namespace=namespace)))


@schedule.command()
@click.argument("name")
@NAMESPACE
@with_connection
def resume(connection: CliConnection, name: str, namespace: str) -> None:
    """Resume a paused schedule.

    Occurrences during the pause are skipped.
    """
    with connection.client() as client:
        connection.output.record(_told(client.schedules.resume(name, namespace=namespace)))


@schedule.command()
@click.argument("name")
@click.option("--force", is_flag=True, help="Whatever the overlap rule says.")
@click.option("--key", default="", help="Repeated under the same key, it is the same task.")
@NAMESPACE
@with_connection
def trigger(connection: CliConnection, name: str, force: bool, key: str, namespace: str) -> None:
    """Run a schedule once now and print the task ID.

    Nothing is printed if the run is queued behind an earlier one.
    """
    with connection.client() as client:
        handle = client.schedules.trigger(name, force=force, key=key, namespace=namespace)
    if connection.output.is_json:
        connection.output.record({"task": None if handle is None else handle.id})
    elif handle is not None:
        click.echo(handle.id)


@schedule.command()
@click.argument("name")
@NAMESPACE
@with_connection
def remove(connection: CliConnection, name: str, namespace: str) -> None:
    """Delete a schedule, if it exists.

    Tasks that it has already created are not affected.
    """
    with connection.client() as client:
        client.schedules.remove(name, namespace=namespace)
    connection.output.record({"namespace": namespace, "name": name, "removed": True})


def _told(info: Any) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(info)
    return fields


COMMANDS = {"schedule": schedule}
