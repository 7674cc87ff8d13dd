"""Show simulation progress on stderr: a bar on a terminal, and periodic lines otherwise."""

import sys
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from quorate.netsim.runner.campaign import JobResult

LINE_INTERVAL_S = 10.0
NO_VIOLATIONS = "no violations"


def with_progress(results: "Iterable[JobResult]", total: int) -> "Iterator[JobResult]":
    """Yield each simulation result while showing progress, and print invariant violations as soon as they occur."""
    return (_with_bar if sys.stderr.isatty() else _with_lines)(results, total)


def _with_lines(results: "Iterable[JobResult]", total: int) -> "Iterator[JobResult]":
    started = printed_at = time.monotonic()
    failed = 0
    for number, result in enumerate(results, 1):
        if result.failed:
            failed += 1
            click.echo(_describe_violation(result), err=True)
        now = time.monotonic()
        if now - printed_at >= LINE_INTERVAL_S:
            printed_at = now
            so_far = f"{failed} failed" if failed else NO_VIOLATIONS
            click.echo(f"{number:,} of {total:,} runs in {now - started:.0f} s, {so_far}", err=True)
        yield result


def _with_bar(results: "Iterable[JobResult]", total: int) -> "Iterator[JobResult]":
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    failed = 0
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(NO_VIOLATIONS, total=total)
        for result in results:
            if result.failed:
                failed += 1
                bar.console.print(_describe_violation(result), markup=False, highlight=False)
            so_far = f"[red]{failed} failed[/red]" if failed else NO_VIOLATIONS
            bar.update(task, advance=1, description=f"{so_far}, {result.profile}")
            yield result


def _describe_violation(result: "JobResult") -> str:
    from quorate.netsim.runner.campaign import last_line

    return f"{result.profile}-{result.seed} violated {result.check}: {last_line(result.text)}"
