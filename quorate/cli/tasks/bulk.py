"""The `quorate task bulk` commands, which act on all tasks that match a filter."""

from collections.abc import Mapping
from typing import Any

import click

from quorate.api.bulk import REASON_DESCRIPTIONS, BulkAction, BulkPreviewInfo
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import FILTERS, REASON, RETRY_FROM, with_options
from quorate.cli.common.output import to_dict, warn
from quorate.client.protocol.bulk import DEFAULT_LIMIT, BulkReport
from quorate.scheduling.model.lifecycle import WAITING
from quorate.scheduling.model.retries import RetryFrom

_SELECTION = (
    *FILTERS,
    click.option("--id", "ids", multiple=True, metavar="ID", help="Select this task. Repeatable."),
    click.option("--all", "everything", is_flag=True, help="Select all tasks. Required if there is no other filter."),
    click.option("--limit", type=click.IntRange(1, 1_000_000), default=DEFAULT_LIMIT, help="Maximum number of tasks."),
    click.option("--cursor", help="Continue from the cursor that an earlier run printed."),
    click.option("--dry-run", is_flag=True, help="Only print what the action would do, and a few examples."),
    click.option("--yes", type=click.IntRange(0), metavar="COUNT", help="Confirm a change of up to COUNT tasks."),
)
SAMPLE_COLUMNS = ("id", "state", "handler", "namespace", "queue")


@click.group(cls=ClientGroup)
def bulk() -> None:
    """Change all tasks that match a filter.

    Each command asks you to confirm the number of matching tasks, unless you pass --yes COUNT. It lists the tasks that
    it could not change, and then exits with a non-zero code.
    """


def _execute(
    connection: CliConnection, action: BulkAction, options: dict[str, Any], *arguments: Any, **keywords: Any
) -> None:
    """Count the matching tasks, and apply the action to at most as many as the user has confirmed."""
    dry_run = options.pop("dry_run")
    yes = options.pop("yes")
    renamed = {"state_reason": "reason", "everything": "all"}
    selection: Any = {renamed.get(name, name): value for name, value in options.items() if value}
    actions = connection.client().bulk
    output = connection.output
    matches = actions.preview(action, **keywords, **selection)
    if not dry_run:
        selection["cursor"] = matches.cursor
        confirmed = matches.matched if yes is None else yes
        if yes is None and matches.matched:
            _prompt(action, matches)
            matches = actions.preview(action, **keywords, **selection)  # Older tasks may have begun to match meanwhile.
        _check_count(matches.matched, confirmed, was_prompted=yes is None)
        is_limit_chosen = selection["limit"] != DEFAULT_LIMIT and selection["limit"] <= confirmed
        selection["limit"] = min(selection["limit"], confirmed)
        apply = actions.set_priority if action == "priority" else getattr(actions, action)
        report = apply(*arguments, **keywords, **selection) if matches.matched else BulkReport(0, 0, 0, 0)
        _print_report(connection, action, report, is_limit_chosen=is_limit_chosen)
    elif output.is_json:
        output.document(matches)
    else:
        _print_preview(matches)
        if matches.sample:
            rows = [to_dict(task) | {"state": WAITING if task.is_waiting else task.state} for task in matches.sample]
            output.rows(SAMPLE_COLUMNS, rows)
        if len(matches.sample) < matches.matched:
            warn(f"Only the first {len(matches.sample)} tasks are listed.")


def _print_preview(preview: BulkPreviewInfo, *, err: bool = False) -> None:
    lines = [f"{'More than ' if preview.more else ''}{_format_matches(preview.matched)}"]
    lines += [f"  {group.count} would {group.effect}" for group in preview.groups if group.needs is None]
    if preview.descendants:
        lines.append(f"  {_format_count(preview.descendants, 'descendant')} would be purged too")
    lines += _list_reasons(preview.reasons, "would be left")
    for group in preview.groups:
        if group.needs is not None:
            lines.append(f"With --from {group.needs}, {group.count} would {group.effect}")
        if group.effect_from_start is not None:
            lines.append(f"  With --from start instead, they would {group.effect_from_start}")
    click.echo("\n".join(lines), err=err)


def _format_count(count: int, noun: str = "task") -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def _format_matches(count: int) -> str:
    return f"{_format_count(count)} {'matches' if count == 1 else 'match'}"


def _list_reasons(reasons: Mapping[str, int], verb: str) -> list[str]:
    lines = []
    for reason, count in sorted(reasons.items()):
        description = f": {REASON_DESCRIPTIONS[reason]}" if reason in REASON_DESCRIPTIONS else ""
        lines.append(f"  {count} {verb} ({reason}){description}")
    return lines


def _prompt(action: BulkAction, preview: BulkPreviewInfo) -> None:
    _print_preview(preview, err=True)
    question = f"Apply `{action}` to {_format_count(preview.matched)}? Type the number to confirm"
    if click.prompt(question, err=True) != str(preview.matched):
        message = "The action was cancelled, because the number that you typed is not the number of matching tasks."
        raise CommandError(message, "Nothing was changed.")


