"""Carries out the due renewals of history rows on the leader. See `fsm/store/row_renewals.py`.

Invariants:
- A renewal stays in the replicated state until all of its rows are written, so a new leader simply begins it again.
- Each renewal has one command in flight, and only the first `MAX_CONCURRENT` renewals are worked on.
"""

from functools import partial
from itertools import islice
from math import inf

from quorate.consensus.fsm.records.archives import RowRenewal
from quorate.consensus.fsm.store.row_renewals import can_resume, is_kept_for_caller, original_of
from quorate.consensus.protocol.commands import Done, FinishRenewal, Outcome, Refused, RenewRow
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.archives import list_open_calls, restore_archives
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.task import Task, TaskId

MAX_CONCURRENT = 16
PROPOSAL_TIMEOUT_S = 10.0
RETRY_S = 1.0


class RowRenewer:
    """Copies ended tasks from the history into commands that give them new rows."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._remaining: dict[int, list[TaskId]] = {}
        """The tasks that are left, by the number of each renewal in progress."""
        self._in_flight: set[int] = set()
        self._retry_at = inf

    def step(self, now: float) -> None:
        replica, machine = self._replica, self._replica.machine
        if not (machine.due_renewals and replica.raft.leading and replica.serving):
            self._remaining, self._retry_at = {}, inf
            return
        if now < self._retry_at < inf:
            return
        if not replica.history_complete:
            self._retry_at = now + RETRY_S
            return
        self._retry_at = inf
        due = dict(islice(machine.due_renewals, MAX_CONCURRENT))
        self._remaining = {number: tasks for number, tasks in self._remaining.items() if number in due}
        for number, task in due.items():
            if number not in self._in_flight:
                self._advance(machine.row_renewals[task])

    def wake_at(self) -> float:
        return self._retry_at

    def _advance(self, renewal: RowRenewal) -> None:
        replica, number = self._replica, renewal.number
        if number not in self._remaining:
            self._remaining[number] = [renewal.task] if renewal.successor_seq else self._list_kept(renewal)
        remaining, deadline = self._remaining[number], replica.now() + PROPOSAL_TIMEOUT_S
        task = None
        while remaining and (task := self._find_ended(remaining[-1])) is None:
            remaining.pop()
        self._in_flight.add(number)
        if task is None:
            replica.propose(FinishRenewal(renewal.task, number), deadline, partial(self._on_outcome, number, []))
        elif replica.machine.needs_restore(task):
            restore_archives(replica, [task], deadline, partial(self._on_restored, number, remaining))
        else:
            command = RenewRow(task.id, pack(task), replica.machine.index)
            replica.propose(command, deadline, partial(self._on_outcome, number, remaining))

    def _find_ended(self, task: TaskId) -> Task | None:
        return None if task in self._replica.machine.tasks else self._replica.find(task)

    def _list_kept(self, renewal: RowRenewal) -> list[TaskId]:
        """List the run that a workflow repeats and the calls that its retry could continue, unless they are newer."""
        workflow = self._replica.find(renewal.task)
        if workflow is None:
            return []
        kept: list[Task] = []
        if renewal.task in self._replica.machine.tasks or can_resume(workflow):
            calls = filter(None, map(self._find_ended, sorted(list_open_calls(self._replica, workflow))))
            kept += filter(is_kept_for_caller, calls)
        if (original := original_of(workflow)) and (run := self._find_ended(original)):
            kept.append(run)
        return [task.id for task in kept if task.end_seq < (workflow.end_seq or inf)]

    def _on_restored(self, number: int, remaining: list[TaskId], problem: Refused | None) -> None:
        is_lost = problem is not None and problem.reason in ("not_retryable", "malformed")
        if is_lost:
            remaining.pop()
        self._continue(number, has_failed=problem is not None and not is_lost)

    def _on_outcome(self, number: int, remaining: list[TaskId], outcome: Outcome, _index: int) -> None:
        is_final = isinstance(outcome, Done) or (isinstance(outcome, Refused) and outcome.reason == "malformed")
        if is_final and remaining:
            remaining.pop()
        self._continue(number, has_failed=not is_final)

    def _continue(self, number: int, *, has_failed: bool) -> None:
        self._in_flight.discard(number)
        if has_failed:
            self._retry_at = self._replica.now() + RETRY_S
        self._replica.ticker.request_tick()
