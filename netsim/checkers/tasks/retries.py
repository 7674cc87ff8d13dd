"""Retries are kept: a task fails for good only when its rule says so.

Law: counted in the log, an attempt that failed is tried again until the retries of the task are used up, and not once
more. No task is quarantined before as many of its attempts were lost as `poison_limit` says.
"""

from collections import Counter

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.tasks.attempts import LOST
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.policy.retry import is_retryable

EXTERNAL_ERRORS = frozenset({"TotalTimeout", "DependencyFailed", "DependencyCancelled"})
"""Errors for causes outside the attempts."""


class RetriesEnforced:
    name = "retries_kept"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog) -> None:
        self._event_log = story
        self._retried: Counter[TaskId] = Counter()
        self._lost: Counter[TaskId] = Counter()
        self._failing: set[TaskId] = set()
        """Those whose failure handler is at work."""

    def step(self, machine: SimHost) -> None:
        for at, event in self._event_log.tasks:
            if event.kind in LOST:
                self._check_lost(at, event, machine)
            elif event.kind == "again":
                self._retried[event.task] = 0
                self._failing.discard(event.task)
            elif event.kind == "failing":
                self._check_failed(at, event)
                self._failing.add(event.task)
            elif event.task in self._failing:
                continue  # the attempts of a failure handler have a rule of their own
            elif event.kind == "retrying":
                self._retried[event.task] += 1
                self._check(at, event)
            elif event.state is State.FAILED:
                self._check(at, event)

    def _check_lost(self, at: int, event: TaskEvent, machine: SimHost) -> None:
        assert machine.peer is not None
        self._lost[event.task] += 1
        lost, limit = self._lost[event.task], machine.peer.machine.limits.poison_limit
        if event.kind == "quarantined" and lost < limit:
            raise Violation(self.name, f"entry {at} quarantines {event.task} after {lost} lost attempts of {limit}")

    def _check(self, at: int, event: TaskEvent) -> None:
        retry, retried = event.record.retry, self._retried[event.task]
        most = 0 if retry is None else retry.max
        if retried > most:
            raise Violation(self.name, f"entry {at} tries {event.task} again, its retry {retried} of {most}")
        if event.state is State.FAILED and not event.record.reason:
            self._check_failed(at, event)

    def _check_failed(self, at: int, event: TaskEvent) -> None:
        """That a dependency or its time makes it fail has nothing to do with retries."""
        retry, retried, error = event.record.retry, self._retried[event.task], event.record.error
        most = 0 if retry is None else retry.max
        if retry is None or error is None or error.type in EXTERNAL_ERRORS:
            return
        if retried < most and is_retryable(retry, error):
            raise Violation(self.name, f"entry {at} ends {event.task} as failed after {retried} retries of {most}")

    def end(self) -> None:
        """Each failure has been judged."""
