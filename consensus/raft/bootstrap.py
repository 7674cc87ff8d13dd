"""Bootstrap a new cluster exactly once.

Invariants:

- Each data directory has a random disk ID. A peer bootstraps only when all peers in the cluster file have empty data
  directories and agree on each other's disk IDs. After that it never reports different IDs, so the peers cannot form
  two clusters.
- A peer joins an existing cluster as a voter if its disk ID is one of those agreed at bootstrap, and otherwise as a
  learner.
- A forced bootstrap proceeds with a majority of the listed peers after a short wait.
- A peer that is not listed in its own cluster file never bootstraps. It waits to be added.
"""

import hashlib
from math import inf

from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import initial_config, majority_of
from quorate.consensus.protocol.messages import BootstrapStatus, Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.core.voters import role_in


class Bootstrap(RaftComponent):
    """Agrees on the initial configuration with the peers in the cluster file."""

    def __init__(self, core: RaftCore, *, force: bool) -> None:
        super().__init__(core)
        self._others = tuple(peer for peer in sorted(core.listed) if peer != core.me)
        self._force = force
        self._opened_at = core.clock.monotonic()
        self._announce_at = -inf
        self._disks = {core.me: core.disk_id}
        self._reported_disks: dict[PeerId, dict[PeerId, str]] = {}

    def disks(self) -> dict[PeerId, str]:
        """Return the disk ID of each initial member or, before bootstrap, of each peer discovered so far."""
        return self._voters.identity.disks if self._state.bootstrapped else dict(self._disks)

    def check_hello(self, hello: Hello) -> str | None:
        """Return the reason to reject a handshake if the sender was bootstrapped separately."""
        own = self._voters.identity.bootstrap_id
        if not own or hello.bootstrap_id in ("", own):
            return None
        return (
            f"{hello.peer} belongs to a different cluster with the same name (bootstrap ID {hello.bootstrap_id}, "
            f"expected {own})"
        )

    def on_status(self, sender: PeerId, message: BootstrapStatus) -> None:
        if message.disk == self._voters.disk_of(sender):
            self.record_status(sender, message)

    def record_status(self, peer: PeerId, status: Hello | BootstrapStatus) -> None:
        if self._state.bootstrapped:
            if not status.bootstrap_id:
                self._send_status(peer)
        elif status.bootstrap_id:
            self._join(status.bootstrap_id, status.disks, Lineage(status.lineage.root, status.lineage.recoveries))
        else:
            self._reported_disks[peer] = status.disks
            if self._disks.get(peer) != status.disk:
                self._disks[peer] = status.disk
                self._announce_at = -inf

    def _send_status(self, peer: PeerId) -> None:
        identity = self._voters.identity
        self._gate.send(peer, BootstrapStatus(identity.bootstrap_id, identity.disk, self.disks(), identity.lineage))

    def connected(self, peer: PeerId) -> None:
        if not self._state.bootstrapped:
            self._send_status(peer)

    def disconnected(self, peer: PeerId) -> None:
        """Discard what a disconnected peer reported, because it may return with another disk."""
        if not self._state.bootstrapped and peer in self._disks:
            del self._disks[peer]
            self._reported_disks.pop(peer, None)
            self._announce_at = -inf

    def step(self, now: float) -> None:
        if self._state.bootstrapped:
            return
        if now >= self._announce_at:
            self._announce_at = now + 5 * self._settings.heartbeat_s
            for peer in self._others:
                self._send_status(peer)
        listed = set(self._state.listed)
        agreed = all(self._reported_disks.get(peer) == self._disks for peer in self._others)
        if self._disks.keys() == listed and agreed:
            self._bootstrap_with(dict(self._disks))
            return
        waited = now - self._opened_at >= self._settings.bootstrap_wait_s
        if self._force and waited and len(listed & self._disks.keys()) >= majority_of(listed):
            self._bootstrap_with({peer: self._disks.get(peer, "") for peer in listed})

    def _bootstrap_with(self, disks: dict[PeerId, str]) -> None:
        self._failpoints.hit("bootstrap.agree")
        bootstrap_id = derive_bootstrap_id(self._voters.identity.cluster, disks)
        self._join(bootstrap_id, disks, Lineage(bootstrap_id))

    def _join(self, bootstrap_id: str, disks: dict[PeerId, str], lineage: Lineage) -> None:
        self._failpoints.hit("bootstrap.join")
        config = initial_config(disks)
        self._log.bootstrap(config)
        role = role_in(config, self._voters.identity)
        self._voters.update(bootstrap_id=bootstrap_id, disks=disks, role=role, lineage=lineage)
        for peer in self._others:
            self._send_status(peer)

    def wake_at(self) -> float:
        return inf if self._state.bootstrapped else self._announce_at


def derive_bootstrap_id(cluster: str, disks: dict[PeerId, str]) -> str:
    """Return the ID that every founding peer computes for a new cluster."""
    return hashlib.blake2b(repr((cluster, sorted(disks.items()))).encode(), digest_size=16).hexdigest()
