"""Waiting for tasks, with a bar for many, and the verdict."""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.tasks.task import told
from quorate.client.handle import as_completed
from quorate.client.protocol.responses import TaskInfo
from quorate.scheduling.model.task import State

if TYPE_CHECKING:
    from quorate.client.handle import Handle

COLUMNS = ("id", "state", "attempt", "result", "error", "reason")

WAIT_TIMEOUT = click.option(
    "--within",
    type=click.FloatRange(min=0),
    metavar="S",
    help="Wait for so many seconds at most (default: until the end).",
)


@click.command()
@click.argument("tasks", metavar="ID...", nargs=-1, required=True)
@WAIT_TIMEOUT
@with_connection
def wait(connection: CliConnection, tasks: tuple[str, ...], within: float | None) -> None:
    """Wait until tasks have ended. `-` reads ids from standard input. Exit code 7 if one did not succeed."""
    from quorate.client.handle import Handle

    ids = dict.fromkeys(name for word in tasks for name in (sys.stdin.read().split() if word == "-" else [word]))
    with connection.client() as client:
        ended = wait_for_tasks([Handle[Any](client, task, "") for task in ids], within)
    print_results(connection, ended)


def wait_for_tasks(handles: Sequence["Handle[Any]"], within_s: float | None) -> list[TaskInfo]:
    """The ended tasks, in order. Raises Ended when the time is over."""
    left = {handle.id for handle in handles}
    until = None if within_s is None else time.monotonic() + within_s
    with _progress(len(handles)) as progress:
        try:
            for handle in as_completed(handles, None if until is None else max(0.0, until - time.monotonic())):
                left.discard(handle.id)
                progress.one_ended(succeeded=handle.info().state is State.SUCCEEDED)
        except TimeoutError:
            what = f"Task {next(iter(left))} has" if len(left) == 1 else f"{len(left)} of {len(handles)} tasks have"
            to_do = "They go on; `quorate why ID` says what one waits for."
            raise CommandError(f"{what} not ended within {within_s:g} s.", to_do, ExitCode.FAILED) from None
    return [handle.info() for handle in handles]


def print_results(connection: CliConnection, ended: Sequence[TaskInfo]) -> None:
    """Raises TaskFailed, TaskCancelled or Ended if not all succeeded."""
    shown = [told(task) for task in ended]
    if len(shown) == 1:
        connection.output.record(shown[0])
    else:
        connection.output.rows(COLUMNS, shown)
    failures = [failure for task in ended if (failure := task.failure())]
    if len(failures) == 1:
        raise failures[0]
    if failures:
        what = f"{len(failures)} of {len(ended)} tasks did not succeed."
        raise CommandError(what, "`quorate get ID` shows what became of one.", ExitCode.FAILED)


class _Progress(Protocol):
    def one_ended(self, *, succeeded: bool) -> None: ...


class _NoProgress:
    def one_ended(self, *, succeeded: bool) -> None:
        """Nobody watches, or there is nothing to watch."""


@contextmanager
def _progress(count: int) -> Iterator[_Progress]:
    if count < 2 or not sys.stderr.isatty():
        yield _NoProgress()
        return
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeElapsedColumn,
        TimeRemainingColumn,
    )

    columns = (
        TextColumn("ended"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.fields[failed]}"),
        TimeElapsedColumn(),
        TimeRemainingColumn(),
    )
    with Progress(*columns, console=Console(stderr=True), transient=True) as shown:
        bar = shown.add_task("", total=count, failed="")

        class Bar:
            failed = 0

            def one_ended(self, *, succeeded: bool) -> None:
                self.failed += not succeeded
                shown.update(bar, advance=1, failed=f"[red]{self.failed} did not succeed" if self.failed else "")

        yield Bar()


COMMANDS = {"wait": wait}
