"""Groups: what is told of them is what has become of their members.

Laws (each reckoned anew, from the story):
- The counts a state tells of a group are those of its members' ends, wherever it was restored from.
- A group is called off for its failures when more have failed than it tolerates, at that very moment, and not before;
  its outcome says what has become of it. Nobody joins a group that has ended.
- No more members run at once than it allows.
- When all is healed, no group whose members have all ended goes on: only those that are open, or wait for a person.
"""

from collections import Counter

from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.protocol.events import GroupEvent, TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

COMPENSATION = "compensation"


class GroupModel:
    """One group, as the story has it."""

    def __init__(self) -> None:
        self.states: dict[TaskId, State] = {}
        """Of members and compensations."""
        self.compensations: set[TaskId] = set()
        self.compensated = self.failovers = 0
        self.by_peer: dict[str, tuple[int, int]] = {}

    def apply(self, event: TaskEvent, stage: str) -> None:
        self.states[event.task] = event.state
        if stage == COMPENSATION:
            self.compensations.add(event.task)
            self.compensated += event.state is State.SUCCEEDED
        elif event.state is State.SUCCEEDED or (event.state is State.FAILED and event.peer):
            well, badly = self.by_peer.get(event.peer, (0, 0))
            has_succeeded = event.state is State.SUCCEEDED
            self.by_peer[event.peer] = (well + has_succeeded, badly + (not has_succeeded))
        self.failovers += event.kind == "requeued"

    def count(self, state: State) -> int:
        return sum(each is state and task not in self.compensations for task, each in self.states.items())

    def exceeds(self, tolerance_percent: int) -> bool:
        """More than so many in a hundred have failed."""
        members = len(self.states) - len(self.compensations)
        return 100 * self.count(State.FAILED) > tolerance_percent * members

    def expected_counts(self) -> dict[str, object]:
        return {
            "members": len(self.states) - len(self.compensations),
            "succeeded": self.count(State.SUCCEEDED),
            "failed": self.count(State.FAILED),
            "cancelled": self.count(State.CANCELLED),
            "undone": self.compensated,
            "failovers": self.failovers,
            "by_peer": self.by_peer,
            "live": dict(Counter(state for state in self.states.values() if state not in TERMINAL_STATES)),
        }


class GroupCountsChecker:
    name = "group_counts"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog) -> None:
        self._world = world
        self._event_log = story
        self._groups: dict[TaskId, GroupModel] = {}
        self._changed: dict[TaskId, None] = {}
        """In the order of their changes."""

    def step(self, machine: SimHost) -> None:
        for _, _, event in self._event_log.new:
            if isinstance(event, GroupEvent):
                if event.kind == "submitted":
                    self._groups[event.group] = GroupModel()
                continue
            terms = event.record.options if isinstance(event, TaskEvent) else None
            if terms is None or terms.group not in self._groups:
                continue
            assert isinstance(event, TaskEvent)
            self._groups[TaskId(terms.group)].apply(event, terms.stage)
            self._changed[TaskId(terms.group)] = None
        if self._changed and machine.peer is not None and machine.peer.machine.index >= self._event_log.last_index:
            changed, self._changed = self._changed, {}
            for group in changed:
                self._compare(machine, group)

    def _compare(self, machine: SimHost, group: TaskId) -> None:
        assert machine.peer is not None
        groups = machine.peer.machine.groups
        record = groups.get(group)
        if record is None:
            return  # it was forgotten
        told = {
            "members": record.members,
            "succeeded": record.succeeded,
            "failed": record.failed,
            "cancelled": record.cancelled,
            "undone": record.compensated,
            "failovers": record.failovers,
            "by_peer": record.by_peer,
            "live": dict(groups.live_counts(group)),
        }
        for what, expected in self._groups[group].expected_counts().items():
            if told[what] != expected:
                raise Violation(
                    self.name, f"{machine.id} tells {what} {told[what]} of group {group}; the story has {expected}"
                )

    def end(self) -> None:
        """Also of states that were restored meanwhile."""
        for machine in self._world.live():
            if machine.peer is not None and machine.peer.machine.index >= self._event_log.last_index:
                for group in self._groups:
                    self._compare(machine, group)


