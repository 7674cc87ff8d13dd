"""One computer of a world: its disk, clock and history stay when the process dies.

Law: a machine holds what faults have done to it as counts, so that two that overlap end when both are over.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.consensus.commands import TakeItem
from quorate.consensus.levels import NEWEST
from quorate.consensus.peer import Peer
from quorate.consensus.ports import PeerId, Ports, Work, Zones, only_utc
from quorate.consensus.questions import Answer, Question
from quorate.netsim.clock import VirtualClock
from quorate.netsim.disk import SimDisk
from quorate.netsim.history import SimHistory
from quorate.netsim.network import Port
from quorate.netsim.points import Killed, WorldPoints
from quorate.netsim.work import Began, Ran, Took
from quorate.scheduling.task import Attempt, Ending, TaskId

if TYPE_CHECKING:
    from quorate.netsim.world import World

NEVER = float("inf")
Sight = tuple[str, int, int, int, int]
"""What is seen of a peer from outside: role, term, commit index, the last entry that its state has applied, the
entry of its configuration."""
UNSEEN: Sight = ("", -1, 0, -1, 0)
TOLD_POINTS = {"snapshot.taken": "snapshot", "install.done": "installed"}
"""Fault points that are also events worth telling, by the kind of event."""


class Machine:
    """`peer` is the running process, or None. `life` counts its processes and their ends."""

    def __init__(self, world: "World", peer_id: PeerId) -> None:
        self.id = peer_id
        self.disk = SimDisk(world.after, world.stream(f"disk {peer_id}"))
        self.history = SimHistory(world.after)
        self.clock = VirtualClock(world)
        self.zones: Zones = only_utc
        """The table of time zones that its processes know."""
        self.rates: list[float] = []
        """What makes its clock run at another rate, multiplied."""
        self.newest_level = NEWEST
        """That the version of the program knows which is installed here."""
        self.peer: Peer | None = None
        self.work: Work | None = None
        self.life = 0
        self.freezes = 0
        self.late_s: list[float] = []
        """By how much every turn of its process comes later."""
        self.kept_down = 0
        self.armed = None
        self.back_s = 0.0
        """How long it stays down after that."""
        self.dies_by_power = False
        """Whether what was not flushed then is lost as well."""
        self.turn_at = NEVER
        """When its process takes its next turn."""
        self.wakes_at = NEVER
        """When it wants one at the latest, as it said last."""
        self.held_inputs: list[tuple[Callable[[Peer], None], int]] = []
        self.failure: str | None = None
        self.refused_folder: str | None = None
        """Why the last start did not trust the folder."""
        self.seen = UNSEEN
        """As of its last turn."""
        self.seen_hash = b""
        """Of its state then."""
        self.changed = False
        """Whether that turn changed what is seen of it."""

    @property
    def armed(self) -> str | None:
        """The fault point at which its process dies, once."""
        return self._armed

    @armed.setter
    def armed(self, point: str | None) -> None:
        self._armed = point
        self.watched_points = frozenset(TOLD_POINTS) if point is None else frozenset({point, *TOLD_POINTS})

    @property
    def frozen(self) -> bool:
        return self.freezes > 0

    def reckon_rate(self) -> None:
        rate = 1.0
        for factor in self.rates:
            rate *= factor
        self.clock.set_rate(rate)


class Process:
    """What surrounds one life of a peer on its machine: everything that comes back to it passes here, and does not
    reach a later life.
    """

    def __init__(self, world: "World", machine: Machine) -> None:
        self._world = world
        self._machine = machine
        self.work: Work = world.make_work(machine, self._work_done, self)
        points = ToldPoints(world, machine)
        machine.disk.executing = points.executing
        machine.disk.attach(self._flushed, self._disk_failed)
        machine.history.restart()
        self.ports = Ports(
            clock=machine.clock,
            entropy=world.stream(f"peer {machine.id} {machine.life}"),
            network=Port(world.network, machine.id),
            disk=machine.disk,
            work=self.work,
            history=machine.history,
            points=points,
            zones=machine.zones,
        )

    def _flushed(self, ticket: int) -> None:
        self._world.give(self._machine, lambda peer: peer.on_flushed(ticket))

    def _disk_failed(self, error: OSError) -> None:
        self._machine.failure = str(error)
        self._world.kill(self._machine.id)

    def _work_done(self, task: TaskId, fence: int, ending: Ending) -> None:
        if self._machine.work is self.work:
            self._world.give(self._machine, lambda peer: peer.on_work_done(task, fence, ending))

    # --- work.Watching

    def started(self, attempt: Attempt) -> None:
        world, peer = self._world, self._machine.peer
        trusted = peer is not None and peer.proctor.trusted(peer.now())
        began = Began(self._machine.id, self._machine.life, attempt, trusted)
        if attempt.fence:
            world.began.append(began)
        else:
            world.unfenced.append((world.now, began))
        world.trace.note(
            world.now, "attempt", self._machine.id, task=attempt.task, fence=attempt.fence, handler=attempt.handler
        )

    def over(self, attempt: Attempt, how: str) -> None:
        world, me = self._world, self._machine.id
        if self._machine.work is not self.work:
            return  # its thread died with the process
        if not attempt.fence:
            if how == "succeeded":
                world.done_unfenced.add(attempt.task)
            return
        world.ran.append(Ran(world.now, me, self._machine.life, attempt.task, attempt.attempt, attempt.fence, how))
        world.trace.note(world.now, "attempt_over", me, task=attempt.task, fence=attempt.fence, how=how)

    def ask(self, question: Question, reply: Callable[[Answer], None]) -> None:
        if self._machine.work is not self.work:
            return
        if isinstance(question, TakeItem) and question.done:
            self._world.worked.append(Took(question.task, question.fence, question.done))
        self._world.give(self._machine, lambda peer: peer.answering.ask(question, reply))

    def took(self, attempt: Attempt, item: int) -> None:
        self._world.took.append(Took(attempt.task, attempt.fence, item))


class ToldPoints(WorldPoints):
    """Counts, and tells the few points that are events of their own."""

    def __init__(self, world: "World", machine: Machine) -> None:
        super().__init__(world, machine)
        self._world = world
        self._here = machine

    def reach(self, point: str) -> None:
        # Reached thousands of times a second: at most points nothing but counting is to be done.
        self._reached[point] += 1
        if point in self._here.watched_points:
            self._watched(point)

    def _watched(self, point: str) -> None:
        machine = self._here
        if machine.armed == point:
            machine.armed = None
            raise Killed(machine.id, point)
        self._world.trace.note(self._world.now, TOLD_POINTS[point], machine.id)
