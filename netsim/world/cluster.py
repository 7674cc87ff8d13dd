"""Run the peers of a simulated cluster: start, step, freeze and kill their processes.

Invariants:
- A run is deterministic. It runs one thread at a time, and uses one ordered event queue and named random number
  generators derived from the seed.
- The peers run production code. Only their environment is simulated.
- A kill at a failpoint stops only that process. The simulation continues.
- A disk is replaced only when the cluster can tolerate the loss of its data.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from quorate.consensus.compatibility.startup import IncompatibleDataDirError, verify_data_dir
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import AppendJournal, PeerDescriptor
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import PeerId, Ports, WorkerPort
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.recovery import MissingSnapshotError
from quorate.consensus.replica.remote_history import RemoteHistory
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
from quorate.netsim.world.releases import FAULTY_RELEASE, FaultyPeer
from quorate.netsim.world.timeline import Timeline, periodic
from quorate.netsim.world.workers import NO_WORKER, FinishedAttempt, SimWorkers, StartedAttempt
from quorate.netsim.world.workflows import WORKFLOWS, WorkflowChannel, WorkflowLog, WorkflowWorkers
from quorate.scheduling.model.history import HistoryRow
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Stopping, Task, TaskId

OPERATOR_POLL_S = 0.5
YEAR_MS = 365 * 86_400_000
STARTUP_ERRORS = (
    CorruptWalError,
    ForeignWalError,
    MissingSnapshotError,
    InvalidSnapshotError,
    ForeignDataDirError,
    IncompatibleDataDirError,
)
"""The errors that a peer raises when its data directory is unusable."""
TRACED_FAILPOINTS = {"snapshot.taken": "snapshot", "install.done": "installed"}
"""Failpoints that also appear in the trace, with their trace event kind."""
MIN_STEP_INTERVAL_S = 1e-6
"""Minimum time between two event loop iterations of a peer that receives no input."""

WorkflowWorkersFactory = Callable[["SimProcess"], WorkflowWorkers]


class Rollback(NamedTuple):
    """A rollback, and the peers that must be able to tell.

    Attributes:
        disk: The disk ID in the copy.
        witnesses: The `boot_id` of the process that has evidence on each host, or None if the evidence is on its disk.
    """

    disk: str
    witnesses: dict[PeerId, int | None]


class ObservedBackup(Struct, frozen=True):
    """A download of a backup that has ended while its peer was running.

    Attributes:
        committed_before: The highest commit index when it was requested.
        index: The log index in its header.
        error: Why it has failed, or "".
    """

    peer: PeerId
    committed_before: int
    index: int
    data: bytes
    error: str


class Frontier(NamedTuple):
    """The highest term and the highest commit index that any process has reached."""

    term: int = 0
    commit_index: int = 0


class SimCluster(Timeline):
    """The hosts of a simulation, their peers and the network. All hosts are initially stopped.

    Args:
        seed: The seed of all random number generators.
        peers: Number of peers. Used only if `conditions` is omitted.
        conditions: The environment. By default, logs are rarely compacted.
        trace: The trace that records events.
    """

    def __init__(  # noqa: PLR0915 - one statement for each attribute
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
        self.workflows = WorkflowLog()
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
        self.backups: list[ObservedBackup] = []
        self.history_rows: dict[int, HistoryRow] = {}
        """Every row that a peer has added to its history when it applied a log entry, by `end_seq`."""
        self._frontier = Frontier()
        self.reached: Counter[str] = Counter()
        """The number of hits, by failpoint."""
        self.injected: Counter[str] = Counter()
        """The number of injected faults, by kind."""
        self.healed_at = NEVER
        """The time at which `World.heal_everything` was called."""
        self.send_burst: Callable[[PeerId, int], None] | None = None
        """Sends a number of requests to a peer, for the `overload` fault."""
        self.settings_of: Callable[[PeerId], PeerSettings] = self._settings
        self.info = peer_config.DEFAULT_SESSION_INFO
        """The capabilities that every simulated peer advertises when it opens its session."""
        self.make_work: Callable[[SimProcess], WorkerPort] = SimProcess.create_scripted_workers
        """Creates the workers for each new process."""
        self.make_workflow_workers: WorkflowWorkersFactory | None = None
        """Creates the part of those workers that runs scripted workflows."""
        self.workflow_workers: dict[PeerId, WorkflowWorkers] = {}
        """That part for each running process."""
        self.watchers: list[Callable[[SimHost], None]] = []
        self.start_watchers: list[Callable[[SimHost], None]] = []
        """Functions that are called after a process has started, before its first step."""
        self.stop_watchers: list[Callable[[SimHost], None]] = []
        """Functions that are called after a process has stopped."""
        self.failpoint_watchers: dict[str, list[Callable[[PeerId], None]]] = {}
        """Functions that are called once, with the next peer that passes each failpoint."""
        self.hosts = {peer: SimHost(self, peer, self.stream(f"disk {peer}")) for peer in self.ids}
        """The hosts of the permanent peers."""
        self.all_hosts = dict(self.hosts)
        """Those and the hosts of all temporary peers, including the departed ones."""
        self.host_watchers: list[Callable[[SimHost], None]] = []
        """Functions that are called with the host of each temporary peer before it starts."""
        self.network = SimNetwork(self, self.all_hosts, self.stream, self.wake)
        if self.trace.messages:
            self.network.send_watchers.append(self._trace_message)
        self._apply_conditions()

    def stream(self, name: str) -> SeededEntropy:
        return SeededEntropy(f"{self.seed} {name}")

    def _settings(self, peer: PeerId) -> PeerSettings:
        return peer_config.build_settings(self.conditions, peer, self.initial_voters, self.all_hosts[peer].release)

    def info_of(self, peer: PeerId) -> PeerDescriptor:
        """Return the capabilities that a peer advertises, including its region, resources and handler versions."""
        host = self.all_hosts[peer]
        info = peer_config.build_session_info(self.conditions, peer, self.info)
        return info if host.deployed is None else replace(info, declared=(*info.declared, host.deployed))

    def record(self, kind: str, peer: PeerId = "", /, **fields: str | int | float) -> None:
        """Add an event to the trace, at the current time."""
        self.trace.record(self.now, kind, peer, **fields)

    def _apply_conditions(self) -> None:
        conditions = self.conditions
        self.network.delay_s = conditions.delay_s
        if conditions.past:
            self.wall_start_ms += conditions.past.years * YEAR_MS
        if conditions.workflows:
            self.watchers.append(self.workflows.read_journals)
        for pair, link in self.network.links.items():
            link.distance_s = conditions.region_delay_s.get("-".join(sorted(map(conditions.region_of, pair))), 0.0)
        for host in self.hosts.values():
            self._configure(host)

    def _configure(self, host: SimHost) -> None:
        conditions = self.conditions
        host.disk.flush_s = conditions.flush_s
        host.history.flush_s = conditions.history_flush_s
        host.history.prunes = conditions.prunes_history
        host.history.appended = self.history_rows
        if conditions.drift:
            host.rates.append(1.0 + conditions.drift * (2.0 * self.stream(f"drift {host.id}").random() - 1.0))
            host.update_clock_rate()

    def add_temporary_host(self, peer: PeerId) -> SimHost:
        """Add a stopped host with an empty disk, which has links only to the permanent peers."""
        host = self.all_hosts[peer] = SimHost(self, peer, self.stream(f"disk {peer}"))
        self._configure(host)
        self.network.add_links(peer, self.ids)
        for watcher in self.host_watchers:
            watcher(host)
        return host

    # --- Peers

    def running(self, peer: PeerId) -> Peer | None:
        return self.all_hosts[peer].peer

    def live(self) -> list[SimHost]:
        """Return the hosts whose permanent peer is running and not frozen."""
        return [host for host in self.hosts.values() if host.peer is not None and not host.freezes]

    def live_replicas(self) -> list[SimHost]:
        """Like `live`, but include the temporary peers."""
        return [host for host in self.all_hosts.values() if host.peer is not None and not host.freezes]

    def live_peers(self) -> list[Peer]:
        return [host.peer for host in self.hosts.values() if host.peer is not None and not host.freezes]

    def _open(self, host: SimHost, bootstrap: bool) -> None:
        """Start a process. May raise `Killed` or one of `STARTUP_ERRORS`."""
        settings = self.settings_of(host.id)
        contents = verify_data_dir(host.disk, settings)
        process = SimProcess(self, host)
        host.work = process.work
        kind = FaultyPeer if host.release == FAULTY_RELEASE else Peer
        peer = kind(settings, process.ports, bootstrap=bootstrap)
        if isinstance(peer, FaultyPeer):
            peer.faulty_from = host.faulty_from
        recovery = peer.open(contents)
        host.peer = peer
        host.observed = NOT_OBSERVED
        peer.describe(self.info_of(host.id))
        peer.set_slots(self.info.slots)
        self.record("start", host.id, recovery=recovery.kind)
        self.network.dial_all(host.id)
        self.wake(host.id)

    # --- Start

    def start(self, peer_id: PeerId, *, bootstrap: bool = False) -> Peer:
        """Start a peer and return it. Raises `Violation` if the peer fails to start."""
        self.try_start(peer_id, bootstrap=bootstrap)
        if (host := self.all_hosts[peer_id]).peer is None:
            text = f"the simulated peer {peer_id} failed to start: {host.startup_error}"
            raise Violation("no_exception", text, self.now)
        return host.peer

    def try_start(self, peer_id: PeerId, *, bootstrap: bool = False) -> None:
        """Try to start a peer, without raising if it crashes at a failpoint or finds its disk corrupted.

        A corrupted disk is replaced with an empty one as soon as the cluster can tolerate losing its data.
        """
        host = self.all_hosts[peer_id]
        assert host.peer is None, f"cannot start peer {peer_id}, because it is already running"
        host.boot_id += 1
        host.startup_error = None
        try:
            self._open(host, bootstrap)
        except Killed as killed:
            self._on_killed(killed)
        except STARTUP_ERRORS as error:
            if not host.disk.corrupted:
                raise
            host.startup_error = str(error)
            host.boot_id += 1
            self.record("refused", peer_id)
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
        if any(host.blobs.rotted for host in self.hosts.values()):
            return False
        return all(peer is not None and peer.raft.is_voter(peer.id) and peer.raft.applied_index > 1 for peer in others)

    # --- Stop

    def _on_killed(self, killed: Killed) -> None:
        host = self.hosts[killed.peer]
        self.record("killed_at", killed.peer, point=killed.point)
        self.injected["power_at" if host.loses_power else "kill_at"] += 1
        (self.lose_power if host.loses_power else self.kill)(killed.peer)
        self.keep_down(killed.peer)
        self.after(host.restart_after_s, self.allow_restart, killed.peer)

    def kill(self, peer_id: PeerId) -> None:
        """Kill a peer's process, like `kill -9`."""
        self.end_process(self.all_hosts[peer_id], "kill")
        self.all_hosts[peer_id].disk.kill()

    def lose_power(self, peer_id: PeerId) -> None:
        self.end_process(self.hosts[peer_id], "power")
        self.hosts[peer_id].disk.lose_power()
        self.hosts[peer_id].blobs.lose_power()

    def tear_write(self, peer_id: PeerId) -> None:
        """Cut a peer's power in the middle of a write."""
        self.end_process(self.hosts[peer_id], "power")
        self.hosts[peer_id].disk.tear()

    def wipe(self, peer_id: PeerId) -> None:
        """Stop a peer and replace its disk with an empty one."""
        self.end_process(self.hosts[peer_id], "wipe")
        self.hosts[peer_id].disk.wipe()
        self.hosts[peer_id].history.wipe()
        self.hosts[peer_id].blobs.wipe()

    def take_image(self, peer_id: PeerId) -> Callable[[], None]:
        """Copy a peer's data directory. Return a function that stops the peer and puts the copy back."""
        host = self.hosts[peer_id]
        restorers = (host.disk.take_image(), host.history.take_image(), host.blobs.take_image())

        def revert() -> None:
            self.end_process(host, "kill")
            self.record("revert", peer_id)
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

    def end_process(self, host: SimHost, cause: str) -> None:
        """End the host's process, if it has one, and record `cause` in the trace."""
        if host.peer is None:
            return
        self.record(cause, host.id)
        self._frontier = self.find_frontier()
        host.peer = host.work = None
        host.boot_id += 1
        host.step_at = NEVER
        host.held_inputs.clear()
        host.freezes = 0
        self.network.drop_all(host.id)
        if host.id in self.workflow_workers:
            self.workflow_workers.pop(host.id).kill_all()
        for watcher in self.stop_watchers:
            watcher(host)

    def stop_workflows(self) -> None:
        """End the threads of all scripted workflows, after which the simulation cannot continue."""
        while self.workflow_workers:
            self.workflow_workers.popitem()[1].kill_all()

    def install(self, peer_id: PeerId, release: int) -> None:
        """Kill a peer and install another simulated release of Quorate on its host."""
        self.record("install", peer_id, release=release)
        self.hosts[peer_id].release = release
        self.kill(peer_id)

    def freeze(self, peer_id: PeerId) -> None:
        """Suspend a peer, like SIGSTOP. Its connections stay open, but it reads nothing."""
        host = self.all_hosts[peer_id]
        self.record("freeze", peer_id)
        host.freezes += 1
        host.step_at = NEVER

    def thaw(self, peer_id: PeerId) -> None:
        host = self.all_hosts[peer_id]
        if not host.freezes:
            return
        host.freezes -= 1
        if host.freezes:
            return
        self.record("thaw", peer_id)
        peer = host.peer
        held = host.held_inputs
        host.held_inputs = []
        for call in held:
            if host.peer is peer:  # An earlier input may have killed the process.
                self.call_catching_kill(call, peer)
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
            host.held_inputs.append(call)
            return
        self.wake(host.id)
        call(host.peer)

    def wake(self, peer_id: PeerId) -> None:
        """Schedule one iteration of the peer's event loop, which processes all input that has arrived by then."""
        host = self.all_hosts[peer_id]
        at = self.now + (self.conditions.step_delay_s + sum(host.step_delays_s))
        if at < host.step_at and host.peer is not None and not host.freezes:
            host.step_at = at
            self.at(at, self._step, host)

    @periodic
    def _step(self, host: SimHost) -> None:
        now = self.now
        peer = host.peer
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
        for watcher in () if host.release == FAULTY_RELEASE and host.is_contained else self.watchers:
            watcher(host)
        wait_s = max(host.clock.world_time(peer.wake_at()) - now, MIN_STEP_INTERVAL_S)
        at = now + (wait_s + sum(host.step_delays_s))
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
        for peer_id in self.ids:
            self.wake(peer_id)

    def _trace_changes(self, host: SimHost, peer: Peer, observed: PeerObservation) -> None:
        before = host.observed
        host.observed = observed
        role, term, commit, applied, _ = observed
        if (role, term) != before[:2]:
            self.record("role", host.id, role=role, term=term)
        if commit != before[2]:
            self.record("commit", host.id, index=commit)
        if applied != before[3]:
            host.observed_hash = peer.machine.state_hash
            self.trace.update_digest(f"{host.id} {applied} {host.observed_hash.hex()}")

    def _trace_message(self, source: PeerId, target: PeerId, frame: bytes) -> None:
        """Store a network message in the trace. Messages are not included in the hash that is used to compare runs."""
        message = codec.decode_message(frame)
        fields: dict[str, str | int | float] = {"to": target, "what": type(message).__name__, "bytes": len(frame)}
        self.trace.events.append(TraceEvent(self.now, "message", source, fields))

    # --- Queries

    def leader(self) -> Peer | None:
        """Return the running leader with the highest term, or None."""
        leaders = [peer for peer in self.live_peers() if peer.raft.role == "leader"]
        return max(leaders, key=lambda peer: peer.raft.term, default=None)

    def find_frontier(self) -> Frontier:
        rafts = [host.peer.raft for host in self.hosts.values() if host.peer is not None]
        term = max([self._frontier.term, *[raft.term for raft in rafts]])
        return Frontier(term, max([self._frontier.commit_index, *[raft.commit_index for raft in rafts]]))

    def find_on_leader(self, task: TaskId) -> Task | None:
        """Return the leader's record of a task, or None if there is no leader or it does not know the task."""
        leader = self.leader()
        return None if leader is None else leader.find(task)


