"""Decide what a deploy of the local code would do to a workflow.

Invariant: a *problem* means that the deploy would hold the workflow, fail it or lose one of its signals, or that
another build of Quorate computes other values for it. What may be intended, or cannot be decided from the journal, is a
*warning*.
"""

import warnings
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from os import PathLike
from pathlib import Path
from types import ModuleType

import msgspec

from quorate.conversion.blobs import BlobId
from quorate.conversion.plain import encode_json
from quorate.errors import QuorateError
from quorate.node.handlers.builtin import builtin_handlers
from quorate.node.handlers.registry import Definition, HandlerRegistry
from quorate.node.system.build import BUILD
from quorate.node.workflows.check import (
    DryRun,
    check_arguments,
    check_known_arguments,
    check_signal,
    create_context,
    dry_run,
)
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import JournalEntry, Signalled, Suspend
from quorate.scheduling.model.task import Failed, Succeeded
from quorate.testing.journals.files import SavedJournal, SavedTask, parse_entry, read_journals
from quorate.testing.journals.signals import DeclaredSignals


class ReplayError(QuorateError, AssertionError):
    """The code cannot continue one or more saved workflows."""


class ReplayWarning(UserWarning):
    """The code can replay a saved workflow, but may treat it differently, for example by returning another result."""


def replay_journals(path: str | PathLike[str], *handlers: Definition | ModuleType) -> int:
    """Check code against saved journals, as `quorate task replay --from` does.

    This needs no cluster, and runs no task or step. It issues a `ReplayWarning` for each of that command's warnings.

    Args:
        path: A file from `save_journal` or `quorate task replay --save`, or a directory of such files.
        *handlers: Workflows and tasks, or modules that contain them. The ready-made workflows are always available.

    Returns:
        The number of workflows that were replayed.

    Raises:
        ReplayError: A deploy of the code would hold or fail one of the workflows, or would skip one of its signals.
            It is also raised if a published value differs, and the cluster ran another build of Quorate.
        JournalError: A file is not a saved journal, or the directory has none.
    """
    __tracebackhide__ = True
    modules = [each.__name__ for each in handlers if isinstance(each, ModuleType)]
    checker = DeployChecker(modules, [each for each in handlers if not isinstance(each, ModuleType)])
    count = 0
    failed = 0
    lines = []
    for file, journal in read_journals(Path(path)):
        findings = checker.check(journal)
        count += 1
        failed += bool(findings.problems)
        lines += [f"{file}: {problem}" for problem in findings.problems]
        for warning in findings.warnings:
            warnings.warn(f"{file}: {warning}", ReplayWarning, stacklevel=2)
    if failed:
        raise ReplayError("\n".join([f"{failed} of {count} workflows cannot be replayed:", *lines]))
    return count


@dataclass
class Findings:
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def add_rejections(self, reasons: list[str]) -> None:
        """Add what several candidates say about one value, where "" means that a candidate accepts it."""
        if all(reasons):
            self.problems += reasons[:1]
        else:
            self.warnings += filter(None, reasons)


