"""Choose which peer of a minority partition runs each task that was submitted there.

The peer that acts as the leader of the minority partition runs this code.

Invariant: among tasks that share an idempotency key, this leader assigns only one, and to one peer at a time. This is
best effort: a leader change or lost message can cause a duplicate run, so only tasks that tolerate duplicates may run
without a quorum.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from quorate.consensus.protocol.messages import UnassignedTask
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import TaskId

MAX_KEYS = 50_000
"""The number of idempotency keys remembered to detect duplicate tasks. The oldest keys are forgotten first."""
DUPLICATE: PeerId = ""
"""Returned instead of a peer ID if a task with the same idempotency key is already assigned."""


class RunnerCapacity(NamedTuple):
    """The free slots and handlers of a peer."""

    free_slots: int
    handlers: Collection[str]


class KeyOwner(NamedTuple):
    owner: PeerId
    task: TaskId


class IslandAssigner:
    def __init__(self) -> None:
        self._key_owners: dict[tuple[str, str], KeyOwner] = {}
        """The peer and task that use each (namespace, idempotency key), oldest first."""
        self._reserved: dict[PeerId, int] = {}
        """The slots assigned to each peer since it last reported its capacity."""

    def on_capacity_report(self, peer: PeerId) -> None:
        self._reserved.pop(peer, None)

    def assign(
        self, owner: PeerId, tasks: Sequence[UnassignedTask], capacities: dict[PeerId, RunnerCapacity]
    ) -> dict[TaskId, PeerId]:
        """Choose a peer to run each task, omitting the tasks that no reachable peer can take."""
        runners: dict[TaskId, PeerId] = {}
        for task in tasks:
            key = (task.namespace, task.key)
            earlier = self._key_owners.get(key)
            if (
                earlier is not None
                and earlier.task != task.task
                and (earlier.owner in capacities or owner == earlier.owner)
            ):
                runners[task.task] = DUPLICATE
                continue
            runner = self._choose_runner(owner, task, capacities)
            if runner is None:
                continue
            runners[task.task] = runner
            self._reserved[runner] = self._reserved.get(runner, 0) + 1
            self._key_owners.pop(key, None)
            self._key_owners[key] = KeyOwner(owner, task.task)
            if len(self._key_owners) > MAX_KEYS:
                del self._key_owners[next(iter(self._key_owners))]
        return runners

    def _choose_runner(
        self, owner: PeerId, task: UnassignedTask, capacities: dict[PeerId, RunnerCapacity]
    ) -> PeerId | None:
        """Return the peer with the most free slots.

        In a tie, the peer that stores the task wins, because the task then does not have to be sent anywhere.
        """
        free = {
            peer: capacity.free_slots - self._reserved.get(peer, 0)
            for peer, capacity in capacities.items()
            if task.handler in capacity.handlers and peer not in task.excluded
        }
        eligible = [peer for peer, slots in free.items() if slots > 0]
        return min(eligible, key=lambda peer: (-free[peer], peer != owner, peer), default=None)

    def reset(self) -> None:
        """Discard all assignments when the network partition ends."""
        self._key_owners.clear()
        self._reserved.clear()