class SimProcess:
    """The simulated I/O interfaces of one peer process.

    All callbacks pass through this object, so that a callback for a killed process never reaches the restarted one.
    """

    def __init__(self, world: SimCluster, host: SimHost) -> None:
        self.world = world
        self.host = host
        self.work_rng = world.stream(f"work {host.id} {host.boot_id}")
        write_rng = world.stream(f"journal writes {host.id} {host.boot_id}")
        self.workflows = WorkflowChannel(world, world.workflows, host, write_rng, world.conditions.unknown_write_share)
        self.work: WorkerPort = world.make_work(self)
        host.disk.before_op = lambda op: self.hit(DISK_FAILPOINTS[type(op)])
        host.disk.attach(lambda n: self._deliver(lambda peer: peer.on_flushed(n)), lambda _error: world.kill(host.id))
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
            history=RemoteHistory() if host.is_temporary else host.history,
            blobs=SimBlobs(host.blobs, self._after_disk_delay),
            failpoints=self,
            zones=host.zones,
        )

    @property
    def is_running(self) -> bool:
        return self.host.work is self.work

    def _deliver(self, call: Callable[[Peer], None]) -> None:
        if self.is_running:
            self.world.deliver_input(self.host, call)

    def _after_disk_delay(self, call: Callable[[], None]) -> None:
        self.world.after(self._blob_job_s * self._blob_entropy.random(), self._deliver, lambda _peer: call())

    # --- Failpoints

    def hit(self, point: str) -> None:
        world = self.world
        host = self.host
        world.reached[point] += 1
        for watcher in world.failpoint_watchers.pop(point, ()):
            watcher(host.id)
        if host.armed == point:
            host.armed = None
            raise Killed(host.id, point)
        if point in TRACED_FAILPOINTS:
            world.record(TRACED_FAILPOINTS[point], host.id)

    # --- Workers

    def create_scripted_workers(self) -> SimWorkers:
        world = self.world
        host = self.host
        if world.make_workflow_workers is not None:
            world.workflow_workers[host.id] = world.make_workflow_workers(self)
        files = host.blobs if world.conditions.large_share else None
        workflows = world.workflow_workers.get(host.id)
        conditions = world.conditions
        return SimWorkers(world.after, self.work_rng, self, workflows, files, conditions.run_s, conditions.slow_workers)

    def on_unstarted(self, attempt: Attempt) -> None:
        self._deliver(lambda peer: peer.on_work_done(attempt.task, attempt.fence, NO_WORKER))

    def on_start(self, attempt: Attempt) -> None:
        world = self.world
        host = self.host
        isolated_s = 0.0 if attempt.fence else host.live_peer.isolated_s
        start = StartedAttempt(host.id, host.boot_id, attempt, host.has_lease, isolated_s)
        if attempt.fence:
            world.started_attempts.append(start)
        else:
            world.offline_attempts.append((world.now, start))
        world.record("attempt", host.id, task=attempt.task, fence=attempt.fence, handler=attempt.handler)
        if attempt.handler in WORKFLOWS:
            self.workflows.on_start(attempt)

    def on_stopping(self, attempt: Attempt, report: Stopping) -> None:
        if attempt.handler in WORKFLOWS and isinstance(self.work, SimWorkers):
            self.work.running.pop((attempt.task, attempt.fence), None)
            report = self.workflows.on_stopping(report)
        self._deliver(lambda peer: peer.on_work_done(attempt.task, attempt.fence, report))

    def on_finish(self, attempt: Attempt, label: str, outcome: AttemptOutcome) -> None:
        world = self.world
        host = self.host
        task = attempt.task
        fence = attempt.fence
        if not self.is_running:
            return  # The worker died with its process.
        if attempt.handler in WORKFLOWS and isinstance(self.work, SimWorkers):
            self.work.running.pop((task, fence), None)
            outcome = self.workflows.on_finish(attempt, outcome)
        if fence:
            finished = FinishedAttempt(world.now, host.id, host.boot_id, task, attempt.attempt, fence, label)
            world.finished_attempts.append(finished)
            world.record("attempt_over", host.id, task=task, fence=fence, how=label)
        elif label == "succeeded":
            world.offline_successes.add(task)
        self._deliver(lambda peer: peer.on_work_done(task, fence, outcome))

    def call_peer(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        if isinstance(request, AppendJournal) and self.world.conditions.workflows:
            self.workflows.write(request, reply, self._send)
        else:
            self._send(request, reply)

    def _send(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        self._deliver(lambda peer: peer.handler_rpc.handle(request, reply))
