"""The outbox of this peer on an island: each task that may run is lent to one peer, this one or another.

Laws:
- A letter stays where it was accepted; what is lent comes back as a deed, or as not done.
- Who is silent, has died, or does not hold what it was lent is passed over, and the task is offered again.
- What an island cannot judge waits for the cluster: dependencies, times, resources, places and throttles.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from quorate.consensus.execution.attempts import can_run_offline
from quorate.consensus.islands.assigner import DUPLICATE
from quorate.consensus.islands.view import HEARTBEAT_TIMEOUT_S, LastHeartbeat
from quorate.consensus.protocol.messages import UnassignedTask
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import NewTask, TaskId

MAX_REQUESTED = 128
"""Tasks for which a place is sought at once."""
DUPLICATE_HOLD_S = 10.0
"""After the cut the outbox that has had the same key run comes first."""
DELIVERY_TIMEOUT_S = 1.0
"""By then what was lent stands in the next hail of who has it."""


class IslandAssignment(NamedTuple):
    task: NewTask
    runner: PeerId
    incarnation: int
    """Of the runner, when it was heard last before."""
    at: float


class OutboxAssignments:
    def __init__(self, me: PeerId) -> None:
        self._me = me
        self._queue: deque[NewTask] = deque()
        self._unassigned: dict[TaskId, NewTask] = {}
        self.active: dict[TaskId, IslandAssignment] = {}
        self._duplicates: dict[TaskId, float] = {}
        """Until when the letter waits for that of another outbox."""

    def enqueue(self, tasks: Iterable[NewTask]) -> None:
        self._queue.extend([task for task in tasks if can_run_offline(task)])

    def begin(self, tasks: Iterable[NewTask]) -> None:
        """A cut: what the outbox holds."""
        self._queue.clear()
        self._unassigned.clear()
        self._duplicates.clear()
        self.enqueue([task for task in tasks if task.id not in self.active])

    def end(self, now: float) -> None:
        """Nothing new is begun."""
        self._queue.clear()
        self._unassigned.clear()
        self._duplicates = dict.fromkeys(self._duplicates, now + DUPLICATE_HOLD_S)

    def holds_back(self, task: TaskId, now: float) -> bool:
        """Whether it must not go to the cluster yet."""
        return task in self.active or self._duplicates.get(task, 0.0) > now

    def unassigned(self, is_wanted: Callable[[NewTask], bool], most: int = MAX_REQUESTED) -> tuple[UnassignedTask, ...]:
        """Those that want a place. `is_wanted`: still, and now."""
        for task in [task for task in self._unassigned.values() if not is_wanted(task)]:
            del self._unassigned[task.id]
        while self._queue and len(self._unassigned) < most:
            task = self._queue.popleft()
            if is_wanted(task):
                self._unassigned[task.id] = task
        return tuple([UnassignedTask(one.id, one.namespace, one.key, one.handler) for one in self._unassigned.values()])

    def assign(self, given: Mapping[TaskId, PeerId], lives: Mapping[PeerId, int], now: float) -> list[IslandAssignment]:
        """As the leader says; those that are to be handed over. `lives`: of the peers that are seen."""
        fresh = []
        for task_id, runner in given.items():
            task = self._unassigned.get(task_id)
            if task is None or (runner != DUPLICATE and runner not in lives):
                continue
            del self._unassigned[task_id]
            if runner == DUPLICATE:
                self._duplicates[task_id] = float("inf")
                continue
            loan = self.active[task_id] = IslandAssignment(task, runner, lives[runner], now)
            fresh.append(loan)
        return fresh

    def adopt(self, task: NewTask, runner: PeerId, life: int, now: float) -> None:
        """A peer says that it has it."""
        self.active.setdefault(task.id, IslandAssignment(task, runner, life, now))

    def complete(self, task: TaskId) -> None:
        """It was done."""
        self.active.pop(task, None)

    def requeue(self, task: TaskId) -> None:
        """It was not done: others may, unless it was passed over already."""
        loan = self.active.pop(task, None)
        if loan is not None:
            self._queue.append(loan.task)

    def requeue_lost(self, heard: Mapping[PeerId, LastHeartbeat], now: float) -> None:
        """Loans of which nothing is to be expected any more."""
        for loan in list(self.active.values()):
            if loan.runner != self._me and _is_lost(loan, heard.get(loan.runner), now):
                del self.active[loan.task.id]
                self._queue.appendleft(loan.task)


def _is_lost(loan: IslandAssignment, heard: LastHeartbeat | None, now: float) -> bool:
    if (
        heard is None
        or now - max(heard.at, loan.at) > HEARTBEAT_TIMEOUT_S
        or heard.heartbeat.incarnation != loan.incarnation
    ):
        return True
    return heard.at > loan.at + DELIVERY_TIMEOUT_S and loan.task.id not in heard.heartbeat.holds
