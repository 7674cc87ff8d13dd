"""Check that clients waiting for a task are woken.

Invariant: a waiting client's callback is called exactly once, as soon as its peer learns from a log entry or a snapshot
that the task has ended. If the snapshot lacks the outcome, the peer learns it, or learns of a purge, from the history.
"""

from collections.abc import Callable

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

SAMPLE_EVERY = 4
"""The checker samples one in this many accepted tasks, and waits on every peer for those tasks to finish."""


class WaitersWoken(Checker):
    name = "waiters_woken"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker, event_log: MergedEventLog) -> None:
        self._progress = progress
        self._event_log = event_log
        self._number = 0
        self._waits: dict[str, dict[TaskId, int]] = {}
        """For each host and task, how many times the peer has called the checker's completion callback."""
        self._sampled: list[tuple[int, TaskId]] = []
        """The tasks that the checker has chosen to wait for, each with the log index of its submission."""
        self._registered: dict[str, int] = {}
        """For each host, the position in `_sampled` of the next task that the checker has to start waiting for."""
        self._ended: set[TaskId] = set()
        """Tasks that have ended at least once."""

    def step(self, host: SimHost) -> None:
        current = self._progress.current
        if current.restarted or host.id not in self._waits:
            self._waits[host.id] = {}
            self._registered[host.id] = len(self._sampled)
        # The events come first, because this peer may be the first to apply the entry in which a task ended.
        for index, event in self._event_log.tasks:
            if event.kind == "submitted":
                self._number += 1
                if self._number % SAMPLE_EVERY == 0:
                    self._sampled.append((index, event.task))
            elif event.state in TERMINAL_STATES:
                self._ended.add(event.task)
        waits = self._waits[host.id]
        if waits and current.applied != current.applied_before:
            self._check(host, waits)
        if self._registered[host.id] < len(self._sampled):
            self._register_waiters(host, waits)

    def _register_waiters(self, host: SimHost, waits: dict[TaskId, int]) -> None:
        """Register a completion callback on this peer for each task in `_sampled` that the peer now knows about."""
        current, registered = self._progress.current, self._registered[host.id]
        assert current.peer is not None
        while registered < len(self._sampled) and self._sampled[registered][0] <= current.applied:
            task = self._sampled[registered][1]
            registered += 1
            if task in current.peer.machine.tasks:
                waits[task] = 0
                current.peer.wait(task, self._make_waiter(waits, task))
        self._registered[host.id] = registered

    @staticmethod
    def _make_waiter(waits: dict[TaskId, int], task: TaskId) -> Callable[[Task | None], None]:
        def woken(_record: Task | None) -> None:
            waits[task] += 1

        return woken

    def _check(self, host: SimHost, waits: dict[TaskId, int]) -> None:
        peer = self._progress.current.peer
        assert peer is not None
        live = peer.machine.tasks
        for task in [task for task in waits if task not in live]:
            if not waits[task] and not peer.replica.history_complete and peer.find(task) is None:
                continue  # The peer is still fetching the history.
            if (calls := waits.pop(task)) != 1:
                raise Violation(
                    self.name,
                    (
                        f"task {task} ended on peer {host.id}, but the client waiting for it was notified {calls} "
                        "times instead of once"
                    ),
                )
        for task in [task for task, calls in waits.items() if calls and live[task].state not in TERMINAL_STATES]:
            if task not in self._ended:
                raise Violation(
                    self.name, f"a client waiting on peer {host.id} for task {task} was notified before the task ended"
                )
            del waits[task]  # The task ended and was retried within one step.
