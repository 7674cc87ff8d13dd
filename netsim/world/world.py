"""One virtual world: machines, their peers, the links between them, and everything that goes wrong.

Laws:
- A run is a function of its seed: one thread, one heap of calls ordered by (time, number), every draw from a named
  stream of the seed.
- Peers are the real ones. The world only moves bytes, time and power.
- A process that dies at a fault point dies alone: the world goes on.
"""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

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
from quorate.netsim.world.faults.injector import FaultInjector
from quorate.netsim.world.host import NEVER, NOT_OBSERVED, PeerObservation, SimHost, SimProcess
from quorate.netsim.world.lifecycle import OPERATOR_POLL_S, ProcessLifecycle
from quorate.netsim.world.network import SimNetwork
from quorate.netsim.world.versions import create_peer
from quorate.netsim.world.workers import FinishedAttempt, ProcessedItem, SimWorkers, StartedAttempt, WorkObserver
from quorate.scheduling.model.task import AttemptOutcome, TaskId

MIN_STEP_INTERVAL_S = 1e-6
"""Between two turns of one peer that nothing is given to."""

AttemptCallback = Callable[[TaskId, int, AttemptOutcome], None]
WorkerFactory = Callable[[SimHost, AttemptCallback, WorkObserver], WorkerPort]


class BurstClient(Protocol):
    """The clients of a world, as a fault sees them."""

    def burst(self, peer: PeerId, operations: int) -> None: ...