class DeployChecker:
    """The code of a deploy: modules, further handlers and the built-in handlers."""

    def __init__(self, modules: Iterable[str], definitions: Iterable[Definition] = ()) -> None:
        modules = list(modules)
        self.registry = HandlerRegistry([*builtin_handlers((), shell=True), *definitions])  # noqa: S604
        for module in modules:
            self.registry.load(module, may_be_empty=True)  # Its only workflow may have been removed.
        self._signals = DeclaredSignals(modules, [each for each in self.registry if each.is_workflow])

    def check(self, journal: SavedJournal) -> Findings:
        findings = Findings()
        entries = list(map(parse_entry, journal.entries))
        if journal.has_started:
            self._check_started(journal, entries, findings)
        else:
            self._check_unstarted(journal, entries, findings)
        for child in journal.children:
            found = self.check_child(child, journal.blobs)
            findings.problems += [f"its child {child.id} has not finished, and {each}" for each in found.problems]
            findings.warnings += [f"it has an unfinished child, and {each}" for each in found.warnings]
        # A gap may be the real cause of a problem, and may hide one.
        (findings.problems if findings.problems else findings.warnings).extend(journal.gaps)
        return Findings(list(dict.fromkeys(findings.problems)), list(dict.fromkeys(findings.warnings)))

    def check_child(self, child: SavedTask, blobs: Mapping[BlobId, bytes]) -> Findings:
        """Check the stored arguments of an unfinished task that a workflow has submitted."""
        findings = Findings()
        versions = self._list_versions(child.handler)
        findings.add_rejections([self._check_arguments(child, blobs, each) for each in versions])
        if not versions:  # Another application may serve it.
            findings.warnings.append(f"the local code has no task named {child.handler}")
        return findings

    def _list_versions(self, name: str) -> list[Handler]:
        return [each for each in self.registry if each.name == name]

    def _check_unstarted(self, journal: SavedJournal, entries: list[JournalEntry], findings: Findings) -> None:
        # A rollout selects the version only when the workflow starts.
        versions = self._list_versions(journal.workflow.handler)
        if not versions:
            findings.problems.append(f"the local code has no workflow named {journal.workflow.handler}")
            return
        findings.add_rejections([self._check_arguments(journal.workflow, journal.blobs, each) for each in versions])
        for number, entry in enumerate(entries):
            if isinstance(entry.event, Signalled):
                self._check_signal(journal, number, entry.event, versions, DryRun(), findings)

    def _check_started(self, journal: SavedJournal, entries: list[JournalEntry], findings: Findings) -> None:
        name = journal.workflow.handler
        version = journal.workflow.version
        handler = self.registry.get(name, version)
        if not self._list_versions(name):
            findings.problems.append(f"the local code has no workflow named {name}")
        elif handler is None:
            findings.problems.append(f"the workflow runs on version {version}, which the local code does not have")
        elif not handler.is_workflow:
            findings.problems.append(f"{name} started as a workflow, but is a plain task in the local code")
        else:
            context = create_context(journal.workflow.build_attempt(), journal.blobs, self.registry)
            run = dry_run(handler, context, entries, reads_ahead=not journal.has_ended)
            findings.problems += run.problems
            findings.warnings += run.warnings
            if isinstance(run.outcome, Suspend):
                findings.problems.append(run.outcome.reason)
                return
            _compare_outcomes(journal, run, findings)
            _compare_published(journal, run, findings)
            for number, signal in run.unread_signals.items():
                self._check_signal(journal, number, signal, [handler], run, findings)

    def _check_arguments(self, task: SavedTask, blobs: Mapping[BlobId, bytes], handler: Handler) -> str:
        check = check_known_arguments if task.awaits_results else check_arguments
        problem = check(handler, create_context(task.build_attempt(), blobs, self.registry))
        has_versions = len(self._list_versions(handler.name)) > 1
        code = f"version {handler.version}" if has_versions else "the local code"
        return problem and f"{code} would reject its arguments: {problem}"

    def _check_signal(
        self,
        journal: SavedJournal,
        number: int,
        unread: Signalled,
        handlers: list[Handler],
        run: DryRun,
        findings: Findings,
    ) -> None:
        used = run.signals.get(unread.name)
        declared = used or [signal for handler in handlers for signal in self._signals.find(handler, unread.name)]
        if not declared:
            findings.warnings.append(f"it has an unread signal {unread.name}, which the local code does not declare")
        context = create_context(journal.workflow.build_attempt(), journal.blobs, self.registry)
        findings.add_rejections([check_signal(signal, number, unread.value, context) for signal in declared])


def _compare_outcomes(journal: SavedJournal, run: DryRun, findings: Findings) -> None:
    """Report a change in what the workflow does after the last entry."""
    outcome = run.outcome
    status = journal.status
    recorded = encode_json(journal.result)
    if isinstance(outcome, Failed):
        failure = f"the local code fails with {outcome.error.type}: {outcome.error.message}"
        if status in ("waiting", "succeeded"):
            findings.problems.append(f"the workflow {'is waiting' if status == 'waiting' else status}, but {failure}")
        elif status == "active" and not run.has_accepted_arguments:
            findings.problems.append(f"the local code would reject its arguments: {outcome.error.message}")
        elif status == "active":  # The deployed code may be about to fail in the same way.
            findings.warnings.append(failure)
        elif status == "failed" and outcome.error.type != journal.error_type:
            findings.warnings.append(f"the workflow failed with {journal.error_type}, but {failure}")
    elif status == "waiting" and run.cancelled:
        findings.problems.append(f"the workflow is waiting, but the local code cancels {run.cancelled[0]}")
    elif isinstance(outcome, Succeeded) and status == "failed":
        findings.warnings.append(f"the workflow failed with {journal.error_type}, but the local code succeeds")
    elif isinstance(outcome, Succeeded) and status == "succeeded" and not _is_same_json(outcome.result, recorded):
        findings.warnings.append("the local code returns another result than the workflow did")


def _compare_published(journal: SavedJournal, run: DryRun, findings: Findings) -> None:
    """Report a committed value that the code no longer computes. A name that it does not set may precede a restart.

    An application may change what it publishes, but an upgrade of Quorate must not.
    """
    if journal.status not in ("waiting", "succeeded"):
        return  # The workflow may not have published what follows from its last entries.
    for name, value in run.published.items():
        if name not in journal.published or _is_same_json(value, encode_json(journal.published[name])):
            continue
        change = f"the local code publishes another value for {name} than the workflow did"
        if journal.build in ("", BUILD):
            findings.warnings.append(change)
        else:
            findings.problems.append(f"{change}, so Quorate {BUILD} may replay it differently from {journal.build}")


def _is_same_json(first: bytes, second: bytes) -> bool:
    """Compare two stored values. Large parts that are equal have the same reference."""
    return bool(msgspec.json.decode(first) == msgspec.json.decode(second))
