"""One computer of a world: its disk, clock and history stay when the process dies.

Law: a machine holds what faults have done to it as counts, so that two that overlap end when both are over.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import TakeItem
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.ports import PeerId, Ports, WorkerPort, Zones, only_utc
from quorate.netsim.world.clock import VirtualClock
from quorate.netsim.world.disk import SimDisk
from quorate.netsim.world.failpoints import Killed, SimFailpoints
from quorate.netsim.world.history import SimHistory
from quorate.netsim.world.network import NetworkPort
from quorate.netsim.world.workers import FinishedAttempt, ProcessedItem, StartedAttempt
from quorate.scheduling.model.task import Attempt, AttemptOutcome, TaskId

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

NEVER = float("inf")
PeerObservation = tuple[str, int, int, int, int]
"""What is seen of a peer from outside: role, term, commit index, the last entry that its state has applied, the
entry of its configuration."""
NOT_OBSERVED: PeerObservation = ("", -1, 0, -1, 0)
TRACED_FAILPOINTS = {"snapshot.taken": "snapshot", "install.done": "installed"}
"""Fault points that are also events worth telling, by the kind of event."""


class SimHost:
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
        self.work: WorkerPort | None = None
        self.boot_id = 0
        self.freezes = 0
        self.step_delays_s: list[float] = []
        """By how much every turn of its process comes later."""
        self.kept_down = 0
        self.armed = None
        self.restart_after_s = 0.0
        """How long it stays down after that."""
        self.loses_power = False
        """Whether what was not flushed then is lost as well."""
        self.step_at = NEVER
        """When its process takes its next turn."""
        self.wakes_at = NEVER
        """When it wants one at the latest, as it said last."""
        self.held_inputs: list[tuple[Callable[[Peer], None], int]] = []
        self.failure: str | None = None
        self.startup_error: str | None = None
        """Why the last start did not trust the folder."""
        self.observed = NOT_OBSERVED
        """As of its last turn."""
        self.observed_hash = b""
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
        self.watched_points = frozenset(TRACED_FAILPOINTS) if point is None else frozenset({point, *TRACED_FAILPOINTS})

    @property
    def frozen(self) -> bool:
        return self.freezes > 0

    def update_clock_rate(self) -> None:
        rate = 1.0
        for factor in self.rates:
            rate *= factor
        self.clock.set_rate(rate)


class SimProcess:
    """What surrounds one life of a peer on its machine: everything that comes back to it passes here, and does not
    reach a later life.
    """

    def __init__(self, world: "World", machine: SimHost) -> None:
        self._world = world
        self._host = machine
        self.work: WorkerPort = world.make_work(machine, self._work_done, self)
        points = TracedFailpoints(world, machine)
        machine.disk.before_op = points.before_disk_op
        machine.disk.attach(self._flushed, self._disk_failed)
        machine.history.restart()
        self.ports = Ports(
            clock=machine.clock,
            entropy=world.stream(f"peer {machine.id} {machine.boot_id}"),
            network=NetworkPort(world.network, machine.id),
            disk=machine.disk,
            work=self.work,
            history=machine.history,
            failpoints=points,
            zones=machine.zones,
        )

    def _flushed(self, ticket: int) -> None:
        self._world.deliver_input(self._host, lambda peer: peer.on_flushed(ticket))

    def _disk_failed(self, error: OSError) -> None:
        self._host.failure = str(error)
        self._world.kill(self._host.id)

    def _work_done(self, task: TaskId, fence: int, ending: AttemptOutcome) -> None:
        if self._host.work is self.work:
            self._world.deliver_input(self._host, lambda peer: peer.on_work_done(task, fence, ending))

    # --- work.Watching

    def on_start(self, attempt: Attempt) -> None:
        world, peer = self._world, self._host.peer
        trusted = peer is not None and peer.proctor.trusted(peer.now())
        began = StartedAttempt(self._host.id, self._host.boot_id, attempt, trusted)
        if attempt.fence:
            world.started_attempts.append(began)
        else:
            world.offline_attempts.append((world.now, began))
        world.trace.record(
            world.now, "attempt", self._host.id, task=attempt.task, fence=attempt.fence, handler=attempt.handler
        )

    def on_finish(self, attempt: Attempt, how: str) -> None:
        world, me = self._world, self._host.id
        if self._host.work is not self.work:
            return  # its thread died with the process
        if not attempt.fence:
            if how == "succeeded":
                world.offline_successes.add(attempt.task)
            return
        world.finished_attempts.append(
            FinishedAttempt(world.now, me, self._host.boot_id, attempt.task, attempt.attempt, attempt.fence, how)
        )
        world.trace.record(world.now, "attempt_over", me, task=attempt.task, fence=attempt.fence, how=how)

    def call_peer(self, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        if self._host.work is not self.work:
            return
        if isinstance(question, TakeItem) and question.done:
            self._world.processed_items.append(ProcessedItem(question.task, question.fence, question.done))
        self._world.deliver_input(self._host, lambda peer: peer.handler_rpc.handle(question, reply))

    def on_item_acknowledged(self, attempt: Attempt, item: int) -> None:
        self._world.acknowledged_items.append(ProcessedItem(attempt.task, attempt.fence, item))


class TracedFailpoints(SimFailpoints):
    """Counts, and tells the few points that are events of their own."""

    def __init__(self, world: "World", machine: SimHost) -> None:
        super().__init__(world, machine)
        self._world = world
        self._sim_host = machine

    def hit(self, point: str) -> None:
        # Reached thousands of times a second: at most points nothing but counting is to be done.
        self._reached[point] += 1
        if point in self._sim_host.watched_points:
            self._on_watched(point)

    def _on_watched(self, point: str) -> None:
        machine = self._sim_host
        if machine.armed == point:
            machine.armed = None
            raise Killed(machine.id, point)
        self._world.trace.record(self._world.now, TRACED_FAILPOINTS[point], machine.id)
