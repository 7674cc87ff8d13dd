"""Check that fencing tokens increase and that a task is assigned to one peer at a time.

Invariants:
- Each assignment of a task has a higher fencing token than all earlier assignments, and the handler runs with that
  token.
- A task is assigned only to a peer with an open session, and only while none of its attempts is running.
- An attempt ends when its peer reports an outcome, when it times out or is cancelled, or when its peer's session ends.
- A claim that is withdrawn never starts a handler.
- A task's attempt number never decreases.
"""

from quorate.consensus.protocol.events import SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId

SessionKey = tuple[str, int]
"""Identifies a peer's session by the peer ID and its incarnation, which increases at every restart."""
LOST = ("requeued", "quarantined")
"""Event kinds for an attempt that ended because its peer's session ended."""


class IncreasingFences(Checker):
    name = "increasing_fences"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log
        self._highest = 0

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, event in self._event_log.tasks:
            if event.kind != "running":
                continue
            if event.fence <= self._highest:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} starts task {event.task} with fencing token {event.fence}, "
                        f"but fencing token {self._highest} was already issued"
                    ),
                )
            self._highest = event.fence

    def end(self) -> None:
        """Check that each task's handler ran with a higher fencing token on every new attempt."""
        fences: dict[TaskId, dict[int, int]] = {}
        for finished in self._world.finished_attempts:
            other = fences.setdefault(finished.task, {}).setdefault(finished.attempt, finished.fence)
            if other != finished.fence:
                raise Violation(
                    self.name,
                    (
                        f"attempt {finished.attempt} of task {finished.task} ran with two different fencing "
                        f"tokens: {other} and {finished.fence}"
                    ),
                )
        for task, by_attempt in fences.items():
            ordered = [fence for _, fence in sorted(by_attempt.items())]
            if ordered != sorted(set(ordered)):
                raise Violation(self.name, f"the fencing tokens of task {task} do not increase: {ordered}")


class IncreasingAttempts(Checker):
    name = "increasing_attempts"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog) -> None:
        self._event_log = event_log
        self._highest: dict[tuple[TaskId, int], int] = {}
        """By task ID and submission number, because an outbox can submit an ID again after its task was purged."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, event in self._event_log.tasks:
            key = event.task, event.record.seq
            highest = self._highest[key] = max(self._highest.get(key, 0), event.attempt)
            # The record shows a change that follows the event in the same log entry.
            lowest = min(event.attempt, event.record.attempt if event.kind == "withdrawn" else highest)
            if lowest < highest:
                text = f"log entry {index} lowers the attempt of task {event.task} from {highest} to {lowest}"
                raise Violation(self.name, text)


class OneHolder(Checker):
    name = "one_holder"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog) -> None:
        self._event_log = event_log
        self._open: set[SessionKey] = set()
        self._holder: dict[TaskId, SessionKey] = {}

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        if not self._event_log.new:
            return
        lost: list[tuple[int, TaskId, SessionKey]] = []
        ended: set[tuple[int, SessionKey]] = set()
        for index, _, event in self._event_log.new:
            if isinstance(event, SessionEvent):
                self._on_session_event(index, event, ended)
            elif not isinstance(event, TaskEvent):
                continue
            elif event.kind == "running":
                self._check_grant(index, event)
            elif event.task in self._holder and event.state is not State.RUNNING:
                holder = self._holder.pop(event.task)
                if event.kind in LOST:
                    lost.append((index, event.task, holder))
        for index, task, holder in lost:
            if (index, holder) not in ended:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} marks the attempt of task {task} on peer {holder[0]} as lost, "
                        "although that peer's session has not ended"
                    ),
                )

    def _on_session_event(self, index: int, event: SessionEvent, ended: set[tuple[int, SessionKey]]) -> None:
        session = (event.peer, event.incarnation)
        if event.kind == "opened":
            self._open.add(session)
        elif event.kind != "renewed":
            self._open.discard(session)
            ended.add((index, session))

    def _check_grant(self, index: int, event: TaskEvent) -> None:
        session = (event.peer, event.incarnation)
        holder = self._holder.get(event.task)
        if holder is not None:
            raise Violation(
                self.name,
                (
                    f"log entry {index} assigns task {event.task} to peer {event.peer} while peer {holder[0]} "
                    "holds it under a lease"
                ),
            )
        if session not in self._open:
            raise Violation(
                self.name,
                f"log entry {index} assigns task {event.task} to peer {event.peer}, whose session is not open",
            )
        self._holder[event.task] = session


class WithdrawnNeverStarted(Checker):
    name = "withdrawn_never_started"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log
        self._withdrawn: set[int] = set()
        self._started: set[int] = set()
        self._starts_read = 0

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for _, event in self._event_log.tasks:
            if event.kind == "withdrawn":
                self._withdrawn.add(event.fence)
                self._read_starts()
                self._check(event.task, event.peer, event.fence)

    def end(self) -> None:
        self._read_starts()

    def _read_starts(self) -> None:
        for start in self._world.started_attempts[self._starts_read :]:
            self._started.add(start.attempt.fence)
            self._check(start.attempt.task, start.peer, start.attempt.fence)
        self._starts_read = len(self._world.started_attempts)

    def _check(self, task: TaskId, peer: str, fence: int) -> None:
        if fence in self._started and fence in self._withdrawn:
            raise Violation(
                self.name,
                f"peer {peer} started task {task} with fencing token {fence}, although that claim was withdrawn",
            )
