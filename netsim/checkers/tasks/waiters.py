"""No waiter sleeps on (promise 7 for who waits).

Law: whoever waits on a peer for a task is called once, in the very step in which that peer's own state has the task
ended: by an entry, or inside an installed snapshot.
"""

from collections.abc import Callable

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

SAMPLE_EVERY = 4
"""One in so many accepted tasks is waited for, on every peer."""


class WaitersWoken:
    name = "waiters_woken"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker, story: MergedEventLog) -> None:
        self._progress = progress
        self._event_log = story
        self._number = 0
        self._waits: dict[str, dict[TaskId, int]] = {}
        """How often each waiter was called, by machine."""
        self._sampled: list[tuple[int, TaskId]] = []
        """With the entry that accepted it."""
        self._registered: dict[str, int] = {}
        """How many of those have been looked at, by machine."""
        self._ended: set[TaskId] = set()
        """Tasks that have ended at some time, whatever came after."""

    def step(self, machine: SimHost) -> None:
        now = self._progress.current
        if now.restarted or machine.id not in self._waits:
            self._waits[machine.id] = {}
            self._registered[machine.id] = len(self._sampled)
        waits = self._waits[machine.id]
        if waits and now.applied != now.applied_before:
            self._check(machine, waits)
        for at, event in self._event_log.tasks:
            if event.kind == "submitted":
                self._number += 1
                if self._number % SAMPLE_EVERY == 0:
                    self._sampled.append((at, event.task))
            elif event.state in TERMINAL_STATES:
                self._ended.add(event.task)
        if self._registered[machine.id] < len(self._sampled):
            self._register_waiters(machine, waits)

    def _register_waiters(self, machine: SimHost, waits: dict[TaskId, int]) -> None:
        """For what this peer has come to know."""
        now, asked = self._progress.current, self._registered[machine.id]
        assert now.peer is not None
        while asked < len(self._sampled) and self._sampled[asked][0] <= now.applied:
            task = self._sampled[asked][1]
            asked += 1
            if task in now.peer.machine.tasks:
                waits[task] = 0
                now.peer.wait(task, self._make_waiter(waits, task))
        self._registered[machine.id] = asked

    @staticmethod
    def _make_waiter(waits: dict[TaskId, int], task: TaskId) -> Callable[[Task], None]:
        def woken(_record: Task) -> None:
            waits[task] += 1

        return woken

    def _check(self, machine: SimHost, waits: dict[TaskId, int]) -> None:
        peer = self._progress.current.peer
        assert peer is not None
        live = peer.machine.tasks
        for task in [task for task in waits if task not in live]:
            calls = waits.pop(task)
            if calls != 1:
                raise Violation(
                    self.name, f"task {task} has ended on {machine.id}; who waited there was called {calls} times"
                )
        for task in [task for task, calls in waits.items() if calls and live[task].state not in TERMINAL_STATES]:
            if task not in self._ended:
                raise Violation(self.name, f"who waited on {machine.id} for task {task} was called before its end")
            del waits[task]  # it has ended, and has got a fresh round within the same step

    def end(self) -> None:
        """Every end has been judged."""
