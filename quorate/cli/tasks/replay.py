"""The `quorate task replay` command, which checks workflows against local code and saves their journals."""

import contextlib
import itertools
import os
import sys
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING

import click

from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.output import Output, warn
from quorate.client.sync import Client
from quorate.errors import IncompleteListWarning, NotFoundError
from quorate.scheduling.model.task import TERMINAL_STATES, State

if TYPE_CHECKING:
    from quorate.node.handlers.registry import HandlerRegistry
    from quorate.testing.journals.check import DeployChecker, Findings
    from quorate.testing.journals.files import SavedJournal, SavedTask

_UNFINISHED = [state for state in State if state not in TERMINAL_STATES]
_HINT = (
    "Guard a changed call with `quorate.patched`, and let a changed type still accept the recorded values. "
    "Alternatively, keep the old code and declare the new code as another version."
)
_UNDECLARED_HINT = (
    "Keep a workflow until its runs have ended. If another application serves it, name that module too, or narrow the "
    "check with --namespace or --handler."
)


@dataclass(frozen=True)
class _Selection:
    namespace: str | None
    patterns: Sequence[str]
    ids: Sequence[str]

    def includes_handler(self, name: str) -> bool:
        return not self.patterns or any(fnmatchcase(name, pattern) for pattern in self.patterns)

    def includes(self, task: str, handler: str, namespace: str) -> bool:
        is_listed = not self.ids or task in self.ids
        return is_listed and self.namespace in (None, namespace) and self.includes_handler(handler)


@click.command(
    cls=ClientCommand,
    epilog=examples(
        "task replay shop.workflows",
        "task replay shop.workflows --handler 'shop.*' --finished 5 --save tests/journals",
        "task replay shop.workflows --from tests/journals",
    ),
)
@click.argument("modules", metavar="MODULE...", nargs=-1, required=True)
@click.option("--namespace", help="Check only this namespace.")
@click.option(
    "--handler",
    "patterns",
    metavar="PATTERN",
    multiple=True,
    help="Check only these names, as in 'shop.*'. Repeatable.",
)
@click.option("--id", "ids", metavar="ID", multiple=True, help="Check only this workflow, even if it has finished.")
@click.option(
    "--finished",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="Also check the N latest finished runs of each workflow in MODULE.",
)
@click.option(
    "--save",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIRECTORY",
    help="Write a file for each workflow. It contains arguments and results, so only you can read it.",
)
@click.option(
    "--from",
    "source",
    type=click.Path(exists=True, path_type=Path),
    metavar="PATH",
    help="Replay a saved file, or a directory of them, without a cluster.",
)
def replay(
    connection: CliConnection,
    modules: tuple[str, ...],
    namespace: str | None,
    patterns: tuple[str, ...],
    ids: tuple[str, ...],
    finished: int,
    save: Path | None,
    source: Path | None,
) -> None:
    """Check unfinished workflows against local code.

    Run this before a deploy. It replays every unfinished workflow with the code in MODULE, but runs no task or step and
    changes nothing in the cluster. Exits with code 7 if the deploy would hold or fail a workflow or skip one of its
    signals, or if MODULE does not have the workflow or the version that it runs on. Before an upgrade of Quorate, it
    also does so if a workflow would publish another value than it has.
    """
    from quorate.node.invocation.output import capture_log_records, copy_printed_lines
    from quorate.testing.journals.check import DeployChecker

    if source is not None and (save is not None or finished):
        raise click.UsageError("--from cannot be combined with --save or --finished, which need a cluster.")
    if ids and finished:
        raise click.UsageError("--id cannot be combined with --finished.")
    selection = _Selection(namespace, patterns, [connection.resolve_task(task) for task in ids])
    sys.path.insert(0, os.getcwd())
    capture_log_records()
    # What the application prints must not corrupt the command's output.
    with contextlib.redirect_stdout(sys.stderr):
        copy_printed_lines()
        report = _Report(DeployChecker(modules), save)
        if source is not None:
            report.add_journals(_read(source, selection))
        else:
            with connection.client() as client:
                _check_cluster(client, selection, finished, report)
    report.show(connection.output)


@dataclass
class _Report:
    checker: "DeployChecker"
    directory: Path | None
    """Where the journals are saved."""
    rows: list[dict[str, str]] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    children: set[str] = field(default_factory=set)
    """The tasks that were checked together with their workflow."""

    def add_journals(self, journals: Iterable["SavedJournal"]) -> None:
        from quorate.testing.journals.files import write_journal

        for journal in journals:
            if self.directory is not None:
                write_journal(journal, self.directory)
            self.counts["finished" if journal.has_ended else "unfinished"] += 1
            self.children.update(child.id for child in journal.children)
            self.add(journal.workflow, self.checker.check(journal), "failed workflows")

    def add(self, task: "SavedTask", findings: "Findings", counter: str) -> None:
        for warning in findings.warnings:
            warn(f"Warning: {task.handler} {task.id}: {warning}")
        if findings.problems:
            self.counts[counter] += 1
            problem = "; ".join(findings.problems)
            self.rows.append({"id": task.id, "handler": task.handler, "version": task.version, "problem": problem})

    def show(self, output: Output) -> None:
        unfinished = self.counts["unfinished"]
        finished = self.counts["finished"]
        if self.directory is not None:
            saved = f"Saved {unfinished + finished} journals in {self.directory}."
            click.echo(f"{saved} They contain arguments, results and signals.", err=True)
        if output.is_json or self.rows:
            output.rows(("id", "handler", "version", "problem"), self.rows)
        if self.rows:
            message = f"{self.counts['failed workflows']} of {unfinished + finished} workflows cannot be replayed"
            if self.counts["failed tasks"]:
                message += f", and {self.counts['failed tasks']} tasks that workflows have submitted cannot run"
            is_undeclared = any(self.checker.registry.get(row["handler"]) is None for row in self.rows)
            raise CommandError(f"{message}.", _UNDECLARED_HINT if is_undeclared else _HINT, ExitCode.FAILED)
        replayed = f"{unfinished} unfinished" + (f" and {finished} finished" if finished else "")
        click.echo(f"Replayed {replayed} workflows, and none diverged.", err=output.is_json)


