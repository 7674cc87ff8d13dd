"""Start, kill, freeze and restart simulated peer processes.

Invariants:
- A kill at a failpoint stops only that process. The simulation continues.
- A disk is replaced only when the cluster can tolerate the loss of its data.
"""

from abc import abstractmethod
from collections import Counter
from collections.abc import Callable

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
"""The errors that a peer raises when its data directory is unusable."""


class ProcessLifecycle(Timeline):
    """The base class that gives `World` its process control methods."""

    hosts: dict[PeerId, SimHost]
    network: SimNetwork
    trace: Trace
    injected: Counter[str]
    """The number of injected faults, by kind."""
    unverified: set[PeerId]
    """The reverted peers that were not yet seen connected to all other peers."""
    start_watchers: list[Callable[[SimHost], None]]
    """Functions that are called after a process has started, before its first step."""
    stop_watchers: list[Callable[[SimHost], None]]
    """Functions that are called after a process has stopped."""

    @abstractmethod
    def _open(self, host: SimHost, bootstrap: bool) -> None:
        """Start a process. May raise `Killed` or one of `STARTUP_ERRORS`."""

    @abstractmethod
    def wake(self, peer_id: PeerId) -> None:
        """Schedule an iteration of the event loop of a peer that has received input."""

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
        restorers = (host.disk.take_image(), host.history.take_image())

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
