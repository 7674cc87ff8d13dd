"""The simulated world: hosts, their peers, the network and the injected faults.

Invariants:
- A run is deterministic. It uses one thread, one ordered event queue, and named random number generators derived from
  the seed.
- The peers run production code. The world only simulates their environment.
- A kill at a failpoint stops only that process. The simulation continues.
"""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId, WorkerPort
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.scenario.scenario import Conditions, peer_names
from quorate.netsim.scenario.trace import Trace, TraceEvent
from quorate.netsim.world import peer_config
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.faults.images import Rollback
from quorate.netsim.world.faults.injector import FaultInjector
from quorate.netsim.world.host import NEVER, NOT_OBSERVED, PeerObservation, SimHost, SimProcess
from quorate.netsim.world.lifecycle import OPERATOR_POLL_S, ProcessLifecycle
from quorate.netsim.world.network import SimNetwork
from quorate.netsim.world.timeline import periodic
from quorate.netsim.world.versions import create_peer
from quorate.netsim.world.workers import FinishedAttempt, SimWorkers, StartedAttempt, WorkObserver
from quorate.netsim.world.workflows import ScriptedAttempt
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Stopping, TaskId

MIN_STEP_INTERVAL_S = 1e-6
"""Minimum time between two event loop iterations of a peer that receives no input."""

AttemptCallback = Callable[[TaskId, int, AttemptOutcome | Stopping], None]
WorkerFactory = Callable[[SimHost, AttemptCallback, WorkObserver], WorkerPort]


class BurstClient(Protocol):
    """The client interface that the `overload` fault uses."""

    def burst(self, peer: PeerId, operations: int) -> None: ...


class World(ProcessLifecycle, FaultInjector):
    """A simulated cluster. All hosts are initially stopped.

    Args:
        seed: The seed of all random number generators.
        peers: Number of peers. Used only if `conditions` is omitted.
        conditions: The environment. By default, logs are rarely compacted.
        trace: The trace that records events.
    """

    def __init__(
        self, seed: int, peers: int = 3, conditions: Conditions | None = None, trace: Trace | None = None
    ) -> None:
        ProcessLifecycle.__init__(self)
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
        self.unverified = set()
        self.admitted_clones: list[str] = []
        """A description of each handshake of the `clone` fault that should have been rejected."""
        self.reached: Counter[str] = Counter()
        """The number of hits, by failpoint."""
        self.injected: Counter[str] = Counter()
        """The number of injected faults, by kind."""
        self.healed_at = NEVER
        """The time at which `heal_everything` was called."""
        self.clients: BurstClient | None = None
        self.run_s = self.conditions.run_s
        """The range of run times for tasks that do not specify one."""
        self.settings_of: Callable[[PeerId], PeerSettings] = self._settings
        self.info = peer_config.DEFAULT_SESSION_INFO
        """The capabilities that every simulated peer advertises when it opens its session."""
        self.make_work: WorkerFactory = self._simulated_work
        """Creates the workers for each new process."""
        self.watchers: list[Callable[[SimHost], None]] = []
        self.start_watchers = []
        self.stop_watchers = []
        self.hosts = {peer: SimHost(self, peer) for peer in self.ids}
        self.network = SimNetwork(self)
        self._apply_conditions()
        FaultInjector.__init__(self)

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

    endpoint = running

    def is_frozen(self, peer: PeerId) -> bool:
        return self.hosts[peer].freezes > 0

    def live(self) -> list[SimHost]:
        return [host for host in self.hosts.values() if host.peer is not None and not host.freezes]

    def _open(self, host: SimHost, bootstrap: bool) -> None:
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

    # --- Healing

    def heal_everything(self) -> None:
        """End all faults and start all peers. Corrupted disks are replaced once the other peers are running."""
        self.trace.record(self.now, "heal")
        self.healed_at = self.now
        self.end_faults()
        for peer_id in self.ids:
            host = self.hosts[peer_id]
            host.armed, host.kept_down, host.disk.fail_next = None, 0, None
            host.freezes = min(host.freezes, 1)
            self.thaw(peer_id)
            host.clock.wall_offset_ms = 0
        for source, target in self.network.links:
            link = self.network.links[source, target]
            link.blocked = min(link.blocked, 1)
            self.network.unblock(source, target)
        for peer_id in self.ids:
            host = self.hosts[peer_id]
            if host.newest_level < NEWEST:
                self.install(peer_id, NEWEST)
            if host.peer is None and host.startup_error is None:
                self.try_start(peer_id)
        if self.conditions.spares or self.conditions.raft_only:
            self._add_missing_members()

    def _add_missing_members(self) -> None:
        """Add each host that is not yet a cluster member to the cluster as a voter, one host at a time."""
        leader = self.leader()
        outside = [peer for peer in self.ids if leader is None or peer not in leader.raft.config.members]
        if leader is not None and outside:
            leader.raft.change(ConfChange(outside[0], "voter"))
            self.wake(leader.id)
        # Aimed faults often leave a removal in flight, of which this leader may not know.
        if outside or self.conditions.raft_only:
            self.after(OPERATOR_POLL_S, self._add_missing_members)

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
