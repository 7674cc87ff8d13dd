"""A simulated host. Its disk, clock and database of finished tasks survive restarts of the peer process.

Invariant: active faults are stored as counts or lists, so overlapping faults last until all of them have ended.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.ports import PeerId, Ports, WorkerPort, Zones, only_utc
from quorate.netsim.world.clock import VirtualClock
from quorate.netsim.world.disk import SimDisk
from quorate.netsim.world.failpoints import Killed, SimFailpoints
from quorate.netsim.world.history import SimHistory
from quorate.netsim.world.network import NetworkPort
from quorate.netsim.world.workers import FinishedAttempt, StartedAttempt
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Stopping, TaskId

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

NEVER = float("inf")
PeerObservation = tuple[str, int, int, int, int]
"""A peer's role, term, commit index, applied index and configuration index."""
NOT_OBSERVED: PeerObservation = ("", -1, 0, -1, 0)
TRACED_FAILPOINTS = {"snapshot.taken": "snapshot", "install.done": "installed"}
"""Failpoints that also appear in the trace, with their trace event kind."""


class SimHost:
    """One simulated host.

    Attributes:
        peer: The running peer, or None.
        boot_id: Increases whenever the process starts or stops. Callbacks use it to detect a restart.
    """

    def __init__(self, world: "World", peer_id: PeerId) -> None:
        self.id = peer_id
        self.disk = SimDisk(world.after, world.stream(f"disk {peer_id}"), lambda: world.now)
        self.history = SimHistory(world.after)
        self.clock = VirtualClock(world)
        self.zones: Zones = only_utc
        """The host's time zone database."""
        self.deployed: Declaration | None = None
        """The declaration that `deploy` operations have installed on this host. It survives restarts."""
        self.rates: list[float] = []
        """The speed factor from each source of clock drift. The clock's rate is their product."""
        self.newest_level = NEWEST
        """The highest feature level (protocol version) that the Quorate release on this host supports."""
        self.peer: Peer | None = None
        self.work: WorkerPort | None = None
        self.boot_id = 0
        self.freezes = 0
        self.step_delays_s: list[float] = []
        """The delay that each active fault adds to every iteration of the peer's event loop."""
        self.kept_down = 0
        self.was_reverted = False
        self.armed = None
        self.restart_after_s = 0.0
        """Seconds until the peer restarts after it has been killed at a failpoint."""
        self.loses_power = False
        """Whether a kill at a failpoint also loses unsynced writes."""
        self.step_at = NEVER
        """The time of the peer's next step (one iteration of its event loop)."""
        self.wakes_at = NEVER
        """The latest wake-up time that the peer requested."""
        self.held_inputs: list[tuple[Callable[[Peer], None], int]] = []
        self.failure: str | None = None
        self.startup_error: str | None = None
        """The reason why the peer rejected its data directory at the last start."""
        self.observed = NOT_OBSERVED
        """The peer's role, term and log indexes after the last iteration of its event loop."""
        self.observed_hash = b""
        """The hash of the peer's state machine after the last iteration of its event loop."""
        self.changed = False
        """Whether the last iteration of the peer's event loop changed the status stored in `observed`."""

    @property
    def armed(self) -> str | None:
        """The failpoint at which the process will be killed, or None."""
        return self._armed

    @armed.setter
    def armed(self, point: str | None) -> None:
        self._armed = point
        self.watched_points = frozenset(TRACED_FAILPOINTS) if point is None else frozenset({point, *TRACED_FAILPOINTS})

    @property
    def live_peer(self) -> Peer:
        """The peer of a host that is known to be running."""
        assert self.peer is not None, f"peer {self.id} is not running"
        return self.peer

    @property
    def frozen(self) -> bool:
        return self.freezes > 0

    def update_clock_rate(self) -> None:
        rate = 1.0
        for factor in self.rates:
            rate *= factor
        self.clock.set_rate(rate)


class SimProcess:
    """The simulated I/O interfaces of one peer process.

    All callbacks pass through this object, so that a callback for a killed process never reaches the restarted one.
    """

    def __init__(self, world: "World", host: SimHost) -> None:
        self._world = world
        self._host = host
        self.work: WorkerPort = world.make_work(host, self._work_done, self)
        points = TracedFailpoints(world, host)
        host.disk.before_op = points.before_disk_op
        host.disk.attach(self._flushed, self._disk_failed)
        host.history.restart()
        self.ports = Ports(
            clock=host.clock,
            entropy=world.stream(f"peer {host.id} {host.boot_id}"),
            network=NetworkPort(world.network, host.id),
            disk=host.disk,
            work=self.work,
            history=host.history,
            failpoints=points,
            zones=host.zones,
        )

    def _flushed(self, ticket: int) -> None:
        self._world.deliver_input(self._host, lambda peer: peer.on_flushed(ticket))

    def _disk_failed(self, error: OSError) -> None:
        self._host.failure = str(error)
        self._world.kill(self._host.id)

    def _work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        if self._host.work is self.work:
            self._world.deliver_input(self._host, lambda peer: peer.on_work_done(task, fence, outcome))

    # --- WorkObserver

    def on_start(self, attempt: Attempt) -> None:
        world, peer = self._world, self._host.peer
        lease_valid = peer is not None and peer.execution.proctor.trusted(peer.now())
        start = StartedAttempt(self._host.id, self._host.boot_id, attempt, lease_valid)
        if attempt.fence:
            world.started_attempts.append(start)
        else:
            world.offline_attempts.append((world.now, start))
        world.trace.record(
            world.now, "attempt", self._host.id, task=attempt.task, fence=attempt.fence, handler=attempt.handler
        )

    def on_finish(self, attempt: Attempt, outcome: str) -> None:
        world, peer_id = self._world, self._host.id
        if self._host.work is not self.work:
            return  # The worker died with its process.
        if not attempt.fence:
            if outcome == "succeeded":
                world.offline_successes.add(attempt.task)
            return
        world.finished_attempts.append(
            FinishedAttempt(
                world.now, peer_id, self._host.boot_id, attempt.task, attempt.attempt, attempt.fence, outcome
            )
        )
        world.trace.record(world.now, "attempt_over", peer_id, task=attempt.task, fence=attempt.fence, how=outcome)

    def call_peer(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        if self._host.work is not self.work:
            return
        self._world.deliver_input(self._host, lambda peer: peer.execution.handler_rpc.handle(request, reply))


class TracedFailpoints(SimFailpoints):
    """Counts failpoint hits and records those in `TRACED_FAILPOINTS` in the trace."""

    def __init__(self, world: "World", host: SimHost) -> None:
        super().__init__(world, host)
        self._world = world
        self._sim_host = host

    def hit(self, point: str) -> None:
        # Hot path: most failpoints only need to be counted.
        self._reached[point] += 1
        if point in self._world.aimed_faults:
            self._world.trigger_faults(point, self._sim_host.id)
        if point in self._sim_host.watched_points:
            self._on_watched(point)

    def _on_watched(self, point: str) -> None:
        host = self._sim_host
        if host.armed == point:
            host.armed = None
            raise Killed(host.id, point)
        self._world.trace.record(self._world.now, TRACED_FAILPOINTS[point], host.id)