def _read(source: Path, selection: _Selection) -> Iterator["SavedJournal"]:
    from quorate.testing.journals.files import read_journals

    selected = set()
    for _, journal in read_journals(source):
        task = journal.workflow
        if selection.includes(task.id, task.handler, task.namespace):
            selected.add(task.id)
            yield journal
    if missing := sorted(set(selection.ids) - selected):
        raise CommandError(f"{source} has no selected journal of {', '.join(missing)}.", code=ExitCode.NOT_FOUND)
    if not selected:
        raise CommandError(f"No journal in {source} matches --namespace and --handler.", code=ExitCode.NOT_FOUND)


def _check_cluster(client: Client, selection: _Selection, finished: int, report: _Report) -> None:
    from quorate.testing.journals.download import download_child

    if selection.ids:
        report.add_journals(_download_chosen(client, selection))
        return
    registry = report.checker.registry
    names = sorted({each.name for each in registry if each.is_workflow and selection.includes_handler(each.name)})
    with _requiring_all_shards():
        workflows, children = _list_unfinished(client, selection)
        latest = [itertools.islice(_list_finished(client, selection, registry, name), finished) for name in names]
        ended = set(itertools.chain(*latest))
    report.add_journals(_download_listed(client, workflows, ended))
    # These tasks are detached, or their workflow has ended or restarted.
    for task in sorted(children - report.children):
        if (found := download_child(client, task)) is not None:
            report.add(found[0], report.checker.check_child(*found), "failed tasks")


def _download_chosen(client: Client, selection: _Selection) -> Iterator["SavedJournal"]:
    from quorate.testing.journals.download import download_journal

    for task in dict.fromkeys(selection.ids):
        journal = download_journal(client, task)
        if not selection.includes(task, journal.workflow.handler, journal.workflow.namespace):
            raise click.UsageError(f"The workflow {task} does not match --namespace and --handler.")
        yield journal


def _download_listed(client: Client, unfinished: set[str], ended: set[str]) -> Iterator["SavedJournal"]:
    from quorate.testing.journals.download import download_journal
    from quorate.testing.journals.files import JournalError

    for task in sorted(unfinished | ended):
        try:
            journal = download_journal(client, task)
        except (NotFoundError, JournalError):
            continue  # It has ended since it was listed, and its journal is gone.
        # A finished workflow no longer needs what the cluster has deleted, such as the result of a dependency.
        if not journal.has_ended or (task in ended and not journal.gaps):
            yield journal


@contextlib.contextmanager
def _requiring_all_shards() -> Iterator[None]:
    """Fail if a listing lacks a shard, because it may hold some of the workflows."""
    try:
        with warnings.catch_warnings(action="error", category=IncompleteListWarning):
            yield
    except IncompleteListWarning as incomplete:
        message = f"cannot check the workflows of these unavailable shards: {', '.join(incomplete.shards)}"
        hint = "Try again later, or select a shard with --shard."
        raise CommandError(message, hint, ExitCode.CANNOT_CONNECT) from None


def _list_unfinished(client: Client, selection: _Selection) -> tuple[set[str], set[str]]:
    """Return the IDs of the unfinished workflows, and those of the other tasks that workflows have submitted."""
    workflows = set()
    children = set()
    parents = {}
    # A task that changes its state between two listings is found by the second pass.
    for state in _UNFINISHED * 2:
        for info in client.tasks(state=state, namespace=selection.namespace or ""):
            if not selection.includes_handler(info.handler):
                continue
            if info.workflow is not None:
                workflows.add(info.id)
            elif info.has_recorded_arguments:
                children.add(info.id)
            elif info.parent is not None:  # A workflow may have called it by name.
                parents[info.id] = info.parent
    return workflows, children | {task for task, parent in parents.items() if parent in workflows}


def _list_finished(client: Client, selection: _Selection, registry: "HandlerRegistry", name: str) -> Iterator[str]:
    """Yield the finished runs of a workflow that still have their journal, newest first."""
    for info in client.tasks(handler=name, namespace=selection.namespace or ""):
        has_journal = info.workflow is not None and info.workflow.journal_length > 0
        # A finished run no longer needs its version.
        if info.has_ended and has_journal and registry.get(name, info.version) is not None:
            yield info.id