class World(ProcessLifecycle, FaultInjector):
    """All machines are off at first. Without `conditions`: `peers` peers whose logs are not compacted. `trace`: who is
    told what happens.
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
        self.offline_attempts: list[tuple[float, StartedAttempt]] = []
        """Those that were begun on islands, without the log, and when; they stand in neither of the two before."""
        self.offline_successes: set[TaskId] = set()
        """What succeeded among them."""
        self.processed_items: list[ProcessedItem] = []
        """Items of bags that an attempt has worked on to their end, and says so ..."""
        self.acknowledged_items: list[ProcessedItem] = []
        """... and of which it was told that they are done."""
        self.reached: Counter[str] = Counter()
        """Fault points, by name."""
        self.injected: Counter[str] = Counter()
        """Faults, by kind."""
        self.healed_at = NEVER
        """When all faults were over."""
        self.clients: BurstClient | None = None
        self.run_s = self.conditions.run_s
        """How long handlers run whose task does not say it."""
        self.settings_of: Callable[[PeerId], PeerSettings] = self._settings
        self.info = peer_config.DEFAULT_SESSION_INFO
        """What every peer says of itself."""
        self.make_work: WorkerFactory = self._simulated_work
        """The workers of one life of a machine."""
        self.watchers: list[Callable[[SimHost], None]] = []
        self.hosts = {peer: SimHost(self, peer) for peer in self.ids}
        self.network = SimNetwork(self)
        self._apply_conditions()
        FaultInjector.__init__(self)

    def stream(self, name: str) -> SeededEntropy:
        return SeededEntropy(f"{self.seed} {name}")

    def _settings(self, peer: PeerId) -> PeerSettings:
        return peer_config.build_settings(self.conditions, peer, self.initial_voters, self.hosts[peer].newest_level)

    def info_of(self, peer: PeerId) -> PeerDescriptor:
        """What this one says of itself."""
        return peer_config.build_session_info(self.conditions, peer, self.info, self.hosts[peer].newest_level)

    def _simulated_work(self, machine: SimHost, done: AttemptCallback, watching: WorkObserver) -> WorkerPort:
        work = SimWorkers(self.after, self.stream(f"work {machine.id} {machine.boot_id}"), done, watching)
        work.run_s = self.run_s
        return work

    def _apply_conditions(self) -> None:
        given = self.conditions
        self._step_delay_s = given.turn_s
        self.network.delay_s = given.delay_s
        self.network.datagrams = given.datagrams
        region = {peer: name for name, peers in sorted(given.regions.items()) for peer in peers}
        for (source, target), link in self.network.links.items():
            between = "-".join(sorted((region.get(source, ""), region.get(target, ""))))
            link.distance_s = given.region_delay_s.get(between, 0.0)
        for machine in self.hosts.values():
            machine.newest_level = given.first_level
            machine.disk.flush_s = given.flush_s
            machine.history.flush_s = given.history_flush_s
            if given.drift:
                machine.rates.append(1.0 + given.drift * (2.0 * self.stream(f"drift {machine.id}").random() - 1.0))
                machine.update_clock_rate()

    @property
    def digest(self) -> str:
        """Same seed, same digest."""
        return self.trace.digest

    # --- peers

    def running(self, peer: PeerId) -> Peer | None:
        return self.hosts[peer].peer

    endpoint = running

    def is_frozen(self, peer: PeerId) -> bool:
        return self.hosts[peer].freezes > 0

    def live(self) -> list[SimHost]:
        return [machine for machine in self.hosts.values() if machine.peer is not None and not machine.freezes]

    def _open(self, machine: SimHost, found: bool) -> None:
        process = SimProcess(self, machine)
        machine.work = process.work
        peer = create_peer(self.settings_of(machine.id), process.ports, bootstrap=found)
        recovery = peer.open()
        machine.peer = peer
        machine.observed = NOT_OBSERVED
        peer.describe(self.info_of(machine.id))
        peer.set_slots(self.info.slots)
        self.trace.record(self.now, "start", machine.id, recovery=recovery.kind)
        self.network.dial_all(machine.id)
        self.wake(machine.id)

    # --- turns

    def deliver_input(self, machine: SimHost, call: Callable[[Peer], None]) -> None:
        """An input for the process that runs now; a frozen one gets it when it thaws."""
        if machine.peer is None:
            return
        if machine.freezes:
            machine.held_inputs.append((call, machine.boot_id))
            return
        self._wake(machine)
        call(machine.peer)

    def deliver(self, source: PeerId, target: PeerId, frame: bytes) -> bool:
        """False: it is frozen, and reads nothing. Who does not run has lost the frame."""
        machine = self.hosts[target]
        if machine.freezes:
            return False
        if machine.peer is not None:
            self._wake(machine)
            machine.peer.on_frame(source, frame)
        return True

    def wake(self, peer_id: PeerId) -> None:
        """Something is given to this peer: it takes its turn, once for all that is given until then."""
        self._wake(self.hosts[peer_id])

    def _wake(self, machine: SimHost) -> None:
        turn_s = self._step_delay_s + sum(machine.step_delays_s) if machine.step_delays_s else self._step_delay_s
        at = self.now + turn_s
        if at < machine.step_at and machine.peer is not None and not machine.freezes:
            machine.step_at = at
            self.at(at, self._step, machine)

    def _step(self, machine: SimHost) -> None:
        now, peer = self.now, machine.peer
        if machine.step_at != now or peer is None:
            return  # it had its turn before, or has died
        machine.step_at = NEVER
        self.steps += 1
        peer.step()
        raft = peer.raft
        seen = (raft.role, raft.term, raft.commit_index, peer.machine.index, raft.config.index)
        machine.changed = seen != machine.observed
        if machine.changed:
            self._trace_changes(machine, peer, seen)
        for watch in self.watchers:
            watch(machine)
        wait_s = max(machine.clock.world_time(peer.wake_at()) - now, MIN_STEP_INTERVAL_S)
        if machine.step_delays_s:
            wait_s += sum(machine.step_delays_s)
        at = now + wait_s
        if at < machine.step_at:
            machine.step_at = at
            if at != machine.wakes_at:  # which it mostly is: planned before, and put off by what was given to it
                machine.wakes_at = at
                self.at(at, self._step, machine)

    def _trace_changes(self, machine: SimHost, peer: Peer, seen: PeerObservation) -> None:
        """What has changed goes into the trace."""
        before, machine.observed = machine.observed, seen
        role, term, commit, applied, _ = seen
        if (role, term) != before[:2]:
            self.trace.record(self.now, "role", machine.id, role=role, term=term)
        if commit != before[2]:
            self.trace.record(self.now, "commit", machine.id, index=commit)
        if applied != before[3]:
            machine.observed_hash = peer.machine.state_hash
            self.trace.update_digest(f"{machine.id} {applied} {machine.observed_hash.hex()}")

    def trace_message(self, source: PeerId, target: PeerId, frame: bytes) -> None:
        """A frame leaves, and messages are kept; never part of the digest."""
        message = codec.decode_message(frame)
        facts: dict[str, str | int | float] = {"to": target, "what": type(message).__name__, "bytes": len(frame)}
        self.trace.events.append(TraceEvent(self.now, "message", source, facts))

    # --- healing

    def heal_everything(self) -> None:
        """No fault is left, every machine runs, or is given a new disk when the others run."""
        self.trace.record(self.now, "heal")
        self.healed_at = self.now
        self.end_faults()
        for peer_id in self.ids:
            machine = self.hosts[peer_id]
            machine.armed, machine.kept_down, machine.disk.fail_next = None, 0, None
            machine.freezes = min(machine.freezes, 1)
            self.thaw(peer_id)
            machine.clock.wall_offset_ms = 0
        for source, target in self.network.links:
            link = self.network.links[source, target]
            link.blocked = min(link.blocked, 1)
            self.network.unblock(source, target)
        for peer_id in self.ids:
            machine = self.hosts[peer_id]
            if machine.newest_level < NEWEST:
                self.install(peer_id, NEWEST)
            if machine.peer is None and machine.startup_error is None:
                self.try_start(peer_id)
        if self.conditions.spares:
            self._add_missing_members()

    def _add_missing_members(self) -> None:
        """An operator who wants all machines to be members, one after the other."""
        leader = self.leader()
        outside = [peer for peer in self.ids if leader is None or peer not in leader.raft.config.members]
        if leader is not None and outside:
            leader.raft.change(ConfChange(outside[0], "voter"))
            self.wake(leader.id)
        if outside:
            self.after(OPERATOR_POLL_S, self._add_missing_members)

    # --- looking

    def leader(self) -> Peer | None:
        """The peer that leads in the highest term, if any."""
        leader: Peer | None = None
        for machine in self.hosts.values():
            peer = machine.peer
            if peer is None or machine.freezes or peer.raft.role != "leader":
                continue
            if leader is None or peer.raft.term > leader.raft.term:
                leader = peer
        return leader
