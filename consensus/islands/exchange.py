"""What the peers of an island say to each other: who is there, who runs what, what was done.

Laws:
- A message that is lost is said again, or what it spoke of is offered anew; one that comes twice changes nothing.
- A deed belongs to the outbox that accepted its task. If that is silent for `ORPHANED_S`, who did it keeps it itself.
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
    """The island, as its parts need it."""

    @property
    def active(self) -> bool: ...

    def now(self) -> float: ...

    def handlers(self) -> tuple[str, ...]: ...

    def other_peers(self) -> list[PeerId]:
        """Whom this peer wants to be connected with."""

    def send(self, to: PeerId, message: Message) -> bool: ...

    def is_runnable(self, task: NewTask) -> bool:
        """Still in the outbox, and to be run now."""

    def waiting_task(self, task: TaskId) -> NewTask | None:
        """Of this peer's outbox, if it has not been done."""

    def record_result(self, deed: OfflineResult, durable: Callable[[], None]) -> None: ...


class UnackedResult(NamedTuple):
    """A deed for another peer's outbox."""

    owner: PeerId
    result: OfflineResult
    since: float


class IslandExchange:
    def __init__(self, me: PeerId, life: int, island: ExchangeHost, sight: IslandView, working: OfflineRunner) -> None:
        self.assignments = OutboxAssignments(me)
        self._me = me
        self._incarnation = life
        self._island = island
        self._view = sight
        self._runner = working
        self._assigner = IslandAssigner()
        self._unacked: dict[TaskId, UnackedResult] = {}
        self._request_at = float("-inf")

    @property
    def has_pending_work(self) -> bool:
        """Something is lent, or not yet given back."""
        return bool(self.assignments.active or self._unacked)

    def end(self, now: float) -> None:
        """The cut is over."""
        self._assigner.reset()
        self.assignments.end(now)

    # --- who is there

    def send_heartbeats(self, now: float, *, without_quorum: bool) -> None:
        """Everybody; and what was said in vain is said again."""
        self._assigner.on_capacity_report(self._me)
        sees, handlers, free = tuple(self._view.recent_peers(now)), self._island.handlers(), self._runner.free_slots
        for peer in self._island.other_peers():
            holds = [order.task for order in self._runner.jobs.values() if order.owner == peer]
            holds += [task for task, done in self._unacked.items() if done.owner == peer]
            self._island.send(
                peer, IslandHeartbeat(self._incarnation, without_quorum, sees, free, handlers, tuple(holds))
            )
        self.assignments.requeue_lost(self._view.latest, now)
        for task, done in list(self._unacked.items()):
            if now - done.since > ORPHANED_S:
                del self._unacked[task]
                self._island.record_result(done.result, _noop)
            elif now - done.since > HEARTBEAT_S:
                self._island.send(done.owner, IslandResult(task, done.result))

    def on_heartbeat(self, peer: PeerId, hail: IslandHeartbeat) -> None:
        self._view.on_heartbeat(peer, hail, self._island.now())
        self._assigner.on_capacity_report(peer)
        for task_id in hail.holds:
            # Also what an earlier life of this peer has lent.
            task = self._island.waiting_task(task_id)
            if task is not None:
                self.assignments.adopt(task, peer, hail.incarnation, self._island.now())

    # --- who runs what

    def request_assignments(self, now: float) -> None:
        """What the outbox of this peer would have run."""
        sought = self.assignments.unassigned(self._island.is_runnable)
        if not sought:
            return
        leader = self._view.members(now)[0]
        if leader == self._me:
            self.on_assignment_reply(leader, AssignmentReply(self._assign(self._me, sought)))
        elif now >= self._request_at:
            self._request_at = now + HEARTBEAT_S
            self._island.send(leader, AssignmentRequest(sought))

    def on_assignment_request(self, owner: PeerId, message: AssignmentRequest) -> None:
        if self._island.active and self._view.members(self._island.now())[0] == self._me:
            self._island.send(owner, AssignmentReply(self._assign(owner, message.tasks)))

    def _assign(self, owner: PeerId, wanted: tuple[UnassignedTask, ...]) -> dict[TaskId, PeerId]:
        rooms = {self._me: RunnerCapacity(self._runner.free_slots, self._island.handlers())}
        for peer in self._view.members(self._island.now()):
            if peer != self._me:
                hail = self._view.latest[peer].heartbeat
                rooms[peer] = RunnerCapacity(hail.free_slots, hail.handlers)
        return self._assigner.assign(owner, wanted, rooms)

    def on_assignment_reply(self, _leader: PeerId, message: AssignmentReply) -> None:
        if not self._island.active:
            return
        now = self._island.now()
        lives = {
            peer: self._view.latest[peer].heartbeat.incarnation for peer in self._view.members(now) if peer != self._me
        }
        for loan in self.assignments.assign(message.runners, {**lives, self._me: self._incarnation}, now):
            if loan.runner == self._me:
                self._runner.enqueue(job_for(self._me, loan.task))
            else:
                self._island.send(loan.runner, AssignTask(loan.task))

    def on_assign(self, owner: PeerId, message: AssignTask) -> None:
        if self._island.active and message.task.id not in self._unacked:
            self._runner.enqueue(job_for(owner, message.task))

    # --- what was done

    def report_result(self, owner: PeerId, task: NewTask, deed: OfflineResult | None) -> None:
        """By the workers of this peer, for an outbox."""
        if owner == self._me:
            self._accept_result(task.id, deed, _noop)
            return
        if deed is not None:
            self._unacked[task.id] = UnackedResult(owner, deed, self._island.now())
        self._island.send(owner, IslandResult(task.id, deed))

    def on_result(self, runner: PeerId, message: IslandResult) -> None:
        self._accept_result(message.task, message.result, lambda: self._acknowledge(runner, message.task))

    def _acknowledge(self, runner: PeerId, task: TaskId) -> None:
        self._island.send(runner, IslandResultAck(task))

    def on_result_ack(self, _owner: PeerId, message: IslandResultAck) -> None:
        self._unacked.pop(message.task, None)

    def _accept_result(self, task: TaskId, deed: OfflineResult | None, durable: Callable[[], None]) -> None:
        if deed is None:
            self.assignments.requeue(task)
            return

        def written() -> None:
            self.assignments.complete(task)
            durable()

        self._island.record_result(deed, written)


def _noop() -> None:
    """Nobody waits for it."""
