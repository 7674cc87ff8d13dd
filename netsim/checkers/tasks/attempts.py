"""Attempts: fences rise, and a task has one holder at a time.

Laws:
- Every grant in the order of the log bears a fence greater than all before; what really ran, ran under such fences.
- A task is granted to an open session, and only when no attempt of it is running. An attempt ends by the word of its
  holder, by its own time limit, by cancellation, or in the very entry in which its holder's session ends.
"""

from quorate.consensus.protocol.events import SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId

SessionKey = tuple[str, int]
"""(peer, incarnation)."""
LOST = ("requeued", "quarantined")
"""How an attempt ends with its holder's session."""


class IncreasingFences:
    name = "rising_fences"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog) -> None:
        self._world = world
        self._event_log = story
        self._highest = 0

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, event in self._event_log.tasks:
            if event.kind != "running":
                continue
            if event.fence <= self._highest:
                raise Violation(
                    self.name,
                    f"entry {at} grants {event.task} under fence {event.fence}; {self._highest} was given out before",
                )
            self._highest = event.fence

    def end(self) -> None:
        """What really ran: attempts of a task, in order, under fences that rise."""
        fences: dict[TaskId, dict[int, int]] = {}
        for ran in self._world.finished_attempts:
            other = fences.setdefault(ran.task, {}).setdefault(ran.attempt, ran.fence)
            if other != ran.fence:
                raise Violation(
                    self.name, f"attempt {ran.attempt} of task {ran.task} ran under fences {other} and {ran.fence}"
                )
        for task, by_attempt in fences.items():
            ordered = [fence for _, fence in sorted(by_attempt.items())]
            if ordered != sorted(set(ordered)):
                raise Violation(self.name, f"fences of task {task} do not rise: {ordered}")


class OneHolder:
    name = "one_holder"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog) -> None:
        self._event_log = story
        self._open: set[SessionKey] = set()
        self._holder: dict[TaskId, SessionKey] = {}

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        if not self._event_log.new:
            return
        lost: list[tuple[int, TaskId, SessionKey]] = []
        ended: set[tuple[int, SessionKey]] = set()
        for at, _, event in self._event_log.new:
            if isinstance(event, SessionEvent):
                self._on_session_event(at, event, ended)
            elif not isinstance(event, TaskEvent):
                continue
            elif event.kind == "running":
                self._check_grant(at, event)
            elif event.task in self._holder and event.state is not State.RUNNING:
                holder = self._holder.pop(event.task)
                if event.kind in LOST:
                    lost.append((at, event.task, holder))
        for at, task, holder in lost:
            if (at, holder) not in ended:
                raise Violation(
                    self.name, f"entry {at} takes {task} from {holder[0]} as lost, whose session goes on in that entry"
                )

    def _on_session_event(self, at: int, event: SessionEvent, ended: set[tuple[int, SessionKey]]) -> None:
        session = (event.peer, event.incarnation)
        if event.kind == "opened":
            self._open.add(session)
        elif event.kind != "renewed":
            self._open.discard(session)
            ended.add((at, session))

    def _check_grant(self, at: int, event: TaskEvent) -> None:
        session = (event.peer, event.incarnation)
        holder = self._holder.get(event.task)
        if holder is not None:
            raise Violation(
                self.name,
                f"entry {at} grants {event.task} to {event.peer} while {holder[0]} holds it under a lease",
            )
        if session not in self._open:
            raise Violation(self.name, f"entry {at} grants {event.task} to {event.peer}, whose session is not open")
        self._holder[event.task] = session

    def end(self) -> None:
        """Every grant has been judged."""
