"""The `quorate logs` command."""

from datetime import UTC
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY
from quorate.cli.common.output import to_dict
from quorate.text import strip_control_characters

if TYPE_CHECKING:
    from quorate.api.logs import AttemptLogInfo, LogLineInfo


@click.command(epilog=examples("logs 01JD2X5Q8ZK4M7N9P3R6T1V0WB", "logs 01JD2X5Q8ZK4M7N9P3R6T1V0WB --follow"))
@click.argument("task", metavar="TASK")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines, across retries, until the task ends.")
@click.option("--attempt", type=click.IntRange(min=1), metavar="N", help="Show only this attempt.")
@CONSISTENCY
@with_connection
def logs(connection: CliConnection, task: str, follow: bool, attempt: int | None, consistency: Any) -> None:
    """Show what a task's handler printed or logged.

    The peer that ran an attempt keeps its log. If that peer is unreachable or the log has expired, the output says so
    and continues with the other attempts.
    """
    shown = 0
    with connection.client() as client:
        for part in client.logs(task, attempt=attempt, follow=follow, consistency=consistency):
            if connection.output.is_json:
                for record in _to_records(part):
                    connection.output.line(record)
                continue
            if part.attempt != shown:
                if (
                    not shown
                    and attempt is None
                    and part.attempt > 1
                    and not client.task(task).info(consistency).workflow
                ):
                    _echo("--- Earlier attempts are not in the task's timeline. Use --attempt to show one.")
                _echo(f"=== Attempt {part.attempt}{f' on peer {part.peer}' if part.peer else ''}")
                shown = part.attempt
            if part.status != "available":
                _echo(f"--- {part.detail}")
            for line in part.lines:
                _print_line(line)
    if not shown and not connection.output.is_json:
        click.echo("The task has logged nothing.", err=True)


def _to_records(part: "AttemptLogInfo") -> list[dict[str, Any]]:
    fields = {"attempt": part.attempt, "peer": part.peer, "status": part.status}
    return [fields | to_dict(line) for line in part.lines] or [fields | {"detail": part.detail}]


def _print_line(line: "LogLineInfo") -> None:
    if line.dropped_lines:
        _echo(f"--- {line.dropped_lines:,} lines ({line.dropped_bytes:,} bytes) were dropped.")
    at = line.at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    suffix = f" [{line.truncated_bytes:,} bytes truncated]" if line.truncated_bytes else ""
    _echo(f"{at} {line.level.upper():<8} [{line.source}] {line.text}{suffix}")


def _echo(text: str) -> None:
    click.echo(strip_control_characters(text))
