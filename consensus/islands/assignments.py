"""Track which peer runs each task of this peer's outbox during a network partition.

The outbox stores the tasks that were submitted without a quorum. A runner is the peer that runs one of them.

Invariants:

- An outbox entry stays on the peer that accepted it. The runner returns a result or reports that it did not finish.
- A task is reassigned if its runner goes silent, restarts or stops listing the task in its heartbeats.
- Tasks with dependencies, start times, expiry, resource requests, placement constraints or throttles do not run until
  the quorum returns.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from quorate.consensus.execution.attempts import can_run_offline
from quorate.consensus.islands.assigner import DUPLICATE
from quorate.consensus.islands.view import HEARTBEAT_TIMEOUT_S, LastHeartbeat
from quorate.consensus.protocol.messages import MAX_UNASSIGNED, UnassignedTask
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.policy.priority import LocalQueue

DUPLICATE_HOLD_S = 10.0
"""How long a duplicate task stays in the outbox after a network partition heals.

If two peers accepted tasks with the same idempotency key, only one of the tasks was run. Delaying the other one lets
the result reach the cluster first, so that the cluster does not run the task again.
"""
DELIVERY_TIMEOUT_S = 1.0
"""How long a peer has to confirm a task assignment in its heartbeats before the task is reassigned."""


class IslandAssignment(NamedTuple):
    task: NewTask
    runner: PeerId
    incarnation: int
    """The restart counter of the peer that runs the task, as of the assignment. A change reveals a restart."""
    at: float


class OutboxAssignments:
    def __init__(self, me: PeerId) -> None:
        self._me = me
        self._queue: LocalQueue[NewTask] = LocalQueue()
        self._unassigned: dict[TaskId, NewTask] = {}
        self.active: dict[TaskId, IslandAssignment] = {}
        self._duplicates: dict[TaskId, float] = {}
        """For each task that was skipped as a duplicate, the earliest time to deliver it to the cluster."""

    def enqueue(self, tasks: Iterable[NewTask]) -> None:
        for task in filter(can_run_offline, tasks):
            self._queue.push(task, task.priority)

    def begin(self, tasks: Iterable[NewTask]) -> None:
        """Queue the tasks in the outbox for assignment to reachable peers when a network partition starts."""
        self._queue.clear()
        self._unassigned.clear()
        self._duplicates.clear()
        self.enqueue([task for task in tasks if task.id not in self.active])

    def end(self, now: float) -> None:
        """Stop looking for peers to run tasks when a network partition ends. The tasks stay in the outbox."""
        self._queue.clear()
        self._unassigned.clear()
        self._duplicates = dict.fromkeys(self._duplicates, now + DUPLICATE_HOLD_S)

    def holds_back(self, task: TaskId, now: float) -> bool:
        """Return whether the outbox must delay sending a task to the cluster."""
        return task in self.active or self._duplicates.get(task, 0.0) > now

    def unassigned(
        self,
        is_runnable: Callable[[NewTask], bool],
        rejecting_peers: Callable[[str, bytes], tuple[PeerId, ...]],
        limit: int = MAX_UNASSIGNED,
    ) -> tuple[UnassignedTask, ...]:
        """Return up to `limit` runnable tasks that are not assigned to a peer yet."""
        for task in [task for task in self._unassigned.values() if not is_runnable(task)]:
            del self._unassigned[task.id]
        while self._queue and len(self._unassigned) < limit:
            task = self._queue.pop()
            if is_runnable(task):
                self._unassigned[task.id] = task
        return tuple(
            [
                UnassignedTask(
                    item.id, item.namespace, item.key, item.handler, rejecting_peers(item.handler, item.args)
                )
                for item in self._unassigned.values()
            ]
        )

    def assign(
        self, runners: Mapping[TaskId, PeerId], incarnations: Mapping[PeerId, int], now: float
    ) -> list[IslandAssignment]:
        """Record which peers the minority partition's leader chose to run tasks, and return the new assignments.

        `incarnations` maps each reachable peer to its restart counter.
        """
        created = []
        for task_id, runner in runners.items():
            task = self._unassigned.get(task_id)
            if task is None or (runner != DUPLICATE and runner not in incarnations):
                continue
            del self._unassigned[task_id]
            if runner == DUPLICATE:
                self._duplicates[task_id] = float("inf")
                continue
            assignment = self.active[task_id] = IslandAssignment(task, runner, incarnations[runner], now)
            created.append(assignment)
        return created

    def adopt(self, task: NewTask, runner: PeerId, incarnation: int, now: float) -> None:
        """Record that another peer is running a task from this peer's outbox, as reported in its heartbeat."""
        self.active.setdefault(task.id, IslandAssignment(task, runner, incarnation, now))

    def complete(self, task: TaskId) -> None:
        """Remove the assignment of a task whose result is stored."""
        self.active.pop(task, None)

    def requeue(self, task: TaskId) -> None:
        """Queue an unfinished task again, unless that has already happened."""
        assignment = self.active.pop(task, None)
        if assignment is not None:
            self._queue.push(assignment.task, assignment.task.priority)

    def requeue_lost(self, latest: Mapping[PeerId, LastHeartbeat], now: float) -> None:
        """Requeue each task whose assigned peer has stopped responding, has restarted or never received the task."""
        for assignment in list(self.active.values()):
            if assignment.runner != self._me and _is_lost(assignment, latest.get(assignment.runner), now):
                del self.active[assignment.task.id]
                self._queue.push(assignment.task, assignment.task.priority, is_first=True)


def _is_lost(assignment: IslandAssignment, latest: LastHeartbeat | None, now: float) -> bool:
    if (
        latest is None
        or now - max(latest.at, assignment.at) > HEARTBEAT_TIMEOUT_S
        or latest.heartbeat.incarnation != assignment.incarnation
    ):
        return True
    return latest.at > assignment.at + DELIVERY_TIMEOUT_S and assignment.task.id not in latest.heartbeat.holds
