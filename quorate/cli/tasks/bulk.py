"""The `quorate task bulk` commands, which act on all tasks that match a filter."""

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
    """Change all tasks that match a filter.

    Each command asks you to confirm the number of matching tasks, unless you pass --yes. It lists the tasks that it
    could not change, and then exits with a non-zero code.
    """


def _build_filter(options: dict[str, Any]) -> dict[str, Any]:
    """Convert command-line options to the client's filter arguments."""
    selection = {name: value for name, value in options.items() if value}
    if "ids" in selection:
        selection["ids"] = list(selection["ids"])
    if selection.pop("everything", False):
        selection["all"] = True
    return selection


def _execute(
    connection: CliConnection,
    action: BulkAction,
    act: Callable[..., BulkReport],
    preview: Callable[..., BulkPreview],
    options: dict[str, Any],
) -> None:
    dry_run, yes = options.pop("dry_run"), options.pop("yes")
    selection = _build_filter(options)
    matches = preview(action, **selection)
    if dry_run:
        _print_preview(connection, matches)
        return
    _confirm(action, matches, yes)
    report = act(**selection)
    _print_report(connection, report)


def _print_preview(connection: CliConnection, matches: BulkPreview) -> None:
    if connection.output.is_json:
        connection.output.document(msgspec.to_builtins(matches))
        return
    click.echo(f"{matches.matched}{' and more' if matches.more else ''} tasks match")
    if matches.sample:
        connection.output.rows(SAMPLE_COLUMNS, matches.sample)


def _confirm(action: BulkAction, matches: BulkPreview, yes: int | None) -> None:
    if yes is not None:
        if matches.matched > yes:
            raise CommandError(
                f"{matches.matched} tasks match, and {yes} were confirmed.", "Nothing was done.", ExitCode.REJECTED
            )
        return
    if matches.matched and click.prompt(f"{action} {matches.matched} tasks? Type the number to go on", err=True) != str(
        matches.matched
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
    """Cancel matching tasks that have not finished."""
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "cancel", lambda **selection: act.cancel(why, **selection), act.preview, options)


@bulk.command()
@with_options(_SELECTION)
@with_connection
def retry(connection: CliConnection, **options: Any) -> None:
    """Retry matching failed tasks, oldest first."""
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "retry", act.retry, act.preview, options)


@bulk.command()
@click.argument("priority", type=click.IntRange(-100, 100))
@with_options(_SELECTION)
@with_connection
def priority(connection: CliConnection, priority: int, **options: Any) -> None:
    """Set the priority of matching unfinished tasks.

    PRIORITY ranges from -100 to 100. Put -- before a negative value.
    """
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "priority", lambda **selection: act.priority(priority, **selection), act.preview, options)


@bulk.command()
@with_options(_SELECTION)
@with_connection
def forget(connection: CliConnection, **options: Any) -> None:
    """Delete matching finished tasks from history.

    The tasks are deleted on every peer, and their idempotency keys can be used again.
    """
    with connection.client() as client:
        act = client.bulk
        _execute(connection, "forget", act.purge, act.preview, options)


COMMANDS = {"bulk": bulk}
