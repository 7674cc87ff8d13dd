"""The `quorate task wait` command, and the helpers that it shares with `quorate submit --wait`."""

import sys
from collections.abc import Iterable, Sequence
from typing import Any

import click

from quorate.api.tasks import TaskInfo
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import Seconds
from quorate.cli.common.output import format_result, format_text, warn
from quorate.client.handle import Handle, as_completed
from quorate.client.protocol.responses import task_error
from quorate.conversion.formats import parse_formatted
from quorate.conversion.plain import convert_named
from quorate.errors import TaskFailedError, find_origin
from quorate.scheduling.model.lifecycle import WAITING
from quorate.scheduling.model.task import State

COLUMNS = ("id", "state", "attempt", "result", "error", "reason")

WAIT_TIMEOUT = click.option("--wait-timeout", type=Seconds(0), help="Maximum time to wait (default: no limit).")
BINARY = click.option("--binary", is_flag=True, help="Write a result of type bytes as it is, instead of as base64.")


@click.command(
    cls=ClientCommand,
    epilog=examples(
        "task wait 01JD2X5Q8ZK4M7N9P3R6T1V0WB --wait-timeout 60",
        "task wait 01JD2X5Q8ZK4M7N9P3R6T1V0WB --binary > out.pdf",
    ),
)
@click.argument("tasks", metavar="ID...", nargs=-1, required=True)
@WAIT_TIMEOUT
@BINARY
def wait(connection: CliConnection, tasks: tuple[str, ...], wait_timeout: float | None, binary: bool) -> None:
    """Wait for tasks to finish and print their results.

    Use - to read IDs from standard input. Exits with code 7 if any task does not succeed.
    """
    ids = dict.fromkeys(
        connection.resolve_task(name)
        for word in tasks
        for name in (sys.stdin.read().split() if word == "-" else [word])
    )
    with connection.client() as client:
        print_results(connection, [client.task(task) for task in ids], wait_timeout, is_binary=binary)


def to_task_row(task: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a task for a table. A workflow has no `attempt`, because it begins one after each wait."""
    row = task | (task.get("workflow") or {})
    if row.pop("workflow", None) or row.get("is_workflow"):
        row["attempt"] = None
    if row.pop("is_waiting", False):
        row["state"] = WAITING
        row["peer"] = None
    return row


def _wait_for_tasks(handles: Sequence[Handle[Any]], timeout_s: float | None) -> list[TaskInfo]:
    """Return the finished tasks in their original order, or raise `CommandError` on timeout."""
    pending = {handle.id for handle in handles}
    try:
        for handle in _show_progress(as_completed(handles, timeout_s), len(handles)):
            pending.discard(handle.id)
    except TimeoutError:
        subject = f"Task {min(pending)} has" if len(pending) == 1 else f"{len(pending)} of {len(handles)} tasks have"
        hint = "No tasks were cancelled. Run `quorate task why ID` to see what a task is waiting for."
        raise CommandError(f"{subject} not finished within {timeout_s:g} s.", hint, ExitCode.FAILED) from None
    return [handle.info() for handle in handles]


def print_results(
    connection: CliConnection, handles: Sequence[Handle[Any]], timeout_s: float | None, *, is_binary: bool = False
) -> None:
    """Wait for tasks, and print the result of one or a table of several. Then raise an error if any did not succeed."""
    if is_binary and len(handles) != 1:
        raise click.UsageError("--binary needs exactly one task.")
    ended = _wait_for_tasks(handles, timeout_s)
    if len(ended) == 1:
        ended = [handles[0]._runner.load_result(ended[0], timeout_s)]
    if len(ended) != 1:
        connection.output.rows(COLUMNS, ended, to_task_row)
    elif is_binary and ended[0].state is State.SUCCEEDED:
        click.echo(convert_named("result", parse_formatted, "bytes", ended[0].result), nl=False)
    elif connection.output.is_json and not is_binary:
        connection.output.document(ended[0])
    elif ended[0].state is State.SUCCEEDED:
        click.echo(format_result(ended[0].result))
    elif (info := ended[0].error) and info.traceback:
        warn(format_text(info.traceback.rstrip()))
    failures = [failure for task in ended if (failure := task_error(task))]
    if len(failures) == 1:
        # Click and the CLI would mistake the task's `OSError` or `EOFError` for their own.
        origin = find_origin(failures[0])
        raise failures[0] if origin is None else TaskFailedError(*origin)
    if failures:
        message = f"{len(failures)} of {len(ended)} tasks did not succeed."
        raise CommandError(message, "Run `quorate task show ID` for details.", ExitCode.FAILED)


def _show_progress(ended: Iterable[Handle[Any]], count: int) -> Iterable[Handle[Any]]:
    """Show a progress bar on a terminal while several tasks finish."""
    if count < 2 or not sys.stderr.isatty():
        return ended
    from rich.console import Console
    from rich.progress import track

    return track(ended, f"Waiting for {count:,} tasks", count, console=Console(stderr=True), transient=True)
