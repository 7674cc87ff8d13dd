"""The `quorate task bulk` commands, which act on all tasks that match a filter."""

from collections.abc import Callable
from functools import partial
from typing import Any

import click
import msgspec

from quorate.api.bulk import BulkAction, BulkPreviewInfo
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import FILTERS, REASON, with_options
from quorate.client.protocol.bulk import DEFAULT_LIMIT, BulkReport

_SELECTION = (
    *FILTERS,
    click.option("--id", "ids", multiple=True, metavar="ID", help="Select this task. Repeatable."),
    click.option("--all", "everything", is_flag=True, help="Select all tasks. Required if there is no other filter."),
    click.option(
        "--limit",
        type=click.IntRange(1, 1_000_000),
        default=DEFAULT_LIMIT,
        show_default=True,
        help="Maximum number of tasks to change.",
    ),
    click.option("--cursor", help="Continue from the cursor that an earlier run printed."),
    click.option(
        "--dry-run",
        is_flag=True,
        help="Print the number of matching tasks and a few examples, without changing any task.",
    ),
    click.option(
        "--yes",
        type=click.IntRange(0),
        metavar="COUNT",
        help="Do not ask for confirmation, but fail if more than COUNT tasks match.",
    ),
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
    if "state_reason" in selection:
        selection["reason"] = selection.pop("state_reason")
    if "ids" in selection:
        selection["ids"] = list(selection["ids"])
    if selection.pop("everything", False):
        selection["all"] = True
    return selection


def _execute(
    connection: CliConnection,
    action: BulkAction,
    apply: Callable[..., BulkReport],
    preview: Callable[..., BulkPreviewInfo],
    options: dict[str, Any],
) -> None:
    dry_run, yes = options.pop("dry_run"), options.pop("yes")
    selection = _build_filter(options)
    matches = preview(action, **selection)
    if dry_run:
        _print_preview(connection, matches)
        return
    _confirm(action, matches, yes)
    report = apply(**selection)
    _print_report(connection, report)


def _print_preview(connection: CliConnection, matches: BulkPreviewInfo) -> None:
    if connection.output.is_json:
        connection.output.document(msgspec.to_builtins(matches))
        return
    click.echo(f"{matches.matched}{' and more' if matches.more else ''} tasks match")
    if matches.sample:
        connection.output.rows(SAMPLE_COLUMNS, matches.sample)


def _confirm(action: BulkAction, matches: BulkPreviewInfo, yes: int | None) -> None:
    if yes is not None:
        if matches.matched > yes:
            raise CommandError(
                f"{matches.matched} tasks match, but --yes allows only {yes}.",
                "Nothing was changed.",
                ExitCode.REJECTED,
            )
        return
    if matches.matched and click.prompt(
        f"Apply `{action}` to {matches.matched} tasks? Type the number to confirm", err=True
    ) != str(matches.matched):
        raise CommandError(
            "The action was cancelled, because the number that you typed is not the number of matching tasks.",
            "Nothing was changed.",
            ExitCode.REJECTED,
        )


def _print_report(connection: CliConnection, report: BulkReport) -> None:
    if connection.output.is_json:
        connection.output.document(msgspec.to_builtins(report))
    else:
        click.echo(f"{report.matched} matched: {report.done} done, {report.refused} rejected, {report.unknown} unknown")
        for line in report.problems:
            click.echo(f"{line.id}  {line.outcome}  {line.detail}")
        if report.cursor is not None:
            click.echo(f"Stopped early ({report.stopped}). Continue with --cursor {report.cursor}")
    if report.unknown:
        raise CommandError(
            f"The cluster did not confirm whether {report.unknown} tasks were changed.",
            "It is safe to repeat the command.",
            ExitCode.UNKNOWN,
        )
    if report.refused:
        raise CommandError(
            f"The change was rejected for {report.refused} tasks.", "Those tasks are unchanged.", ExitCode.CONFLICT
        )


@bulk.command(epilog=examples("task bulk cancel --queue imports --dry-run"))
@REASON
@with_options(_SELECTION)
@with_connection
def cancel(connection: CliConnection, reason: str, **options: Any) -> None:
    """Cancel matching tasks that have not finished."""
    client = connection.client()
    _execute(connection, "cancel", partial(client.bulk.cancel, reason), client.bulk.preview, options)


@bulk.command(epilog=examples("task bulk retry --error GatewayDown --yes 500"))
@with_options(_SELECTION)
@with_connection
def retry(connection: CliConnection, **options: Any) -> None:
    """Retry matching failed tasks, oldest first."""
    client = connection.client()
    _execute(connection, "retry", client.bulk.retry, client.bulk.preview, options)


@bulk.command(epilog=examples("task bulk ready --queue imports"))
@with_options(_SELECTION)
@with_connection
def ready(connection: CliConnection, **options: Any) -> None:
    """Allow matching held tasks to run."""
    client = connection.client()
    _execute(connection, "ready", client.bulk.ready, client.bulk.preview, options)


@bulk.command(epilog=examples("task bulk set-priority 50 --label customer=acme"))
@click.argument("priority", type=click.IntRange(-100, 100))
@with_options(_SELECTION)
@with_connection
def set_priority(connection: CliConnection, priority: int, **options: Any) -> None:
    """Set the priority of matching unfinished tasks.

    PRIORITY ranges from -100 to 100. Put -- before a negative value.
    """
    client = connection.client()
    _execute(connection, "priority", partial(client.bulk.set_priority, priority), client.bulk.preview, options)


@bulk.command(epilog=examples("task bulk purge --ended-before 3d"))
@with_options(_SELECTION)
@with_connection
def purge(connection: CliConnection, **options: Any) -> None:
    """Delete matching finished tasks from history.

    The tasks are deleted on every peer, and their idempotency keys can be used again.
    """
    client = connection.client()
    _execute(connection, "purge", client.bulk.purge, client.bulk.preview, options)
