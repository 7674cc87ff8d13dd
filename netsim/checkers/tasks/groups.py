"""Check task groups against a model that is computed from the events of their members.

Invariants:
- A group's counters match the outcomes of its members, even after a snapshot restore.
- A group is aborted exactly when the percentage of failed members exceeds the configured tolerance, and its outcome
  reflects that.
- No task joins a group that has ended.
- The number of running members never exceeds the group's concurrency limit.
- After all faults have ended, a group with no unfinished members has ended, unless it still accepts new tasks or is
  waiting for an operator.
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
from quorate.scheduling.model.group import COMPENSATION_STAGE
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId


class GroupModel:
    """The expected state of one group, computed from events."""

    def __init__(self) -> None:
        self.states: dict[TaskId, State] = {}
        """The state of each task in the group, including the tasks that undo (compensate) saga steps."""
        self.compensations: set[TaskId] = set()
        self.compensated = self.failovers = 0
        self.by_peer: dict[str, tuple[int, int]] = {}

    def apply(self, event: TaskEvent, stage: str) -> None:
        self.states[event.task] = event.state
        if stage == COMPENSATION_STAGE:
            self.compensations.add(event.task)
            self.compensated += event.state is State.SUCCEEDED
        elif event.state is State.SUCCEEDED or (event.state is State.FAILED and event.peer):
            succeeded, failed = self.by_peer.get(event.peer, (0, 0))
            has_succeeded = event.state is State.SUCCEEDED
            self.by_peer[event.peer] = (succeeded + has_succeeded, failed + (not has_succeeded))
        self.failovers += event.kind == "requeued"

    def count(self, state: State) -> int:
        return sum(actual is state and task not in self.compensations for task, actual in self.states.items())

    def exceeds(self, tolerance_percent: int) -> bool:
        """Return whether more than the given percentage of members has failed."""
        members = len(self.states) - len(self.compensations)
        return 100 * self.count(State.FAILED) > tolerance_percent * members

    def expected_counts(self) -> dict[str, object]:
        return {
            "members": len(self.states) - len(self.compensations),
            "succeeded": self.count(State.SUCCEEDED),
            "failed": self.count(State.FAILED),
            "cancelled": self.count(State.CANCELLED),
            "compensated": self.compensated,
            "failovers": self.failovers,
            "by_peer": self.by_peer,
            "live": dict(Counter(state for state in self.states.values() if state not in TERMINAL_STATES)),
        }


class GroupCountsChecker:
    name = "group_counts"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log
        self._groups: dict[TaskId, GroupModel] = {}
        self._changed: dict[TaskId, None] = {}
        """The groups that changed since their counters were last checked. The dictionary serves as an ordered set."""

    def step(self, host: SimHost) -> None:
        for _, _, event in self._event_log.new:
            if isinstance(event, GroupEvent):
                if event.kind == "submitted":
                    self._groups[event.group] = GroupModel()
                continue
            options = event.record.options if isinstance(event, TaskEvent) else None
            if options is None or options.group not in self._groups:
                continue
            assert isinstance(event, TaskEvent)
            self._groups[TaskId(options.group)].apply(event, options.stage)
            self._changed[TaskId(options.group)] = None
        if self._changed and host.peer is not None and host.peer.machine.index >= self._event_log.last_index:
            changed, self._changed = self._changed, {}
            for group in changed:
                self._compare(host, group)

    def _compare(self, host: SimHost, group: TaskId) -> None:
        assert host.peer is not None
        groups = host.peer.machine.groups
        record = groups.get(group)
        if record is None:
            return  # The group was purged.
        reported = {
            "members": record.members,
            "succeeded": record.succeeded,
            "failed": record.failed,
            "cancelled": record.cancelled,
            "compensated": record.compensated,
            "failovers": record.failovers,
            "by_peer": record.by_peer,
            "live": dict(groups.live_counts(group)),
        }
        for field, expected in self._groups[group].expected_counts().items():
            if reported[field] != expected:
                raise Violation(
                    self.name,
                    (
                        f"peer {host.id} reports {field}={reported[field]} for group {group}, but the "
                        f"events of the group's tasks imply {expected}"
                    ),
                )

    def end(self) -> None:
        """Check the group counters on every replica, including replicas that were restored from a snapshot."""
        for host in self._world.live():
            if host.peer is not None and host.peer.machine.index >= self._event_log.last_index:
                for group in self._groups:
                    self._compare(host, group)


class GroupOutcomeChecker:
    name = "group_outcome"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log
        self._groups: dict[TaskId, GroupModel] = {}
        self._phases: dict[TaskId, tuple[str, str]] = {}
        """The last reported phase and outcome of each group."""
        self._must_abort: dict[TaskId, str] = {}
        """The groups that must be aborted because too many of their tasks failed.

        Each maps to the error message that the checker raises if the cluster does not abort the group.
        """

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if isinstance(event, GroupEvent):
                self._on_group_event(index, event)
                continue
            options = event.record.options if isinstance(event, TaskEvent) else None
            if options is None or options.group not in self._groups:
                continue
            assert isinstance(event, TaskEvent)
            self._on_member_event(index, TaskId(options.group), event, options.stage)

    def _on_member_event(self, index: int, group: TaskId, event: TaskEvent, stage: str) -> None:
        model = self._groups[group]
        if event.kind == "submitted" and self._phases[group][0] == "ended":
            raise Violation(self.name, f"log entry {index}: task {event.task} joins group {group}, which has ended")
        self._check_aborted(index, group)
        model.apply(event, stage)
        record = find_group(self._world, group)
        is_counted = event.state is State.FAILED and stage != COMPENSATION_STAGE and self._phases[group][0] == "running"
        if is_counted and record is not None and record.mode != "saga":
            tolerance = record.tolerance_percent
            if model.exceeds(tolerance):
                failed = model.count(State.FAILED)
                self._must_abort[group] = (
                    f"group {group} was not aborted, although {failed} failures exceed its tolerance of {tolerance}%"
                )

    def _check_aborted(self, index: int, group: TaskId) -> None:
        """Raise `Violation` if too many of the group's tasks have failed and the cluster has not aborted the group."""
        if group in self._must_abort:
            raise Violation(self.name, f"log entry {index}: {self._must_abort[group]}")

    def _on_group_event(self, index: int, event: GroupEvent) -> None:
        group = event.group
        if event.kind == "submitted":
            self._groups[group] = GroupModel()
        elif group not in self._groups:
            return
        if event.kind == "cancelling":
            self._must_abort.pop(group, None)
        self._check_aborted(index, group)
        record = find_group(self._world, group)
        if record is not None and record.mode != "saga":
            exceeded = self._groups[group].exceeds(record.tolerance_percent)
            if event.kind == "cancelling" and event.outcome == "failed" and not exceeded:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index}: group {group} was aborted, although the percentage of failed "
                        "members is within its tolerance"
                    ),
                )
            if event.kind == "ended":
                self._check_end(index, event, record, exceeded)
        self._phases[group] = (event.phase, event.outcome)

    def _check_end(self, index: int, event: GroupEvent, record: GroupRecord, exceeded: bool) -> None:
        group = event.group
        live = next((task for task, state in self._groups[group].states.items() if state not in TERMINAL_STATES), "")
        if live:
            raise Violation(
                self.name, f"log entry {index}: group {group} ended while its member task {live} was unfinished"
            )
        phase, outcome = self._phases[group]
        remaining_items = record.items - record.items_done
        expected = outcome if phase == "cancelling" else "failed" if exceeded or remaining_items else "done"
        if event.outcome != expected:
            raise Violation(
                self.name, f"log entry {index}: group {group} ended as {event.outcome}, expected {expected}"
            )

    def end(self) -> None:
        """Check that every group with too many failed members was aborted by the end of the run."""
        for group in self._groups:
            self._check_aborted(self._event_log.last_index, group)


