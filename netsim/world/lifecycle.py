"""Lives of processes: how they begin, end, stand still and come back, and what becomes of the disk meanwhile.

Laws:
- A process that dies at a fault point dies alone: the world goes on.
- A disk is replaced only when the others can spare what it knew.
"""

from abc import abstractmethod
from collections import Counter

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.recovery import MissingSnapshotError
from quorate.consensus.storage.snapshot import InvalidSnapshotError
from quorate.consensus.storage.wal_recovery import CorruptWalError, ForeignWalError
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.failpoints import Killed
from quorate.netsim.world.host import NEVER, SimHost
from quorate.netsim.world.network import SimNetwork
from quorate.netsim.world.timeline import Timeline

OPERATOR_POLL_S = 0.5
STARTUP_ERRORS = (CorruptWalError, ForeignWalError, MissingSnapshotError, InvalidSnapshotError, ForeignDataDirError)
"""How a peer says that its folder cannot be trusted."""


class ProcessLifecycle(Timeline):
    """The part of a world that starts processes and ends them."""

    hosts: dict[PeerId, SimHost]
    network: SimNetwork
    trace: Trace
    injected: Counter[str]
    """Faults, by kind."""

    @abstractmethod
    def _open(self, machine: SimHost, found: bool) -> None:
        """A process begins. It may raise `Killed`, or one of `REFUSALS`."""

    @abstractmethod
    def wake(self, peer_id: PeerId) -> None:
        """Something is given to this peer: it takes its turn."""

    # --- beginning

    def start(self, peer_id: PeerId, *, bootstrap: bool = False) -> Peer:
        """Raises `Violation` if it does not run then: for tests, where nothing stands in the way."""
        self.try_start(peer_id, bootstrap=bootstrap)
        peer = self.hosts[peer_id].peer
        if peer is None:
            raise Violation("no_exception", f"{peer_id} did not start: {self.hosts[peer_id].startup_error}", self.now)
        return peer

    def try_start(self, peer_id: PeerId, *, bootstrap: bool = False) -> None:
        """It may die while it starts, or refuse its folder: then an operator gives it an empty disk, as soon as the
        others can spare what it knew.
        """
        machine = self.hosts[peer_id]
        assert machine.peer is None, f"{peer_id} runs already"
        machine.boot_id += 1
        machine.failure = machine.startup_error = None
        try:
            self._open(machine, bootstrap)
        except Killed as killed:
            self._on_killed(killed)
        except STARTUP_ERRORS as refusal:
            if not machine.disk.corrupted:
                raise
            machine.startup_error = str(refusal)
            machine.boot_id += 1
            self.trace.record(self.now, "refused", peer_id)
            self.after(OPERATOR_POLL_S, self._replace_disk, machine, machine.boot_id)

    def _replace_disk(self, machine: SimHost, life: int) -> None:
        if machine.boot_id != life or machine.peer is not None:
            return
        if machine.kept_down or not self.may_lose_disk(machine.id):
            self.after(OPERATOR_POLL_S, self._replace_disk, machine, life)
            return
        self.wipe(machine.id)
        self.try_start(machine.id)

    def may_lose_disk(self, peer_id: PeerId) -> bool:
        """What a disk held survives its loss only if all others run and vote: the promise speaks of a surviving
        majority.
        """
        others = [machine.peer for machine in self.hosts.values() if machine.id != peer_id]
        return len(others) >= 2 and all(
            peer is not None and peer.raft.is_voter(peer.id) and peer.raft.applied_index > 1 for peer in others
        )

    # --- ending

    def _on_killed(self, killed: Killed) -> None:
        machine = self.hosts[killed.peer]
        self.trace.record(self.now, "killed_at", killed.peer, point=killed.point)
        self.injected["power_at" if machine.loses_power else "kill_at"] += 1
        (self.lose_power if machine.loses_power else self.kill)(killed.peer)
        self.keep_down(killed.peer)
        self.after(machine.restart_after_s, self.allow_restart, killed.peer)

    def kill(self, peer_id: PeerId) -> None:
        """kill -9."""
        machine = self.hosts[peer_id]
        self._end_process(machine, "kill")
        machine.disk.kill()

    def lose_power(self, peer_id: PeerId) -> None:
        self._end_process(self.hosts[peer_id], "power")
        self.hosts[peer_id].disk.lose_power()

    def tear_write(self, peer_id: PeerId) -> None:
        """Power fails in the middle of a write."""
        self._end_process(self.hosts[peer_id], "power")
        self.hosts[peer_id].disk.tear()

    def wipe(self, peer_id: PeerId) -> None:
        """The disk is replaced by an empty one."""
        self._end_process(self.hosts[peer_id], "wipe")
        self.hosts[peer_id].disk.wipe()
        self.hosts[peer_id].history.wipe()

    def _end_process(self, machine: SimHost, how: str) -> None:
        if machine.peer is None:
            return
        self.trace.record(self.now, how, machine.id)
        machine.peer = machine.work = None
        machine.boot_id += 1
        machine.step_at = NEVER
        machine.held_inputs.clear()
        machine.freezes = 0
        self.network.drop_all(machine.id)

    def install(self, peer_id: PeerId, newest_level: int) -> None:
        """Another version of the program, for its next start; the one that runs is killed."""
        self.trace.record(self.now, "install", peer_id, newest_level=newest_level)
        self.hosts[peer_id].newest_level = newest_level
        self.kill(peer_id)

    def freeze(self, peer_id: PeerId) -> None:
        """SIGSTOP: connections stay, nothing is read."""
        machine = self.hosts[peer_id]
        self.trace.record(self.now, "freeze", peer_id)
        machine.freezes += 1
        machine.step_at = NEVER

    def thaw(self, peer_id: PeerId) -> None:
        machine = self.hosts[peer_id]
        if not machine.freezes:
            return
        machine.freezes -= 1
        if machine.freezes:
            return
        self.trace.record(self.now, "thaw", peer_id)
        held, machine.held_inputs = machine.held_inputs, []
        for call, life in held:
            if machine.peer is not None and machine.boot_id == life:
                self.call_catching_kill(call, machine.peer)
        if machine.peer is not None:
            self.network.on_thaw(peer_id)
            self.wake(peer_id)

    def keep_down(self, peer_id: PeerId) -> None:
        """It does not come back before everything that keeps it down is over."""
        self.hosts[peer_id].kept_down += 1

    def allow_restart(self, peer_id: PeerId) -> None:
        machine = self.hosts[peer_id]
        machine.kept_down = max(0, machine.kept_down - 1)
        if not machine.kept_down and machine.peer is None and machine.startup_error is None:
            self.try_start(peer_id)
