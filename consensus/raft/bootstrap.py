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

from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import initial_config, majority_of
from quorate.consensus.protocol.messages import BootstrapStatus, Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.voters import role_in


class Bootstrap:
    """Agrees on the initial configuration with the peers `listed` in the cluster file."""

    def __init__(self, core: RaftContext, listed: tuple[PeerId, ...], *, force: bool) -> None:
        self._listed = listed
        self._others = tuple(peer for peer in sorted(listed) if peer != core.voters.me)
        self._settings = core.settings
        self._log = core.log
        self._voters = core.voters
        self._gate = core.gate
        self._failpoints = core.failpoints
        self._force = force
        self._opened_at = core.clock.monotonic()
        self._announce_at = float("-inf")
        identity = core.voters.identity
        self._disks: dict[PeerId, str] = {identity.peer: identity.disk}
        self._reported_disks: dict[PeerId, dict[PeerId, str]] = {}

    @property
    def done(self) -> bool:
        return bool(self._voters.identity.bootstrap_id)

    def disks(self) -> dict[PeerId, str]:
        """Return the disk ID of each initial member or, before bootstrap, of each peer discovered so far."""
        return self._voters.identity.disks if self.done else dict(self._disks)

    def check_hello(self, hello: Hello) -> str | None:
        """Return the reason to reject a handshake if the sender was bootstrapped separately."""
        own = self._voters.identity.bootstrap_id
        if not own or hello.bootstrap_id in ("", own):
            return None
        return (
            f"{hello.peer} belongs to a different cluster with the same name (bootstrap ID {hello.bootstrap_id}, "
            f"expected {own})"
        )

    def on_hello(self, hello: Hello) -> None:
        self._record_status(hello.peer, hello)

    def on_status(self, sender: PeerId, message: BootstrapStatus) -> None:
        if message.disk == self._voters.disk_of(sender):
            self._record_status(sender, message)

    def _record_status(self, peer: PeerId, status: Hello | BootstrapStatus) -> None:
        if self.done:
            if not status.bootstrap_id:
                self._send_status(peer)
        elif status.bootstrap_id:
            self._join(status.bootstrap_id, status.disks, Lineage(status.lineage.root, status.lineage.recoveries))
        else:
            self._reported_disks[peer] = status.disks
            if self._disks.get(peer) != status.disk:
                self._disks[peer] = status.disk
                self._announce_at = float("-inf")

    def _send_status(self, peer: PeerId) -> None:
        identity = self._voters.identity
        self._gate.send(peer, BootstrapStatus(identity.bootstrap_id, identity.disk, self.disks(), identity.lineage))

    def connected(self, peer: PeerId) -> None:
        if not self.done:
            self._send_status(peer)

    def disconnected(self, peer: PeerId) -> None:
        """Discard what a disconnected peer reported, because it may return with another disk."""
        if not self.done and peer in self._disks:
            del self._disks[peer]
            self._reported_disks.pop(peer, None)
            self._announce_at = float("-inf")

    def step(self, now: float) -> None:
        if self.done:
            return
        if now >= self._announce_at:
            self._announce_at = now + 5 * self._settings.heartbeat_s
            for peer in self._others:
                self._send_status(peer)
        listed = set(self._listed)
        agreed = all(self._reported_disks.get(peer) == self._disks for peer in self._others)
        if self._disks.keys() == listed and agreed:
            self._bootstrap_with(dict(self._disks))
            return
        waited = now - self._opened_at >= self._settings.bootstrap_wait_s
        if self._force and waited and len(listed & self._disks.keys()) >= majority_of(listed):
            self._bootstrap_with({peer: self._disks.get(peer, "") for peer in listed})

    def _bootstrap_with(self, disks: dict[PeerId, str]) -> None:
        self._failpoints.hit("bootstrap.agree")
        text = repr((self._voters.identity.cluster, sorted(disks.items())))
        bootstrap_id = hashlib.blake2b(text.encode(), digest_size=16).hexdigest()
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
        return float("inf") if self.done else self._announce_at