def _check_count(count: int, confirmed: int, *, was_prompted: bool) -> None:
    if count <= confirmed:
        return
    if not was_prompted:
        raise CommandError(f"{_format_matches(count)}, but --yes allows only {confirmed}.", "Nothing was changed.")
    hint = "Nothing was changed. Narrow the filter, for example with --ended-before, or allow more tasks with --yes."
    raise CommandError(f"{_format_matches(count)} now, but you have confirmed only {confirmed}.", hint)


def _print_report(connection: CliConnection, action: BulkAction, report: BulkReport, *, is_limit_chosen: bool) -> None:
    rejected = report.refused - report.reasons.get("already_retried", 0)
    if connection.output.is_json:
        connection.output.document(report)
    else:
        click.echo(f"{report.matched} matched: {report.done} done, {report.refused} rejected, {report.unknown} unknown")
        if report.descendants:
            click.echo(f"  {_format_count(report.descendants, 'descendant')} purged too")
        for text in _list_reasons(report.reasons, "left"):
            click.echo(text)
        for line in report.problems:
            click.echo(f"{line.id}  {line.outcome}  {line.detail}")
        if len(report.problems) < rejected + report.unknown:
            warn(f"Only the first {len(report.problems)} problems are listed.")
        if report.cursor is not None:
            click.echo(f"Stopped early ({report.stopped}). Continue with --cursor {report.cursor}")
        if action == "purge" and report.done:
            warn("The purged values can stay in the peers' files until you run `quorate cluster erase`.")
    if report.unknown:
        message = f"The cluster did not confirm the change of {_format_count(report.unknown)}."
        raise CommandError(message, "It is safe to repeat the command.", ExitCode.UNKNOWN)
    if rejected:
        hint = "A rejection leaves the task unchanged."
        if "needs_choice" in report.reasons:
            hint += " Add --dry-run to see what --from would do with the workflows that need your choice."
        raise CommandError(f"The change was rejected for {_format_count(rejected)}.", hint, ExitCode.CONFLICT)
    if report.stopped and not (report.stopped == "limit" and is_limit_chosen):
        message = f"The action stopped early ({report.stopped}), so some tasks may be left."
        raise CommandError(message, "It is safe to repeat the command.", ExitCode.CONFLICT)


@bulk.command(epilog=examples("task bulk cancel --queue imports --dry-run"))
@REASON
@with_options(_SELECTION)
def cancel(connection: CliConnection, reason: str, **options: Any) -> None:
    """Cancel matching tasks that have not finished."""
    _execute(connection, "cancel", options, reason)


@bulk.command(
    epilog=examples(
        "task bulk retry --error GatewayDown --yes 500", "task bulk retry --error GatewayDown --from failure"
    )
)
@RETRY_FROM
@with_options(_SELECTION)
def retry(connection: CliConnection, from_: RetryFrom | None, **options: Any) -> None:
    """Retry matching failed tasks, oldest first.

    A workflow continues at the first call that has failed or that a saga has undone. Without --from, those for which
    that is not certainly safe are left. The preview says what would happen to each group of workflows.
    """
    _execute(connection, "retry", options, from_=from_)


@bulk.command(epilog=examples("task bulk ready --queue imports"))
@click.option("--accept", metavar="NAME", help="Let diverged workflows pass other arguments to the step or task NAME.")
@click.option("--skip", is_flag=True, help="Make retried workflows forget the kept call that they changed or omitted.")
@with_options(_SELECTION)
def ready(connection: CliConnection, accept: str | None, skip: bool, **options: Any) -> None:
    """Allow matching held tasks to run."""
    if (accept or skip) and not options["state_reason"]:
        options |= {"state_reason": "diverged", "everything": False}  # The option alone is then a sufficient filter.
    _execute(connection, "ready", options, accept=accept, skip=skip)


@bulk.command(epilog=examples("task bulk set-priority 50 --label customer=acme"))
@click.argument("priority", type=click.IntRange(-100, 100))
@with_options(_SELECTION)
def set_priority(connection: CliConnection, priority: int, **options: Any) -> None:
    """Set the priority of matching unfinished tasks.

    PRIORITY ranges from -100 to 100. Put -- before a negative value.
    """
    _execute(connection, "priority", options, priority)


@bulk.command(epilog=examples("task bulk purge --ended-before 3d"))
@with_options(_SELECTION)
def purge(connection: CliConnection, **options: Any) -> None:
    """Delete matching finished tasks from history.

    The tasks are deleted on every peer, and their idempotency keys can be used again. A workflow is purged with all its
    descendants. To remove the values from the disks too, run `quorate cluster erase` afterwards.
    """
    _execute(connection, "purge", options)
