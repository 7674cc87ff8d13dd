"""Islands: peers that see each other and reach no majority.

Laws:
- What a site was told is kept by its peer comes to an end in the cluster, or its peer says why not.
- Without the log a handler begins only where no majority was heard for long, and without a fence.
- While an island stands as it is, each key of its outboxes is run by one of its peers.
- A member that the network keeps from every majority of voters has told its handlers so after `TOLD_WITHIN_S`.
"""

from collections.abc import Collection
from typing import NamedTuple

from quorate.consensus.members import majority_of
from quorate.netsim.checkers.checker import Looks
from quorate.netsim.checkers.record import Record
from quorate.netsim.checkers.settling import Settling
from quorate.netsim.machine import Machine
from quorate.netsim.violation import Violation
from quorate.netsim.work import Began
from quorate.netsim.world import World
from quorate.scheduling.task import ENDED

LONELY_S = 2.0
"""Nothing is run without the log before that."""
TOLD_WITHIN_S = 3.0
LATE_S = 0.5
"""What a clock, and a look now and then, may add."""
SETTLED_S = 2.0
"""By then the peers of an island have heard of each other, and of what the others run."""


class LettersKept(Settling):
    name = "letters_kept"

    def __init__(self, world: World, record: Record) -> None:
        super().__init__(world)
        self._record = record

    def missing(self) -> str:
        for machine in self._world.live():
            assert machine.peer is not None
            if machine.peer.outbox.waiting:
                return f"{machine.peer.outbox.waiting} letters wait at {machine.id}"
            if machine.peer.island.diary.branches:
                return f"{machine.id} has not told what it did: {machine.peer.reconciling.refused or 'no reason'}"
        return ""

    def end(self) -> None:
        super().end()
        for peer_id, disk, number, key in self._record.letters:
            if disk != self._world.machines[peer_id].disk.wipes:
                continue  # a letter is on one disk, and that one was lost
            peer = self._world.running(peer_id)
            letter = None if peer is None else peer.outbox.letters.get(number)
            if peer is None or letter is None:
                raise Violation(self.name, f"{peer_id} took in {key!r} as letter {number}, and has lost it")
            if letter.state == "unreadable" and self._world.struck["bit_rot"]:
                continue  # noticed and said
            if letter.state != "taken":
                raise Violation(self.name, f"letter {number} of {peer_id}, {key!r}, is {letter.state}: {letter.why}")
            for task in letter.became:
                found = peer.find(task)
                if found is None or found.state not in ENDED or found.key != key:
                    raise Violation(self.name, f"{key!r} is said to have become {task}, which has not ended as that")


class Standing(NamedTuple):
    """One peer as it was when last looked at. `since`: for how long its island has been the same."""

    life: int
    members: tuple[str, ...]
    since: float


class IslandRunsOnce:
    name = "island_runs_once"
    looks = Looks.NOW_AND_THEN

    def __init__(self, world: World, record: Record) -> None:
        self._world = world
        self._record = record
        self._read = 0
        self._standing: dict[str, Standing] = {}
        self._ran: dict[str, tuple[float, Began]] = {}
        """By key, the last that was begun."""

    def step(self, machine: Machine) -> None:
        self._see(machine)
        unfenced = self._world.unfenced[self._read :]
        if not unfenced:
            return
        for one in self._world.live():  # what one begins is judged by how all of them stand
            self._see(one)
        self._read += len(unfenced)
        for at, began in unfenced:
            self._judge(at, began)

    def _see(self, machine: Machine) -> None:
        assert machine.peer is not None
        members, before = machine.peer.island.members, self._standing.get(machine.id)
        if before is None or before.members != members or before.life != machine.life:
            self._standing[machine.id] = Standing(machine.life, members, self._world.now)

    def _judge(self, at: float, began: Began) -> None:
        peer = self._world.running(began.peer)
        # Negative: the leader was heard after that.
        lonely_s = -1.0 if peer is None else peer.isolated_s - (self._world.now - at)
        if 0.0 <= lonely_s < LONELY_S:
            raise Violation(self.name, f"{began.peer} began {began.attempt.task} without the log, which it hears")
        key = self._record.put.get(began.attempt.task)
        if key is None:
            return
        first = self._ran.get(key)
        self._ran[key] = (at, began)
        if first is None or began.attempt.attempt > 1:
            return
        island = self._standing[began.peer].members
        stands = all(
            (one := self._standing.get(member)) is not None
            and one.members == island
            and one.since < first[0] - SETTLED_S
            for member in island
        )
        if stands and first[1].peer in island:
            raise Violation(self.name, f"{key!r} was begun by {first[1].peer}, and by {began.peer} on the same island")

    def end(self) -> None:
        """Each beginning has been judged."""


class CutOffToldInTime:
    name = "cut_off_told_in_time"
    looks = Looks.NOW_AND_THEN

    def __init__(self, world: World) -> None:
        self._world = world
        links, machines = world.network.links, world.machines
        self._ways = {
            me: [(machines[other], links[me, other], links[other, me]) for other in world.ids if other != me]
            for me in world.ids
        }
        """From each to each other, there and back."""
        self._reached: dict[str, float] = {}
        """When each could last have been heard by a majority."""

    def step(self, machine: Machine) -> None:
        peer = machine.peer
        if peer is None or peer.raft.removed or self._reaches_majority(machine.id, peer.raft.voters):
            self._reached[machine.id] = self._world.now
            return
        cut_s = min(peer.isolated_s, self._world.now - self._reached.get(machine.id, 0.0))
        if cut_s > TOLD_WITHIN_S + LATE_S and peer.proctor.trusted(peer.now()):
            raise Violation(self.name, f"{machine.id} is cut off for {cut_s:.1f} s, and trusts its session")

    def _reaches_majority(self, me: str, voters: Collection[str]) -> bool:
        seen = int(me in voters)
        for other, there, back in self._ways[me]:
            if other.peer is not None and not (other.freezes or there.blocked or back.blocked):
                seen += other.id in voters
        return seen >= majority_of(voters)

    def end(self) -> None:
        """Each cut has been judged."""


def of_islands(world: World, record: Record) -> tuple[LettersKept, IslandRunsOnce, CutOffToldInTime]:
    return LettersKept(world, record), IslandRunsOnce(world, record), CutOffToldInTime(world)
