"""The leader of an island says who runs what of its outboxes.

Law: while it leads and is heard, each key is given to one peer at a time. It decides nothing for the cluster: another
leader, or a lost message, means that something runs twice, which its handler was declared to bear.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from quorate.consensus.protocol.messages import UnassignedTask
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.task import TaskId

MAX_KEYS = 50_000
"""Keys; older ones may be given again."""
DUPLICATE: PeerId = ""
"""Another outbox of the island has accepted the same key, and has it run."""


class RunnerCapacity(NamedTuple):
    """What a peer would take now."""

    free_slots: int
    handlers: Collection[str]


class KeyOwner(NamedTuple):
    owner: PeerId
    task: TaskId


class IslandAssigner:
    def __init__(self) -> None:
        self._key_owners: dict[tuple[str, str], KeyOwner] = {}
        """By namespace and key, the oldest first."""
        self._reserved: dict[PeerId, int] = {}
        """Places given since the peer last said how many it has."""

    def on_capacity_report(self, peer: PeerId) -> None:
        self._reserved.pop(peer, None)

    def assign(
        self, owner: PeerId, wanted: Sequence[UnassignedTask], rooms: dict[PeerId, RunnerCapacity]
    ) -> dict[TaskId, PeerId]:
        """For each that finds a place, who runs it. `rooms`: of the peers that are seen."""
        found: dict[TaskId, PeerId] = {}
        for want in wanted:
            key = (want.namespace, want.key)
            earlier = self._key_owners.get(key)
            if earlier is not None and earlier.task != want.task and (earlier.owner in rooms or owner == earlier.owner):
                found[want.task] = DUPLICATE
                continue
            runner = self._choose_runner(owner, want.handler, rooms)
            if runner is None:
                continue
            found[want.task] = runner
            self._reserved[runner] = self._reserved.get(runner, 0) + 1
            self._key_owners.pop(key, None)
            self._key_owners[key] = KeyOwner(owner, want.task)
            if len(self._key_owners) > MAX_KEYS:
                del self._key_owners[next(iter(self._key_owners))]
        return found

    def _choose_runner(self, owner: PeerId, handler: str, rooms: dict[PeerId, RunnerCapacity]) -> PeerId | None:
        """Who has the most places; among equals the owner, which needs not be told."""
        free = {
            peer: room.free_slots - self._reserved.get(peer, 0)
            for peer, room in rooms.items()
            if handler in room.handlers
        }
        able = [peer for peer, places in free.items() if places > 0]
        return min(able, key=lambda peer: (-free[peer], peer != owner, peer), default=None)

    def reset(self) -> None:
        """The island is no more."""
        self._key_owners.clear()
        self._reserved.clear()
