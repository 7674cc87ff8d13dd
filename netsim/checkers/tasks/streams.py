"""What followers of the event stream and late waiters are told.

Laws:
- A follower reads every event of the cluster's story once and in its order, on whichever peer it goes on; or a gap is
  said where some are missing.
- Who waits for a task is told once, of an end that the story knows; also who comes back long after, anywhere.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import GAP, ClientRecord, ObservedStream
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

EventPosition = tuple[int, int]
"""Of an event: (log index, n-th of the entry)."""
BEGINNING = (0, 0)
"""Before every event."""
CATCH_UP_S = 5.0
"""By then a follower has read what there is, once nothing is in its way."""
LATE_WAITS = 50
"""Tasks that are asked for again at the very end, on every peer."""


class EveryEventOnce(LivenessChecker):
    name = "every_event_once"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog, record: ClientRecord) -> None:
        super().__init__(world)
        self._event_log = story
        self._record = record
        self._next: dict[EventPosition, EventPosition] = {}
        """Of each event of the story, the one that follows it."""
        self._last = BEGINNING
        self._last_event_at = 0.0
        self._checked: dict[int, int] = {}
        """How much of what each follower read has been judged."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, n, _ in self._event_log.new:
            self._next[self._last] = (at, n)
            self._last = (at, n)
        self._last_event_at = self._world.now
        self._check()

    def _check(self) -> None:
        for number, followed in enumerate(self._record.streams):
            judged = self._checked.get(number, 0)
            if judged < len(followed.events):
                self._checked[number] = len(followed.events)
                for place in range(judged, len(followed.events)):
                    self._check_event(number, followed, place)

    def _check_event(self, number: int, followed: ObservedStream, place: int) -> None:
        told = followed.events[place]
        if told is GAP:
            return
        at, n, gist = told
        known = self._event_log.events_at(at)
        if known is not None and (n >= len(known) or known[n] != gist):
            raise Violation(self.name, f"follower {number} read as event {at}.{n}: {gist}, which nobody tells")
        before = followed.events[place - 1] if place else (*BEGINNING, gist)
        if before is GAP:
            before = next((each for each in reversed(followed.events[:place]) if each is not GAP), (*BEGINNING, gist))
            if (at, n) <= before[:2]:
                raise Violation(self.name, f"follower {number} read event {at}.{n} after {before[0]}.{before[1]}")
            return
        expected = self._next.get(before[:2])
        if (at, n) != expected:
            raise Violation(
                self.name,
                f"follower {number} read event {at}.{n} after {before[0]}.{before[1]}, and no gap was said;"
                f" what comes next is {_format_position(expected)}",
            )

    def outstanding(self) -> str:
        for number, followed in enumerate(self._record.streams):
            following = self._next.get(followed.position)
            if following is not None and not (followed.events and followed.events[-1] is GAP):
                at, n = followed.position
                return f"follower {number} has read up to event {at}.{n} and not {_format_position(following)}"
        return ""

    def end(self) -> None:
        self._check()
        if self._world.now > self._last_event_at + CATCH_UP_S:
            super().end()


def _format_position(address: EventPosition | None) -> str:
    return "nothing" if address is None else f"{address[0]}.{address[1]}"


class WaitResults(LivenessChecker):
    name = "told_the_end"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog, record: ClientRecord) -> None:
        super().__init__(world)
        self._event_log = story
        self._record = record
        self._ends: dict[TaskId, list[tuple[str, int, int]]] = {}

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for _, event in self._event_log.tasks:
            if event.state in TERMINAL_STATES:
                self._ends.setdefault(event.task, []).append(_outcome_of(event.record))

    def end(self) -> None:
        """Whoever was told, and whoever comes back now."""
        for waited in self._record.waits:
            if waited.calls > 1:
                raise Violation(
                    self.name, f"who waited on {waited.peer} for {waited.task} was told {waited.calls} times"
                )
            if waited.record is not None and _outcome_of(waited.record) not in self._ends.get(waited.task, []):
                raise Violation(
                    self.name,
                    f"who waited on {waited.peer} for {waited.task} was told that it {waited.record.state}"
                    f" under fence {waited.record.fence}, which is none of its ends: {self._ends.get(waited.task)}",
                )
        for task in list(dict.fromkeys(waited.task for waited in self._record.waits))[-LATE_WAITS:]:
            self._check_late_wait(task)

    def _check_late_wait(self, task: TaskId) -> None:
        for machine in self._world.live():
            assert machine.peer is not None
            told: list[Task] = []
            machine.peer.wait(task, told.append)()
            if task in self._record.purge_requested:
                continue
            if task in self._ends and [_outcome_of(each) for each in told] != self._ends[task][-1:]:
                raise Violation(self.name, f"who comes back late to {machine.id} for {task} is told {told}")


def _outcome_of(record: Task) -> tuple[str, int, int]:
    return str(record.state), record.fence, record.end_seq
