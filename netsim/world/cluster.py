"""Run the peers of a simulated cluster: start, step, freeze and kill their processes.

Invariants:
- A run is deterministic. It uses one thread, one ordered event queue, and named random number generators derived from
  the seed.
- The peers run production code. Only their environment is simulated.
- A kill at a failpoint stops only that process. The simulation continues.
- A disk is replaced only when the cluster can tolerate the loss of its data.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import DiskOp, PeerId, Ports, WorkerPort
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.recovery import MissingSnapshotError
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage.snapshot import InvalidSnapshotError
from quorate.consensus.storage.wal_recovery import CorruptWalError, ForeignWalError
from quorate.netsim.scenario.scenario import Conditions, peer_names
from quorate.netsim.scenario.trace import Trace, TraceEvent
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world import peer_config
from quorate.netsim.world.blobs import BLOB_JOB_S, SLOW_BLOB_JOB_S, SimBlobs
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.failpoints import DISK_FAILPOINTS, Killed
from quorate.netsim.world.host import NEVER, NOT_OBSERVED, PeerObservation, SimHost
from quorate.netsim.world.network import NetworkPort, SimNetwork
from quorate.netsim.world.peer_config import create_peer
from quorate.netsim.world.timeline import Timeline, periodic
from quorate.netsim.world.workers import FinishedAttempt, SimWorkers, StartedAttempt, WorkObserver
from quorate.netsim.world.workflows import ScriptedAttempt
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Stopping, TaskId

OPERATOR_POLL_S = 0.5
STARTUP_ERRORS = (CorruptWalError, ForeignWalError, MissingSnapshotError, InvalidSnapshotError, ForeignDataDirError)
"""The errors that a peer raises when its data directory is unusable."""
TRACED_FAILPOINTS = {"snapshot.taken": "snapshot", "install.done": "installed"}
"""Failpoints that also appear in the trace, with their trace event kind."""
MIN_STEP_INTERVAL_S = 1e-6
"""Minimum time between two event loop iterations of a peer that receives no input."""

AttemptCallback = Callable[[TaskId, int, AttemptOutcome | Stopping], None]
WorkerFactory = Callable[[SimHost, AttemptCallback, WorkObserver], WorkerPort]


class Rollback(NamedTuple):
    """A rollback, and the peers that must be able to tell.

    Attributes:
        disk: The disk ID in the copy.
        witnesses: The `boot_id` of the process that has evidence on each host, or None if the evidence is on its disk.
    """

    disk: str
    witnesses: dict[PeerId, int | None]


class BurstClient(Protocol):
    """The client interface that the `overload` fault uses."""

    def burst(self, peer: PeerId, operations: int) -> None: ...


class SimCluster(Timeline):
    """The hosts of a simulation, their peers and the network. All hosts are initially stopped.

    Args:
        seed: The seed of all random number generators.
        peers: Number of peers. Used only if `conditions` is omitted.
        conditions: The environment. By default, logs are rarely compacted.
        trace: The trace that records events.
    """

    def __init__(
        self, seed: int, peers: int = 3, conditions: Conditions | None = None, trace: Trace | None = None
    ) -> None:
        super().__init__()
        self.seed = seed
        self.conditions = conditions or Conditions(peers=peers, snapshot_entries=50_000, keep_entries=10_000)
        self.trace = trace or Trace()
        self.ids: tuple[PeerId, ...] = peer_names(self.conditions.peers)
        self.initial_voters = self.ids[: max(1, len(self.ids) - self.conditions.spares)]
        self.steps = 0
        self.started_attempts: list[StartedAttempt] = []
        self.finished_attempts: list[FinishedAttempt] = []
        self.workflow_attempts: list[ScriptedAttempt] = []
        self.offline_attempts: list[tuple[float, StartedAttempt]] = []
        """Attempts started in a minority partition, with their start times.

        They are not included in `started_attempts` or `finished_attempts`.
        """
        self.offline_successes: set[TaskId] = set()
        """Tasks that had a successful attempt in a minority partition."""
        self.acknowledged_revocations: list[tuple[str, int, str]] = []
        """The bootstrap ID, log index and ID of each revocation that the cluster acknowledged."""
        self.intrusions: list[str] = []
        """A description of each successful attack by the `impostor` fault."""
        self.rollbacks: dict[PeerId, Rollback] = {}
        """The last rollback that the `revert` fault has caused on each host."""
        self.unverified: set[PeerId] = set()
        """The reverted peers that were not yet seen connected to all other peers."""
        self.admitted_clones: list[str] = []
        """A description of each handshake of the `clone` fault that should have been rejected."""
        self.reached: Counter[str] = Counter()
        """The number of hits, by failpoint."""
        self.injected: Counter[str] = Counter()
        """The number of injected faults, by kind."""
        self.healed_at = NEVER
        """The time at which `World.heal_everything` was called."""
        self.clients: BurstClient | None = None
        self.run_s = self.conditions.run_s
        """The range of run times for tasks that do not specify one."""
        self.settings_of: Callable[[PeerId], PeerSettings] = self._settings
        self.info = peer_config.DEFAULT_SESSION_INFO
        """The capabilities that every simulated peer advertises when it opens its session."""
        self.make_work: WorkerFactory = self._simulated_work
        """Creates the workers for each new process."""
        self.watchers: list[Callable[[SimHost], None]] = []
        self.start_watchers: list[Callable[[SimHost], None]] = []
        """Functions that are called after a process has started, before its first step."""
        self.stop_watchers: list[Callable[[SimHost], None]] = []
        """Functions that are called after a process has stopped."""
        self.failpoint_watchers: dict[str, list[Callable[[PeerId], None]]] = {}
        """Functions that are called once, with the next peer that passes each failpoint."""
        self.hosts = {peer: SimHost(self, peer, self.stream(f"disk {peer}")) for peer in self.ids}
        self.network = SimNetwork(self)
        self._apply_conditions()

    def stream(self, name: str) -> SeededEntropy:
        return SeededEntropy(f"{self.seed} {name}")

    def _settings(self, peer: PeerId) -> PeerSettings:
        return peer_config.build_settings(self.conditions, peer, self.initial_voters, self.hosts[peer].newest_level)

    def info_of(self, peer: PeerId) -> PeerDescriptor:
        """Return the capabilities that a peer advertises, including its region, resources and handler versions."""
        host = self.hosts[peer]
        info = peer_config.build_session_info(self.conditions, peer, self.info, host.newest_level)
        return info if host.deployed is None else replace(info, declared=(*info.declared, host.deployed))

    def _simulated_work(self, host: SimHost, done: AttemptCallback, observer: WorkObserver) -> WorkerPort:
        work = SimWorkers(
            self.after, self.stream(f"work {host.id} {host.boot_id}"), done, observer, self._start_workflow
        )
        work.run_s = self.run_s
        work.files = host.blobs if self.conditions.large_share else None
        return work

    def _start_workflow(self, attempt: Attempt, workers: SimWorkers) -> None:
        self.workflow_attempts.append(ScriptedAttempt(attempt, workers, self.now))

    def _apply_conditions(self) -> None:
        conditions = self.conditions
        self._step_delay_s = conditions.step_delay_s
        self.network.delay_s = conditions.delay_s
        self.network.datagrams = conditions.datagrams
        region = {peer: name for name, peers in sorted(conditions.regions.items()) for peer in peers}
        for (source, target), link in self.network.links.items():
            between = "-".join(sorted((region.get(source, ""), region.get(target, ""))))
            link.distance_s = conditions.region_delay_s.get(between, 0.0)
        for host in self.hosts.values():
            host.newest_level = conditions.initial_level
            host.disk.flush_s = conditions.flush_s
            host.history.flush_s = conditions.history_flush_s
            if conditions.drift:
                host.rates.append(1.0 + conditions.drift * (2.0 * self.stream(f"drift {host.id}").random() - 1.0))
                host.update_clock_rate()

    @property
    def digest(self) -> str:
        """A hash of all traced events, which is equal for identical runs."""
        return self.trace.digest

    # --- Peers

    def running(self, peer: PeerId) -> Peer | None:
        return self.hosts[peer].peer

    def is_frozen(self, peer: PeerId) -> bool:
        return self.hosts[peer].freezes > 0

    def live(self) -> list[SimHost]:
        return [host for host in self.hosts.values() if host.peer is not None and not host.freezes]

    def _open(self, host: SimHost, bootstrap: bool) -> None:
        """Start a process. May raise `Killed` or one of `STARTUP_ERRORS`."""
        process = SimProcess(self, host)
        host.work = process.work
        peer = create_peer(self.settings_of(host.id), process.ports, bootstrap=bootstrap)
        recovery = peer.open()
        host.peer = peer
        host.observed = NOT_OBSERVED
        peer.describe(self.info_of(host.id))
        peer.set_slots(self.info.slots)
        self.trace.record(self.now, "start", host.id, recovery=recovery.kind)
        self.network.dial_all(host.id)
        self.wake(host.id)

    # --- Start

    def start(self, peer_id: PeerId, *, bootstrap: bool = False) -> Peer:
        """Start a peer and return it. Raises `Violation` if the peer fails to start."""
        self.try_start(peer_id, bootstrap=bootstrap)
        peer = self.hosts[peer_id].peer
        if peer is None:
            raise Violation(
                "no_exception",
                f"the simulated peer {peer_id} failed to start: {self.hosts[peer_id].startup_error}",
                self.now,
            )
        return peer

    def try_start(self, peer_id: PeerId, *, bootstrap: bool = False) -> None:
        """Try to start a peer, without raising if it crashes at a failpoint or finds its disk corrupted.

        A corrupted disk is replaced with an empty one as soon as the cluster can tolerate losing its data.
        """
        host = self.hosts[peer_id]
        assert host.peer is None, f"cannot start peer {peer_id}, because it is already running"
        host.boot_id += 1
        host.failure = host.startup_error = None
        try:
            self._open(host, bootstrap)
        except Killed as killed:
            self._on_killed(killed)
        except STARTUP_ERRORS as error:
            if not host.disk.corrupted:
                raise
            host.startup_error = str(error)
            host.boot_id += 1
            self.trace.record(self.now, "refused", peer_id)
            self.after(OPERATOR_POLL_S, self._replace_disk, host, host.boot_id)
        else:
            for watcher in self.start_watchers:
                watcher(host)

    def _replace_disk(self, host: SimHost, boot_id: int) -> None:
        if host.boot_id != boot_id or host.peer is not None:
            return
        if host.kept_down or not self.may_lose_disk(host.id):
            self.after(OPERATOR_POLL_S, self._replace_disk, host, boot_id)
            return
        self.wipe(host.id)
        self.try_start(host.id)

    def may_lose_disk(self, peer_id: PeerId) -> bool:
        """Return whether the cluster can tolerate the loss of this peer's disk.

        It can if at least two other peers exist and all of them are running voters, because durability requires a
        majority of the disks to survive.
        """
        others = [host.peer for host in self.hosts.values() if host.id != peer_id]
        if len(others) < 2 or self.has_unverified_disk():
            return False
        return all(peer is not None and peer.raft.is_voter(peer.id) and peer.raft.applied_index > 1 for peer in others)

    # --- Stop

    def _on_killed(self, killed: Killed) -> None:
        host = self.hosts[killed.peer]
        self.trace.record(self.now, "killed_at", killed.peer, point=killed.point)
        self.injected["power_at" if host.loses_power else "kill_at"] += 1
        (self.lose_power if host.loses_power else self.kill)(killed.peer)
        self.keep_down(killed.peer)
        self.after(host.restart_after_s, self.allow_restart, killed.peer)

    def kill(self, peer_id: PeerId) -> None:
        """Kill a peer's process, like `kill -9`."""
        host = self.hosts[peer_id]
        self._end_process(host, "kill")
        host.disk.kill()

    def lose_power(self, peer_id: PeerId) -> None:
        self._end_process(self.hosts[peer_id], "power")
        self.hosts[peer_id].disk.lose_power()
        self.hosts[peer_id].blobs.lose_power()

    def tear_write(self, peer_id: PeerId) -> None:
        """Cut a peer's power in the middle of a write."""
        self._end_process(self.hosts[peer_id], "power")
        self.hosts[peer_id].disk.tear()

    def wipe(self, peer_id: PeerId) -> None:
        """Stop a peer and replace its disk with an empty one."""
        self._end_process(self.hosts[peer_id], "wipe")
        self.hosts[peer_id].disk.wipe()
        self.hosts[peer_id].history.wipe()

    def take_image(self, peer_id: PeerId) -> Callable[[], None]:
        """Copy a peer's data directory. Return a function that stops the peer and puts the copy back."""
        host = self.hosts[peer_id]
        restorers = (host.disk.take_image(), host.history.take_image(), host.blobs.take_image())

        def revert() -> None:
            self._end_process(host, "kill")
            self.trace.record(self.now, "revert", peer_id)
            for restore in restorers:
                restore()
            host.was_reverted = True
            self.unverified.add(peer_id)

        return revert

    def has_unverified_disk(self) -> bool:
        """Return whether a reverted peer may still learn of its rollback, because it has not met every other peer."""
        for peer in sorted(self.unverified):
            if all(link.connection for link in self.network.links.values() if link.target == peer):
                self.unverified.remove(peer)
        return bool(self.unverified)

    def _end_process(self, host: SimHost, cause: str) -> None:
        if host.peer is None:
            return
        self.trace.record(self.now, cause, host.id)
        host.peer = host.work = None
        host.boot_id += 1
        host.step_at = NEVER
        host.held_inputs.clear()
        host.freezes = 0
        self.network.drop_all(host.id)
        for watcher in self.stop_watchers:
            watcher(host)

    def install(self, peer_id: PeerId, newest_level: int) -> None:
        """Kill a peer and simulate installing a release whose highest protocol version is `newest_level`."""
        self.trace.record(self.now, "install", peer_id, newest_level=newest_level)
        self.hosts[peer_id].newest_level = newest_level
        self.kill(peer_id)

    def freeze(self, peer_id: PeerId) -> None:
        """Suspend a peer, like SIGSTOP. Its connections stay open, but it reads nothing."""
        host = self.hosts[peer_id]
        self.trace.record(self.now, "freeze", peer_id)
        host.freezes += 1
        host.step_at = NEVER

    def thaw(self, peer_id: PeerId) -> None:
        host = self.hosts[peer_id]
        if not host.freezes:
            return
        host.freezes -= 1
        if host.freezes:
            return
        self.trace.record(self.now, "thaw", peer_id)
        held, host.held_inputs = host.held_inputs, []
        for call, boot_id in held:
            if host.peer is not None and host.boot_id == boot_id:
                self.call_catching_kill(call, host.peer)
        if host.peer is not None:
            self.network.on_thaw(peer_id)
            self.wake(peer_id)

    def keep_down(self, peer_id: PeerId) -> None:
        """Prevent a restart until a matching call of `allow_restart`. Calls can be nested."""
        self.hosts[peer_id].kept_down += 1

    def allow_restart(self, peer_id: PeerId) -> None:
        host = self.hosts[peer_id]
        host.kept_down = max(0, host.kept_down - 1)
        if not host.kept_down and host.peer is None and host.startup_error is None:
            self.try_start(peer_id)

    # --- Steps

    def deliver_input(self, host: SimHost, call: Callable[[Peer], None]) -> None:
        """Pass input to the host's current process. A frozen process receives it when it resumes."""
        if host.peer is None:
            return
        if host.freezes:
            host.held_inputs.append((call, host.boot_id))
            return
        self._wake(host)
        call(host.peer)

    def deliver(self, source: PeerId, target: PeerId, frame: bytes) -> bool:
        """Deliver a frame, or return False if the target is frozen. A frame for a stopped peer is dropped."""
        host = self.hosts[target]
        if host.freezes:
            return False
        if host.peer is not None:
            self._wake(host)
            host.peer.on_frame(source, frame)
        return True

    def wake(self, peer_id: PeerId) -> None:
        """Schedule one iteration of the peer's event loop, which processes all input that has arrived by then."""
        self._wake(self.hosts[peer_id])

    def _wake(self, host: SimHost) -> None:
        delay_s = self._step_delay_s + sum(host.step_delays_s) if host.step_delays_s else self._step_delay_s
        at = self.now + delay_s
        if at < host.step_at and host.peer is not None and not host.freezes:
            host.step_at = at
            self.at(at, self._step, host)

    @periodic
    def _step(self, host: SimHost) -> None:
        now, peer = self.now, host.peer
        if host.step_at != now or peer is None:
            return  # The step was rescheduled, or the process has stopped.
        host.step_at = NEVER
        self.steps += 1
        peer.step()
        raft = peer.raft
        observed = (raft.role, raft.term, raft.commit_index, peer.machine.index, raft.config.index)
        host.changed = observed != host.observed
        if host.changed:
            self._trace_changes(host, peer, observed)
        for watcher in self.watchers:
            watcher(host)
        wait_s = max(host.clock.world_time(peer.wake_at()) - now, MIN_STEP_INTERVAL_S)
        if host.step_delays_s:
            wait_s += sum(host.step_delays_s)
        at = now + wait_s
        if at < host.step_at:
            host.step_at = at
            if at != host.wakes_at:  # Usually this wake-up is already in the queue.
                host.wakes_at = at
                self.at(at, self._step, host)

    def skip(self, seconds: float) -> None:
        """Advance time without a gap in the heartbeats and timeouts of the running peers. Wall clocks advance."""
        for host in self.hosts.values():
            if not host.frozen:
                host.clock.skip(seconds)
            host.step_at += seconds
            host.wakes_at += seconds
        self.network.skip(seconds)
        super().skip(seconds)
        for host in self.hosts.values():
            self._wake(host)

    def _trace_changes(self, host: SimHost, peer: Peer, observed: PeerObservation) -> None:
        before, host.observed = host.observed, observed
        role, term, commit, applied, _ = observed
        if (role, term) != before[:2]:
            self.trace.record(self.now, "role", host.id, role=role, term=term)
        if commit != before[2]:
            self.trace.record(self.now, "commit", host.id, index=commit)
        if applied != before[3]:
            host.observed_hash = peer.machine.state_hash
            self.trace.update_digest(f"{host.id} {applied} {host.observed_hash.hex()}")

    def trace_message(self, source: PeerId, target: PeerId, frame: bytes) -> None:
        """Store a network message in the trace. Messages are not included in the hash that is used to compare runs."""
        message = codec.decode_message(frame)
        fields: dict[str, str | int | float] = {"to": target, "what": type(message).__name__, "bytes": len(frame)}
        self.trace.events.append(TraceEvent(self.now, "message", source, fields))

    # --- Queries

    def leader(self) -> Peer | None:
        """Return the running leader with the highest term, or None."""
        leader: Peer | None = None
        for host in self.hosts.values():
            peer = host.peer
            if peer is None or host.freezes or peer.raft.role != "leader":
                continue
            if leader is None or peer.raft.term > leader.raft.term:
                leader = peer
        return leader