class GroupOutcomeChecker:
    name = "group_outcome"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog) -> None:
        self._world = world
        self._event_log = story
        self._groups: dict[TaskId, GroupModel] = {}
        self._phases: dict[TaskId, tuple[str, str]] = {}
        """Phase and outcome as last told."""
        self._must_abort: dict[TaskId, str] = {}
        """Groups that have to be called off now, and why."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if isinstance(event, GroupEvent):
                self._on_group_event(at, event)
                continue
            terms = event.record.options if isinstance(event, TaskEvent) else None
            if terms is None or terms.group not in self._groups:
                continue
            assert isinstance(event, TaskEvent)
            self._on_member_event(at, TaskId(terms.group), event, terms.stage)

    def _on_member_event(self, at: int, group: TaskId, event: TaskEvent, stage: str) -> None:
        counted = self._groups[group]
        if event.kind == "submitted" and self._phases[group][0] == "ended":
            raise Violation(self.name, f"entry {at}: {event.task} joins group {group}, which has ended")
        self._check_aborted(at, group)
        counted.apply(event, stage)
        described = find_group(self._world, group)
        is_counted = event.state is State.FAILED and stage != COMPENSATION and self._phases[group][0] == "running"
        if is_counted and described is not None and described.mode != "saga":
            tolerance = described.tolerance_percent
            if counted.exceeds(tolerance):
                failed = counted.count(State.FAILED)
                self._must_abort[group] = f"group {group} goes on, and {failed} have failed, more than {tolerance} %"

    def _check_aborted(self, at: int, group: TaskId) -> None:
        """What should have been told before anything else of this group."""
        if group in self._must_abort:
            raise Violation(self.name, f"entry {at}: {self._must_abort[group]}")

    def _on_group_event(self, at: int, event: GroupEvent) -> None:
        group = event.group
        if event.kind == "submitted":
            self._groups[group] = GroupModel()
        elif group not in self._groups:
            return
        if event.kind == "cancelling":
            self._must_abort.pop(group, None)
        self._check_aborted(at, group)
        described = find_group(self._world, group)
        if described is not None and described.mode != "saga":
            beyond = self._groups[group].exceeds(described.tolerance_percent)
            if event.kind == "cancelling" and event.outcome == "failed" and not beyond:
                raise Violation(self.name, f"entry {at}: group {group} is called off, and tolerates what has failed")
            if event.kind == "ended":
                self._check_end(at, event, described, beyond)
        self._phases[group] = (event.phase, event.outcome)

    def _check_end(self, at: int, event: GroupEvent, described: GroupRecord, beyond: bool) -> None:
        group = event.group
        live = next((task for task, state in self._groups[group].states.items() if state not in TERMINAL_STATES), "")
        if live:
            raise Violation(self.name, f"entry {at}: group {group} has ended while {live} lives")
        phase, outcome = self._phases[group]
        left = described.items - described.items_done
        expected = outcome if phase == "cancelling" else "failed" if beyond or left else "done"
        if event.outcome != expected:
            raise Violation(self.name, f"entry {at}: group {group} has ended as {event.outcome}, and is {expected}")

    def end(self) -> None:
        """Every event has been judged, but for what should have followed the last."""
        for group in self._groups:
            self._check_aborted(self._event_log.last_index, group)


class GroupConcurrency:
    name = "group_parallel"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog) -> None:
        self._world = world
        self._event_log = story
        self._running: dict[TaskId, set[TaskId]] = {}

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, event in self._event_log.tasks:
            terms = event.record.options
            if terms is None or not terms.group:
                continue
            running = self._running.setdefault(TaskId(terms.group), set())
            if event.state is not State.RUNNING:
                running.discard(event.task)
                continue
            running.add(event.task)
            described = find_group(self._world, TaskId(terms.group))
            if described is not None and 0 < described.max_parallel < len(running):
                raise Violation(
                    self.name,
                    f"entry {at}: {len(running)} of group {terms.group} run at once; {described.max_parallel} may",
                )

    def end(self) -> None:
        """Every grant has been judged."""


class GroupsFinish(LivenessChecker):
    name = "group_ends"

    def outstanding(self) -> str:
        for machine in self._world.live():
            assert machine.peer is not None
            groups = machine.peer.machine.groups
            for group in groups.newest(1 << 60):
                is_over = group.phase in ("ended", "parked") or (group.phase == "running" and group.open)
                if not is_over and not groups.live_counts(group.id):
                    return f"group {group.id} is {group.phase} on {machine.id}, and nothing of it lives"
        return ""


def find_group(world: World, group: TaskId) -> GroupRecord | None:
    """As the state tells it that has come furthest. What was asked of a group never changes."""
    states = [machine.peer.machine for machine in world.hosts.values() if machine.peer is not None]
    furthest = max(states, key=lambda state: state.index, default=None)
    return None if furthest is None else furthest.groups.get(group)
