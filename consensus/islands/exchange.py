"""The protocol between the peers of a minority partition: heartbeats, task assignments and results.

Invariants:

- A lost message is resent or its task is reassigned. Duplicate messages have no effect.
- A result is stored by the peer whose outbox accepted the task. If that peer does not acknowledge it within
  `ORPHANED_S`, the peer that ran the task stores it.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from quorate.consensus.islands.assigner import IslandAssigner, RunnerCapacity
from quorate.consensus.islands.assignments import OutboxAssignments
from quorate.consensus.islands.runner import OfflineRunner, job_for
from quorate.consensus.islands.view import HEARTBEAT_S, IslandView
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.messages import (
    AssignmentReply,
    AssignmentRequest,
    AssignTask,
    IslandHeartbeat,
    IslandResult,
    IslandResultAck,
    Message,
    UnassignedTask,
)
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import NewTask, TaskId

ORPHANED_S = 10.0


class ExchangeHost(Protocol):
    """The interface through which this protocol uses the peer's minority partition mode (`Island`)."""

    @property
    def active(self) -> bool: ...

    def now(self) -> float: ...

    def handlers(self) -> tuple[str, ...]:
        """Return the handlers that this peer offers to run. A paused peer offers none."""

    def other_peers(self) -> list[PeerId]:
        """Return the peers that should receive heartbeats."""

    def send(self, to: PeerId, message: Message) -> bool: ...

    def is_runnable(self, task: NewTask) -> bool:
        """Return whether a task is still in the outbox and can run now."""

    def rejecting_peers(self, handler: str, args: bytes) -> tuple[PeerId, ...]:
        """Return the peers that must not get a task, because another peer's handler accepts its arguments."""

    def waiting_task(self, task: TaskId) -> NewTask | None:
        """Return a task from this peer's outbox, unless it already has a result."""

    def can_record_result(self) -> bool:
        """Return whether the offline log has space for another result."""

    def record_result(self, result: OfflineResult, on_durable: Callable[[], None]) -> None: ...


class UnackedResult(NamedTuple):
    """A task result that was sent to the peer that accepted the task, and that has not been acknowledged yet."""

    owner: PeerId
    result: OfflineResult
    since: float


