"""Check the guarantee of durable workflows, from what the scripted workflows saw and did.

Invariants:
- A step or child whose success any attempt has seen does not run again.
- All attempts see the same values in the same order and at the same times, until a restart or a manual retry.
- A workflow reads its signals once and in order, and counts the other acknowledged signals as unread.
- An attempt whose code no longer matches the journal runs no step, writes nothing and does not end the workflow.
- A child whose handler a deploy has changed or removed does not fail.
- No journal has a record that only a revoked attempt wrote.
- After all faults, the children of a failed or cancelled workflow end, and so does every workflow.
"""

from collections import defaultdict

from quorate.consensus.protocol.commands import AppendJournal
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.workers import REMOVED, WORKFLOW, fences_in
from quorate.scheduling.model.journal import Called, Ended, JournalEvent, Retried, Suspend
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId


class StepsCommittedOnce(Checker):
    name = "steps_committed_once"

    def end(self) -> None:
        runs: defaultdict[str, list[int]] = defaultdict(list)
        for start in self.world.started_attempts:
            runs[start.attempt.labels.get("call", "")].append(start.attempt.fence)
        for scripted in self.world.workflow_attempts:
            for label in scripted.steps:
                runs[label].append(scripted.attempt.fence)
        for scripted in self.world.workflow_attempts:
            for label, result, _ in scripted.seen:
                if label in runs and result is not None and [max(runs[label])] != fences_in(result):
                    raise self.violation(f"call {label} committed {result!r}, but ran with fences {runs[label]}")


class ReplaysAgree(Checker):
    name = "replays_agree"

    def end(self) -> None:
        longest: dict[tuple[TaskId, int, int], list[tuple[str, bytes | None, int]]] = {}
        for scripted in sorted(self.world.workflow_attempts, key=lambda scripted: -len(scripted.seen)):
            task, seen = scripted.attempt.task, scripted.seen
            retries = sum(isinstance(entry.event, Retried) for entry in scripted.replay.entries)
            if not scripted.is_changed:
                other = longest.setdefault((task, scripted.script.restarts, retries), seen)
                if other[: len(seen)] != seen:
                    raise self.violation(f"one attempt of workflow {task} saw {seen}, and another saw {other}")
                if isinstance(scripted.outcome, Suspend) and scripted.outcome.hold:
                    raise self.violation(f"workflow {task} diverged with its own code: {scripted.outcome.reason}")


class SignalsDeliveredOnce(Checker):
    name = "signals_delivered_once"

    def end(self) -> None:
        read: dict[tuple[TaskId, int], int] = {}
        for scripted in self.world.workflow_attempts:
            task, before = scripted.attempt.task, scripted.script.signals_read
            read[task, scripted.attempt.fence] = count = before + len(scripted.signals)
            read[task, -1] = max(read.get((task, -1), 0), count)
            if scripted.signals != list(range(before + 1, count + 1)):
                raise self.violation(f"workflow {task} read the signals {scripted.signals} after {before}")
        leader = self.world.leader()
        for task, (acknowledged, sent) in self.record.signals.items():
            found = None if leader is None else leader.find(task)
            if found is None or found.state not in TERMINAL_STATES:
                continue
            # An attempt that was stopped may have read signals without reporting it.
            unread = found.runtime.unread_signals if found.runtime else 0
            if read.get((task, -1), 0) + unread < acknowledged or (
                found.state is State.SUCCEEDED and read[task, found.fence] + unread > sent
            ):
                raise self.violation(
                    f"workflow {task} read {read.get((task, -1), 0)} signals and reports {unread} as unread, but "
                    f"{sent} were sent and {acknowledged} acknowledged"
                )


class DivergenceHeld(Checker):
    name = "divergence_held"

    def end(self) -> None:
        for scripted in self.world.workflow_attempts:
            outcome = scripted.outcome
            is_held = isinstance(outcome, Suspend) and outcome.hold == "diverged"
            if scripted.is_changed and (scripted.steps or scripted.writes or not is_held):
                raise self.violation(
                    f"workflow {scripted.attempt.task} diverged, but wrote {scripted.writes} times, ran the steps "
                    f"{scripted.steps} and ended with {outcome}"
                )


class ChildrenSurviveDeploys(Checker):
    name = "children_survive_deploys"

    def end(self) -> None:
        for scripted in self.world.workflow_attempts:
            for entry in scripted.replay.entries:
                if isinstance(entry.event, Ended) and entry.event.error == REMOVED:
                    raise self.violation(f"a deploy failed the child {entry.event.call} of {scripted.attempt.task}")


class JournalsFenced(LedgerChecker):
    name = "journals_fenced"

    _running: dict[TaskId, int] = {}
    _is_current: dict[tuple[TaskId, str], bool] = {}
    """For each record that names its attempt, whether that attempt wrote it before it was revoked."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, AppendJournal):
                for key in filter(None, map(_identify, command.records)):
                    self._is_current.setdefault(key, self._running.get(command.task) == command.fence)
        for event in entry.tasks:
            self._running[event.task] = event.fence if event.state is State.RUNNING else 0

    def end(self) -> None:
        for scripted in self.world.workflow_attempts:
            for entry in scripted.replay.entries:
                if (key := _identify(entry.event)) and not self._is_current.get(key, True):
                    raise self.violation(f"a revoked attempt of {scripted.attempt.task} appended {entry.event}")


def _identify(event: JournalEvent) -> tuple[TaskId, str] | None:
    if isinstance(event, Called):
        return event.call, event.line
    return (event.call, event.result.decode()) if isinstance(event, Ended) and event.result else None


class DescendantsEnd(Checker):
    name = "descendants_end"

    def outstanding(self) -> str:
        leader = self.world.leader()
        for task in () if leader is None else leader.machine.tasks.values():
            parent = leader.find(task.lineage.parent) if leader and task.lineage else None
            has_stopped = parent and parent.handler == WORKFLOW and parent.state in (State.FAILED, State.CANCELLED)
            if parent and has_stopped and task.state not in TERMINAL_STATES:
                return f"task {task.id} is {task.state}, although its workflow {parent.id} is {parent.state}"
        return ""


class WorkflowsContinue(Checker):
    name = "workflows_continue"

    def outstanding(self) -> str:
        leader = self.world.leader()
        for task in () if leader is None else leader.machine.tasks.values():
            if task.handler == WORKFLOW and task.state not in TERMINAL_STATES:
                return f"workflow {task.id} has not ended: {task.state} {task.reason}"
        return ""
