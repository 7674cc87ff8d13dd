"""Islands: peers that see each other and reach no majority.

Laws:
- What a site was told is kept by its peer comes to an end in the cluster, or its peer says why not.
- Without the log a handler begins only where no majority was heard for long, and without a fence.
- While an island stands as it is, each key of its outboxes is run by one of its peers.
- A member that the network keeps from every majority of voters has told its handlers so after `TOLD_WITHIN_S`.
"""

from collections.abc import Collection
from typing import NamedTuple

from quorate.consensus.protocol.members import majority_of
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES

MIN_ISOLATION_S = 2.0
"""Nothing is run without the log before that."""
NOTIFY_WITHIN_S = 3.0
TOLERANCE_S = 0.5
"""What a clock, and a look now and then, may add."""
STABLE_AFTER_S = 2.0
"""By then the peers of an island have heard of each other, and of what the others run."""


class OutboxDelivered(LivenessChecker):
    name = "letters_kept"

    def __init__(self, world: World, record: ClientRecord) -> None:
        super().__init__(world)
        self._record = record

    def outstanding(self) -> str:
        for machine in self._world.live():
            assert machine.peer is not None
            if machine.peer.outbox.waiting:
                return f"{machine.peer.outbox.waiting} letters wait at {machine.id}"
            if machine.peer.island.offline_log.episodes:
                return f"{machine.id} has not told what it did: {machine.peer.uploader.last_rejection or 'no reason'}"
        return ""

    def end(self) -> None:
        super().end()
        for peer_id, disk, number, key in self._record.outbox_receipts:
            if disk != self._world.hosts[peer_id].disk.wipes:
                continue  # a letter is on one disk, and that one was lost
            peer = self._world.running(peer_id)
            letter = None if peer is None else peer.outbox.entries.get(number)
            if peer is None or letter is None:
                raise Violation(self.name, f"{peer_id} took in {key!r} as letter {number}, and has lost it")
            if letter.state == "unreadable" and self._world.injected["bit_rot"]:
                continue  # noticed and said
            if letter.state != "taken":
                raise Violation(self.name, f"letter {number} of {peer_id}, {key!r}, is {letter.state}: {letter.reason}")
            for task in letter.task_ids:
                found = peer.find(task)
                if found is None or found.state not in TERMINAL_STATES or found.key != key:
                    raise Violation(self.name, f"{key!r} is said to have become {task}, which has not ended as that")


class ObservedIsland(NamedTuple):
    """One peer as it was when last looked at. `since`: for how long its island has been the same."""

    boot_id: int
    members: tuple[str, ...]
    since: float


class IslandRunsOnce:
    name = "island_runs_once"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record
        self._read = 0
        self._islands: dict[str, ObservedIsland] = {}
        self._last_start: dict[str, tuple[float, StartedAttempt]] = {}
        """By key, the last that was begun."""

    def step(self, machine: SimHost) -> None:
        self._observe(machine)
        unfenced = self._world.offline_attempts[self._read :]
        if not unfenced:
            return
        for one in self._world.live():  # what one begins is judged by how all of them stand
            self._observe(one)
        self._read += len(unfenced)
        for at, began in unfenced:
            self._check(at, began)

    def _observe(self, machine: SimHost) -> None:
        assert machine.peer is not None
        members, before = machine.peer.island.members, self._islands.get(machine.id)
        if before is None or before.members != members or before.boot_id != machine.boot_id:
            self._islands[machine.id] = ObservedIsland(machine.boot_id, members, self._world.now)

    def _check(self, at: float, began: StartedAttempt) -> None:
        peer = self._world.running(began.peer)
        # Negative: the leader was heard after that.
        lonely_s = -1.0 if peer is None else peer.isolated_s - (self._world.now - at)
        if 0.0 <= lonely_s < MIN_ISOLATION_S:
            raise Violation(self.name, f"{began.peer} began {began.attempt.task} without the log, which it hears")
        key = self._record.outbox_keys.get(began.attempt.task)
        if key is None:
            return
        first = self._last_start.get(key)
        self._last_start[key] = (at, began)
        if first is None or began.attempt.attempt > 1:
            return
        island = self._islands[began.peer].members
        stands = all(
            (one := self._islands.get(member)) is not None
            and one.members == island
            and one.since < first[0] - STABLE_AFTER_S
            for member in island
        )
        if stands and first[1].peer in island:
            raise Violation(self.name, f"{key!r} was begun by {first[1].peer}, and by {began.peer} on the same island")

    def end(self) -> None:
        """Each beginning has been judged."""


class PartitionDetected:
    name = "cut_off_told_in_time"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world
        links, machines = world.network.links, world.hosts
        self._links = {
            me: [(machines[other], links[me, other], links[other, me]) for other in world.ids if other != me]
            for me in world.ids
        }
        """From each to each other, there and back."""
        self._reached: dict[str, float] = {}
        """When each could last have been heard by a majority."""

    def step(self, machine: SimHost) -> None:
        peer = machine.peer
        if peer is None or peer.raft.removed or self._reaches_majority(machine.id, peer.raft.voters):
            self._reached[machine.id] = self._world.now
            return
        cut_s = min(peer.isolated_s, self._world.now - self._reached.get(machine.id, 0.0))
        if cut_s > NOTIFY_WITHIN_S + TOLERANCE_S and peer.proctor.trusted(peer.now()):
            raise Violation(self.name, f"{machine.id} is cut off for {cut_s:.1f} s, and trusts its session")

    def _reaches_majority(self, me: str, voters: Collection[str]) -> bool:
        seen = int(me in voters)
        for other, there, back in self._links[me]:
            if other.peer is not None and not (other.freezes or there.blocked or back.blocked):
                seen += other.id in voters
        return seen >= majority_of(voters)

    def end(self) -> None:
        """Each cut has been judged."""


def island_checkers(world: World, record: ClientRecord) -> tuple[OutboxDelivered, IslandRunsOnce, PartitionDetected]:
    return OutboxDelivered(world, record), IslandRunsOnce(world, record), PartitionDetected(world)