class IslandExchange:
    def __init__(
        self, me: PeerId, incarnation: int, island: ExchangeHost, view: IslandView, runner: OfflineRunner
    ) -> None:
        self.assignments = OutboxAssignments(me)
        self._me = me
        self._incarnation = incarnation
        self._island = island
        self._view = view
        self._runner = runner
        self._assigner = IslandAssigner()
        self._unacked: dict[TaskId, UnackedResult] = {}
        self._request_at = float("-inf")

    @property
    def has_pending_work(self) -> bool:
        """Whether any assignment or acknowledgement is outstanding."""
        return bool(self.assignments.active or self._unacked)

    def end(self, now: float) -> None:
        """Stop assigning tasks because the network partition has healed."""
        self._assigner.reset()
        self.assignments.end(now)

    # --- heartbeats

    def send_heartbeats(self, now: float, *, without_quorum: bool) -> None:
        """Send a heartbeat to every peer, requeue lost assignments and resend unacknowledged results."""
        self._assigner.on_capacity_report(self._me)
        sees, handlers, free = tuple(self._view.recent_peers(now)), self._island.handlers(), self._runner.free_slots
        for peer in self._island.other_peers():
            holds = [job.task for job in self._runner.jobs.values() if job.owner == peer]
            holds += [task for task, unacked in self._unacked.items() if unacked.owner == peer]
            self._island.send(
                peer, IslandHeartbeat(self._incarnation, without_quorum, sees, free, handlers, tuple(holds))
            )
        self.assignments.requeue_lost(self._view.latest, now)
        for task, unacked in list(self._unacked.items()):
            if now - unacked.since > ORPHANED_S:
                del self._unacked[task]
                self._island.record_result(unacked.result, _noop)
            elif now - unacked.since > HEARTBEAT_S:
                self._island.send(unacked.owner, IslandResult(task, unacked.result))

    def on_heartbeat(self, peer: PeerId, heartbeat: IslandHeartbeat) -> None:
        self._view.on_heartbeat(peer, heartbeat, self._island.now())
        self._assigner.on_capacity_report(peer)
        for task_id in heartbeat.holds:
            # This also recovers assignments that were made before this peer restarted.
            task = self._island.waiting_task(task_id)
            if task is not None:
                self.assignments.adopt(task, peer, heartbeat.incarnation, self._island.now())

    # --- assignments

    def request_assignments(self, now: float) -> None:
        """Ask the leader of the minority partition to assign the runnable tasks in this peer's outbox."""
        unassigned = self.assignments.unassigned(self._island.is_runnable, self._island.rejecting_peers)
        if not unassigned:
            return
        leader = self._view.members(now)[0]
        if leader == self._me:
            self.on_assignment_reply(leader, AssignmentReply(self._assign(self._me, unassigned)))
        elif now >= self._request_at:
            self._request_at = now + HEARTBEAT_S
            self._island.send(leader, AssignmentRequest(unassigned))

    def on_assignment_request(self, owner: PeerId, message: AssignmentRequest) -> None:
        if self._island.active and self._view.members(self._island.now())[0] == self._me:
            self._island.send(owner, AssignmentReply(self._assign(owner, message.tasks)))

    def _assign(self, owner: PeerId, tasks: tuple[UnassignedTask, ...]) -> dict[TaskId, PeerId]:
        capacities = {self._me: RunnerCapacity(self._runner.free_slots, self._island.handlers())}
        for peer in self._view.members(self._island.now()):
            if peer != self._me:
                heartbeat = self._view.latest[peer].heartbeat
                capacities[peer] = RunnerCapacity(heartbeat.free_slots, heartbeat.handlers)
        return self._assigner.assign(owner, tasks, capacities)

    def on_assignment_reply(self, _leader: PeerId, message: AssignmentReply) -> None:
        if not self._island.active:
            return
        now = self._island.now()
        incarnations = {
            peer: self._view.latest[peer].heartbeat.incarnation for peer in self._view.members(now) if peer != self._me
        }
        for assignment in self.assignments.assign(message.runners, {**incarnations, self._me: self._incarnation}, now):
            if assignment.runner == self._me:
                self._runner.enqueue(job_for(self._me, assignment.task))
            else:
                self._island.send(assignment.runner, AssignTask(assignment.task))

    def on_assign(self, owner: PeerId, message: AssignTask) -> None:
        # The owner reassigns a task that this peer's heartbeats do not list.
        can_run = self._island.active and message.task.handler in self._island.handlers()
        if can_run and message.task.id not in self._unacked and self._runner.free_slots:
            self._runner.enqueue(job_for(owner, message.task))

    # --- results

    def report_result(self, owner: PeerId, task: NewTask, result: OfflineResult | None) -> None:
        """Deliver the result of a task that ran on this peer to the peer that accepted the task."""
        if owner == self._me:
            self._accept_result(task.id, result, _noop)
            return
        if result is not None:
            self._unacked[task.id] = UnackedResult(owner, result, self._island.now())
        self._island.send(owner, IslandResult(task.id, result))

    def on_result(self, runner: PeerId, message: IslandResult) -> None:
        if message.result is not None and not self._island.can_record_result():
            return  # Without an acknowledgement, the runner stores the result itself.
        self._accept_result(message.task, message.result, lambda: self._acknowledge(runner, message.task))

    def _acknowledge(self, runner: PeerId, task: TaskId) -> None:
        self._island.send(runner, IslandResultAck(task))

    def on_result_ack(self, _owner: PeerId, message: IslandResultAck) -> None:
        self._unacked.pop(message.task, None)

    def _accept_result(self, task: TaskId, result: OfflineResult | None, on_durable: Callable[[], None]) -> None:
        if result is None:
            self.assignments.requeue(task)
            return

        def written() -> None:
            self.assignments.complete(task)
            on_durable()

        self._island.record_result(result, written)


def _noop() -> None:
    """Do nothing."""
