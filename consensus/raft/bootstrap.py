"""How a cluster begins, once.

Laws:
- An unfounded peer founds only when every listed peer has said that it is unfounded *and* that it has heard the very
  same map of disks. A peer that has founded never says another map again, so no two maps can both be founded.
- It joins a founding whose map names its own disk; if the map names another disk for it (it was wiped), or none, it
  joins as a learner.
- `found=True` is the operator's word: after a while, those that answered are enough if they are a majority.
- Whoever is not listed in its own cluster file founds nothing: it waits until a cluster takes it in.
"""

import hashlib

from quorate.consensus.protocol.members import initial_config as founding_config
from quorate.consensus.protocol.members import majority_of
from quorate.consensus.protocol.messages import BootstrapStatus, Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.voters import role_in


class Bootstrap:
    """`listed`: the peers of the cluster file."""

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
        self._claims: dict[PeerId, dict[PeerId, str]] = {}
        self.abandoned_by: PeerId = ""
        """One that votes here, and whose disk has begun another cluster since: this one was given up."""

    @property
    def done(self) -> bool:
        return bool(self._voters.identity.founding)

    def disks(self) -> dict[PeerId, str]:
        """The founding map, or what has been heard so far."""
        return self._voters.identity.disks if self.done else dict(self._disks)

    def on_hello(self, hello: Hello) -> str | None:
        """A reason if the two were founded apart."""
        return self._record_status(hello.peer, hello.bootstrap_id, hello.disk, hello.disks)

    def on_status(self, frm: PeerId, message: BootstrapStatus) -> None:
        if message.disk == self._voters.disk_of(frm):
            self._record_status(frm, message.bootstrap_id, message.disk, message.disks)

    def _record_status(self, peer: PeerId, founding: str, disk: str, claimed: dict[PeerId, str]) -> str | None:
        own = self._voters.identity.founding
        if own:
            if founding and founding != own:
                if self._log.config.is_voter(peer, disk):
                    self.abandoned_by = peer
                return f"{peer} belongs to founding {founding}, we to {own}: two clusters of one name"
            if not founding:
                self._send_status(peer)
            return None
        if founding:
            self._join(founding, claimed)
            return None
        self._claims[peer] = claimed
        if self._disks.get(peer) != disk:
            self._disks[peer] = disk
            self._announce_at = float("-inf")
        return None

    def _send_status(self, peer: PeerId) -> None:
        identity = self._voters.identity
        self._gate.send(peer, BootstrapStatus(identity.founding, identity.disk, self.disks()))

    def connected(self, peer: PeerId) -> None:
        if not self.done:
            self._send_status(peer)

    def disconnected(self, peer: PeerId) -> None:
        """What it said may not hold any more."""
        if not self.done and peer in self._disks:
            del self._disks[peer]
            self._claims.pop(peer, None)
            self._announce_at = float("-inf")

    def step(self, now: float) -> None:
        if self.done:
            return
        if now >= self._announce_at:
            self._announce_at = now + 5 * self._settings.heartbeat_s
            for peer in self._others:
                self._send_status(peer)
        everybody = set(self._listed)
        agreed = all(self._claims.get(peer) == self._disks for peer in self._others)
        if self._disks.keys() == everybody and agreed:
            self._bootstrap_with(dict(self._disks))
            return
        waited = now - self._opened_at >= self._settings.bootstrap_wait_s
        if self._force and waited and len(everybody & self._disks.keys()) >= majority_of(everybody):
            self._bootstrap_with({peer: self._disks.get(peer, "") for peer in everybody})

    def _bootstrap_with(self, disks: dict[PeerId, str]) -> None:
        self._failpoints.hit("founding.claim")
        text = repr((self._voters.identity.cluster, sorted(disks.items())))
        founding = hashlib.blake2b(text.encode(), digest_size=16).hexdigest()
        self._join(founding, disks)

    def _join(self, founding: str, disks: dict[PeerId, str]) -> None:
        self._failpoints.hit("founding.join")
        config = founding_config(disks)
        self._log.bootstrap(config)
        self._voters.update(founding=founding, disks=disks, role=role_in(config, self._voters.identity))
        for peer in self._others:
            self._send_status(peer)

    def wake_at(self) -> float:
        return float("inf") if self.done else self._announce_at