class SimProcess:
    """The simulated I/O interfaces of one peer process.

    All callbacks pass through this object, so that a callback for a killed process never reaches the restarted one.
    """

    def __init__(self, world: SimCluster, host: SimHost) -> None:
        self._world = world
        self._host = host
        self.work: WorkerPort = world.make_work(host, self._work_done, self)
        host.disk.before_op = self._before_disk_op
        host.disk.attach(self._flushed, self._disk_failed)
        host.history.restart()
        host.blobs.inbox.clear()
        self._blob_entropy = world.stream(f"blobs {host.id} {host.boot_id}")
        is_slow = world.conditions.large_share and not self._blob_entropy.below(3)
        self._blob_job_s = SLOW_BLOB_JOB_S if is_slow else BLOB_JOB_S
        self.ports = Ports(
            clock=host.clock,
            entropy=world.stream(f"peer {host.id} {host.boot_id}"),
            network=NetworkPort(world.network, host.id),
            disk=host.disk,
            work=self.work,
            history=host.history,
            blobs=SimBlobs(host.blobs, self._after_disk_delay),
            failpoints=self,
            zones=host.zones,
        )

    def _flushed(self, ticket: int) -> None:
        self._world.deliver_input(self._host, lambda peer: peer.on_flushed(ticket))

    def _after_disk_delay(self, call: Callable[[], None]) -> None:
        def deliver() -> None:
            if self._host.work is self.work:
                self._world.deliver_input(self._host, lambda _peer: call())

        self._world.after(self._blob_job_s * self._blob_entropy.random(), deliver)

    def _disk_failed(self, error: OSError) -> None:
        self._host.failure = str(error)
        self._world.kill(self._host.id)

    def _work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        if self._host.work is self.work:
            self._world.deliver_input(self._host, lambda peer: peer.on_work_done(task, fence, outcome))

    # --- Failpoints

    def hit(self, point: str) -> None:
        world, host = self._world, self._host
        world.reached[point] += 1
        if point in world.failpoint_watchers:
            for watcher in world.failpoint_watchers.pop(point):
                watcher(host.id)
        if host.armed == point:
            host.armed = None
            raise Killed(host.id, point)
        if point in TRACED_FAILPOINTS:
            world.trace.record(world.now, TRACED_FAILPOINTS[point], host.id)

    def _before_disk_op(self, op: DiskOp) -> None:
        self.hit(DISK_FAILPOINTS[type(op)])

    # --- WorkObserver

    def on_start(self, attempt: Attempt) -> None:
        world, peer = self._world, self._host.peer
        lease_valid = peer is not None and peer.proctor.trusted(peer.now())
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
        self._world.deliver_input(self._host, lambda peer: peer.handler_rpc.handle(request, reply))