class GroupConcurrency:
    name = "group_concurrency"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log
        self._running: dict[TaskId, set[TaskId]] = {}

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, event in self._event_log.tasks:
            options = event.record.options
            if options is None or not options.group:
                continue
            running = self._running.setdefault(TaskId(options.group), set())
            if event.state is not State.RUNNING:
                running.discard(event.task)
                continue
            running.add(event.task)
            record = find_group(self._world, TaskId(options.group))
            if record is not None and 0 < record.max_parallel < len(running):
                raise Violation(
                    self.name,
                    (
                        f"log entry {index}: {len(running)} members of group {options.group} are running; "
                        f"the limit is {record.max_parallel}"
                    ),
                )

    def end(self) -> None:
        """Do nothing. This checker has nothing left to verify when the simulation ends."""


class GroupsFinish(LivenessChecker):
    name = "groups_finish"

    def outstanding(self) -> str:
        for host in self._world.live():
            assert host.peer is not None
            groups = host.peer.machine.groups
            for group in groups.newest(1 << 60):
                is_settled = group.phase in ("ended", "parked") or (group.phase == "running" and group.open)
                if not is_settled and not groups.live_counts(group.id):
                    return (
                        f"group {group.id} is still {group.phase} on peer {host.id}, although it has no "
                        "unfinished members"
                    )
        return ""


def find_group(world: World, group: TaskId) -> GroupRecord | None:
    """Return a task group's record from the replica that has applied the most log entries.

    The record may be newer than the event that is being checked. Its settings are still valid for that event, because a
    group's settings never change.
    """
    states = [host.peer.machine for host in world.hosts.values() if host.peer is not None]
    newest = max(states, key=lambda state: state.index, default=None)
    return None if newest is None else newest.groups.get(group)
