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

from quorate.consensus import codec
from quorate.consensus.commands import SessionInfo
from quorate.consensus.levels import NEWEST
from quorate.consensus.members import Change
from quorate.consensus.peer import Peer
from quorate.consensus.ports import PeerId, Work
from quorate.consensus.settings import PeerSettings
from quorate.netsim import configured
from quorate.netsim.clock import SeededEntropy
from quorate.netsim.faults.scoped import Scoped
from quorate.netsim.lives import OPERATOR_LOOKS_S, Lives
from quorate.netsim.machine import NEVER, UNSEEN, Machine, Process, Sight
from quorate.netsim.network import SimNetwork
from quorate.netsim.scenario import Conditions, peer_names
from quorate.netsim.trace import Event, Trace
from quorate.netsim.versions import peer_of
from quorate.netsim.work import Began, Ran, SimWork, Took, Watching
from quorate.scheduling.task import Ending, TaskId

SHORTEST_S = 1e-6
"""Between two turns of one peer that nothing is given to."""

Done = Callable[[TaskId, int, Ending], None]
MakeWork = Callable[[Machine, Done, Watching], Work]


class Asking(Protocol):
    """The clients of a world, as a fault sees them."""

    def burst(self, peer: PeerId, operations: int) -> None: ...


class World(Lives, Scoped):
    """All machines are off at first. Without `conditions`: `peers` peers whose logs are not compacted. `trace`: who is
    told what happens.
    """

    def __init__(
        self, seed: int, peers: int = 3, conditions: Conditions | None = None, trace: Trace | None = None
    ) -> None:
        Lives.__init__(self)
        self.seed = seed
        self.conditions = conditions or Conditions(peers=peers, snapshot_entries=50_000, keep_entries=10_000)
        self.trace = trace or Trace()
        self.ids: tuple[PeerId, ...] = peer_names(self.conditions.peers)
        self.founders = self.ids[: max(1, len(self.ids) - self.conditions.spares)]
        self.steps = 0
        self.began: list[Began] = []
        self.ran: list[Ran] = []
        self.unfenced: list[tuple[float, Began]] = []
        """Those that were begun on islands, without the log, and when; they stand in neither of the two before."""
        self.done_unfenced: set[TaskId] = set()
        """What succeeded among them."""
        self.worked: list[Took] = []
        """Items of bags that an attempt has worked on to their end, and says so ..."""
        self.took: list[Took] = []
        """... and of which it was told that they are done."""
        self.reached: Counter[str] = Counter()
        """Fault points, by name."""
        self.struck: Counter[str] = Counter()
        """Faults, by kind."""
        self.healed_at = NEVER
        """When all faults were over."""
        self.clients: Asking | None = None
        self.run_s = self.conditions.run_s
        """How long handlers run whose task does not say it."""
        self.settings_of: Callable[[PeerId], PeerSettings] = self._settings
        self.info = configured.ALIKE
        """What every peer says of itself."""
        self.make_work: MakeWork = self._simulated_work
        """The workers of one life of a machine."""
        self.watchers: list[Callable[[Machine], None]] = []
        self.machines = {peer: Machine(self, peer) for peer in self.ids}
        self.network = SimNetwork(self)
        self._apply_conditions()
        Scoped.__init__(self)

    def stream(self, name: str) -> SeededEntropy:
        return SeededEntropy(f"{self.seed} {name}")

    def _settings(self, peer: PeerId) -> PeerSettings:
        return configured.settings(self.conditions, peer, self.founders, self.machines[peer].newest_level)

    def info_of(self, peer: PeerId) -> SessionInfo:
        """What this one says of itself."""
        return configured.info(self.conditions, peer, self.info, self.machines[peer].newest_level)

    def _simulated_work(self, machine: Machine, done: Done, watching: Watching) -> Work:
        work = SimWork(self.after, self.stream(f"work {machine.id} {machine.life}"), done, watching)
        work.run_s = self.run_s
        return work

    def _apply_conditions(self) -> None:
        given = self.conditions
        self._turn_s = given.turn_s
        self.network.delay_s = given.delay_s
        self.network.datagrams = given.datagrams
        region = {peer: name for name, peers in sorted(given.regions.items()) for peer in peers}
        for (source, target), link in self.network.links.items():
            between = "-".join(sorted((region.get(source, ""), region.get(target, ""))))
            link.distance_s = given.region_delay_s.get(between, 0.0)
        for machine in self.machines.values():
            machine.newest_level = given.first_level
            machine.disk.flush_s = given.flush_s
            machine.history.flush_s = given.history_flush_s
            if given.drift:
                machine.rates.append(1.0 + given.drift * (2.0 * self.stream(f"drift {machine.id}").random() - 1.0))
                machine.reckon_rate()

    @property
    def digest(self) -> str:
        """Same seed, same digest."""
        return self.trace.digest

    # --- peers

    def running(self, peer: PeerId) -> Peer | None:
        return self.machines[peer].peer

    endpoint = running

    def is_frozen(self, peer: PeerId) -> bool:
        return self.machines[peer].freezes > 0

    def live(self) -> list[Machine]:
        return [machine for machine in self.machines.values() if machine.peer is not None and not machine.freezes]

    def _open(self, machine: Machine, found: bool) -> None:
        process = Process(self, machine)
        machine.work = process.work
        peer = peer_of(self.settings_of(machine.id), process.ports, found=found)
        recovery = peer.open()
        machine.peer = peer
        machine.seen = UNSEEN
        peer.describe(self.info_of(machine.id))
        peer.hold(self.info.slots)
        self.trace.note(self.now, "start", machine.id, recovery=recovery.kind)
        self.network.dial_around(machine.id)
        self.touch(machine.id)

    # --- turns

    def give(self, machine: Machine, call: Callable[[Peer], None]) -> None:
        """An input for the process that runs now; a frozen one gets it when it thaws."""
        if machine.peer is None:
            return
        if machine.freezes:
            machine.held_inputs.append((call, machine.life))
            return
        self._wake(machine)
        call(machine.peer)

    def deliver(self, source: PeerId, target: PeerId, frame: bytes) -> bool:
        """False: it is frozen, and reads nothing. Who does not run has lost the frame."""
        machine = self.machines[target]
        if machine.freezes:
            return False
        if machine.peer is not None:
            self._wake(machine)
            machine.peer.on_frame(source, frame)
        return True

    def touch(self, peer_id: PeerId) -> None:
        """Something is given to this peer: it takes its turn, once for all that is given until then."""
        self._wake(self.machines[peer_id])

    def _wake(self, machine: Machine) -> None:
        turn_s = self._turn_s + sum(machine.late_s) if machine.late_s else self._turn_s
        at = self.now + turn_s
        if at < machine.turn_at and machine.peer is not None and not machine.freezes:
            machine.turn_at = at
            self.at(at, self._turn, machine)

    def _turn(self, machine: Machine) -> None:
        now, peer = self.now, machine.peer
        if machine.turn_at != now or peer is None:
            return  # it had its turn before, or has died
        machine.turn_at = NEVER
        self.steps += 1
        peer.step()
        raft = peer.raft
        seen = (raft.role, raft.term, raft.commit_index, peer.machine.index, raft.config.index)
        machine.changed = seen != machine.seen
        if machine.changed:
            self._tell(machine, peer, seen)
        for watch in self.watchers:
            watch(machine)
        wait_s = max(machine.clock.world_time(peer.wake_at()) - now, SHORTEST_S)
        if machine.late_s:
            wait_s += sum(machine.late_s)
        at = now + wait_s
        if at < machine.turn_at:
            machine.turn_at = at
            if at != machine.wakes_at:  # which it mostly is: planned before, and put off by what was given to it
                machine.wakes_at = at
                self.at(at, self._turn, machine)

    def _tell(self, machine: Machine, peer: Peer, seen: Sight) -> None:
        """What has changed goes into the trace."""
        before, machine.seen = machine.seen, seen
        role, term, commit, applied, _ = seen
        if (role, term) != before[:2]:
            self.trace.note(self.now, "role", machine.id, role=role, term=term)
        if commit != before[2]:
            self.trace.note(self.now, "commit", machine.id, index=commit)
        if applied != before[3]:
            machine.seen_hash = peer.machine.state_hash
            self.trace.mark(f"{machine.id} {applied} {machine.seen_hash.hex()}")

    def sent(self, source: PeerId, target: PeerId, frame: bytes) -> None:
        """A frame leaves, and messages are kept; never part of the digest."""
        message = codec.decode_message(frame)
        facts: dict[str, str | int | float] = {"to": target, "what": type(message).__name__, "bytes": len(frame)}
        self.trace.events.append(Event(self.now, "message", source, facts))

    # --- healing

    def heal_everything(self) -> None:
        """No fault is left, every machine runs, or is given a new disk when the others run."""
        self.trace.note(self.now, "heal")
        self.healed_at = self.now
        self.end_faults()
        for peer_id in self.ids:
            machine = self.machines[peer_id]
            machine.armed, machine.kept_down, machine.disk.fail_next = None, 0, None
            machine.freezes = min(machine.freezes, 1)
            self.thaw(peer_id)
            machine.clock.wall_offset_ms = 0
        for source, target in self.network.links:
            link = self.network.links[source, target]
            link.blocked = min(link.blocked, 1)
            self.network.unblock(source, target)
        for peer_id in self.ids:
            machine = self.machines[peer_id]
            if machine.newest_level < NEWEST:
                self.install(peer_id, NEWEST)
            if machine.peer is None and machine.refused_folder is None:
                self.try_start(peer_id)
        if self.conditions.spares:
            self._take_everybody_in()

    def _take_everybody_in(self) -> None:
        """An operator who wants all machines to be members, one after the other."""
        leader = self.leader()
        outside = [peer for peer in self.ids if leader is None or peer not in leader.raft.config.members]
        if leader is not None and outside:
            leader.raft.change(Change(outside[0], "voter"))
            self.touch(leader.id)
        if outside:
            self.after(OPERATOR_LOOKS_S, self._take_everybody_in)

    # --- looking

    def leader(self) -> Peer | None:
        """The peer that leads in the highest term, if any."""
        leader: Peer | None = None
        for machine in self.machines.values():
            peer = machine.peer
            if peer is None or machine.freezes or peer.raft.role != "leader":
                continue
            if leader is None or peer.raft.term > leader.raft.term:
                leader = peer
        return leader
