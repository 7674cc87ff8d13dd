"""Check that tasks are retried exactly as their retry policy requires.

Invariants:
- A failed attempt is retried until the task's retries are exhausted, and never more often.
- A task is not quarantined as a poison task until `poison_limit` of its attempts have been lost to peer failures.
- A task has the reason `retrying` only while it is scheduled.
"""

from collections import Counter

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.tasks.attempts import LOST
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.lifecycle import RETRYING
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.policy.retry import is_retryable

EXTERNAL_ERRORS = frozenset({"TotalTimeout", "DependencyFailed"})
"""Errors with which the cluster itself fails a task, such as its total timeout. They never cause a retry."""


class RetriesEnforced(Checker):
    name = "retries_enforced"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog, *, may_fail_early: bool = False) -> None:
        """Pass `may_fail_early` if handlers can raise `Fail`, which skips the remaining retries."""
        self._event_log = event_log
        self._may_fail_early = may_fail_early
        self._retried: Counter[TaskId] = Counter()
        self._lost: Counter[TaskId] = Counter()
        self._failing: set[TaskId] = set()
        """Tasks whose failure handler is running."""

    def step(self, host: SimHost) -> None:
        for index, event in self._event_log.tasks:
            if event.record.reason == RETRYING and event.record.state is not State.SCHEDULED:
                raise Violation(self.name, f"task {event.task} is {event.record.state}, but claims to wait for a retry")
            if event.kind in LOST:
                self._check_lost(index, event, host)
            elif event.kind == "retried":
                self._retried[event.task] = 0
                self._failing.discard(event.task)
            elif event.kind == "failing":
                self._check_failed(index, event)
                self._failing.add(event.task)
            elif event.task in self._failing:
                continue  # Failure handlers have their own retry policy.
            elif event.kind == "retrying":
                self._retried[event.task] += 1
                self._check(index, event)
            elif event.state is State.FAILED:
                self._check(index, event)

    def _check_lost(self, index: int, event: TaskEvent, host: SimHost) -> None:
        assert host.peer is not None
        self._lost[event.task] += 1
        lost, limit = self._lost[event.task], host.peer.machine.limits.poison_limit
        if event.kind == "quarantined" and lost < limit:
            raise Violation(
                self.name,
                (
                    f"log entry {index} quarantines task {event.task} after only {lost} attempts were lost to "
                    f"peer failures; the threshold is {limit}"
                ),
            )

    def _check(self, index: int, event: TaskEvent) -> None:
        retry, retried = event.record.retry, self._retried[event.task]
        max_retries = 0 if retry is None else retry.max
        if retried > max_retries:
            raise Violation(
                self.name,
                (f"log entry {index} schedules retry {retried} of task {event.task}; the limit is {max_retries}"),
            )
        if event.state is State.FAILED and not event.record.reason:
            self._check_failed(index, event)

    def _check_failed(self, index: int, event: TaskEvent) -> None:
        retry, retried, error = event.record.retry, self._retried[event.task], event.record.error
        max_retries = 0 if retry is None else retry.max
        if self._may_fail_early or retry is None or error is None or error.type in EXTERNAL_ERRORS:
            return
        if retried < max_retries and is_retryable(retry, error):
            raise Violation(
                self.name, f"log entry {index} fails task {event.task} after only {retried} of {max_retries} retries"
            )
