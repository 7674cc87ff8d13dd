"""`quorate bulk`: one action on everything that a filter matches.

Law: it says how many it will be and wants to hear that number, unless told before; what was not done is listed, and the
exit code says so.
"""

from collections.abc import Callable
from typing import Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.filters import FILTERS, with_options
from quorate.client.protocol.bulk import LIMIT, BulkAction, BulkPreview, BulkReport

_SELECTION = (
    *FILTERS,
    click.option("--id", "ids", multiple=True, metavar="ID", help="This task; again for more."),
    click.option("--all", "everything", is_flag=True, help="Mean every task: without it, some filter must be named."),
    click.option(
        "--limit", type=click.IntRange(1, 1_000_000), default=LIMIT, show_default=True, help="At most so many."
    ),
    click.option("--cursor", help="Go on where an earlier one stopped."),
    click.option("--dry-run", is_flag=True, help="Only count, and show some of them."),
    click.option("--yes", type=click.IntRange(0), metavar="COUNT", help="Confirm up to so many without being asked."),
)
SAMPLE_COLUMNS = ("id", "state", "handler", "namespace", "queue")


@click.group()
def bulk() -> None:
    """Cancel, retry, reprioritize or forget everything that a filter matches."""


def _build_filter(options: dict[str, Any]) -> dict[str, Any]:
    """The filter as the client takes it."""
    said = {name: value for name, value in options.items() if value}
    if "ids" in said:
        said["ids"] = list(said["ids"])
    if said.pop("everything", False):
        said["all"] = True
    return said


def _execute(
    connection: CliConnection,
    action: BulkAction,
    act: Callable[..., BulkReport],
    preview: Callable[..., BulkPreview],
    options: dict[str, Any],
) -> None:
    dry_run, yes = options.pop("dry_run"), options.pop("yes")
    what = _build_filter(options)
    told = preview(action, **what)
    if dry_run:
        _print_preview(connection, told)
        return
    _confirm(action, told, yes)
    report = act(**what)
    _print_report(connection, report)


def _print_preview(connection: CliConnection, told: BulkPreview) -> None:
    if connection.output.is_json:
        connection.output.document(msgspec.to_builtins(told))
        return
    click.echo(f"{told.matched}{' and more' if told.more else ''} tasks match")
    if told.sample:
        connection.output.rows(SAMPLE_COLUMNS, told.sample)


def _confirm(action: BulkAction, told: BulkPreview, yes: int | None) -> None:
    if yes is not None:
        if told.matched > yes:
            raise CommandError(
                f"{told.matched} tasks match, and {yes} were confirmed.", "Nothing was done.", ExitCode.REJECTED
            )
        return
    if told.matched and click.prompt(f"{action} {told.matched} tasks? Type the number to go on", err=True) != str(
        told.matched
    ):
        raise CommandError("Not confirmed.", "Nothing was done.", ExitCode.REJECTED)


def _print_report(connection: CliConnection, report: BulkReport) -> None:
    if connection.output.is_json:
        connection.output.document(msgspec.to_builtins(report))
    else:
        click.echo(f"{report.matched} matched: {report.done} done, {report.refused} refused, {report.unknown} unknown")
        for line in report.problems:
            click.echo(f"{line.id}  {line.outcome}  {line.detail}")
        if report.cursor is not None:
            click.echo(f"stopped ({report.stopped}); go on with --cursor {report.cursor}")
    if report.unknown:
        raise CommandError(f"{report.unknown} outcomes are unknown.", "Repeating it is safe.", ExitCode.UNKNOWN)
    if report.refused:
        raise CommandError(f"{report.refused} were refused.", "They are as they were.", ExitCode.CONFLICT)


@bulk.command()
@click.option("--why", default="", help="Shown with each task.")
@with_options(_SELECTION)
@with_connection
def cancel(connection: CliConnection, why: str, **options: Any) -> None:
    """Cancel what lives."""
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "cancel", lambda **what: act.cancel(why, **what), act.preview, options)


@bulk.command()
@with_options(_SELECTION)
@with_connection
def retry(connection: CliConnection, **options: Any) -> None:
    """Give what has failed a fresh round of attempts, the oldest first."""
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "retry", act.retry, act.preview, options)


@bulk.command()
@click.argument("priority", type=click.IntRange(-100, 100))
@with_options(_SELECTION)
@with_connection
def priority(connection: CliConnection, priority: int, **options: Any) -> None:
    """Give what lives another PRIORITY, -100 to 100."""
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "priority", lambda **what: act.priority(priority, **what), act.preview, options)


@bulk.command()
@with_options(_SELECTION)
@with_connection
def forget(connection: CliConnection, **options: Any) -> None:
    """Remove what has ended from history, on every peer; its keys are free again."""
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "forget", act.purge, act.preview, options)


COMMANDS = {"bulk": bulk}
