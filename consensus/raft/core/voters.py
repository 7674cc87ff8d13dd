"""Decide by disk ID which peers count as voters.

Invariants:

- A peer counts in commits, elections and check-quorum only with the disk named in the latest configuration.
- This peer may campaign if it is a voter in the latest or the last committed configuration. A peer whose removal is not
  yet committed must be able to campaign, because it may be the only one with the newest entries (Raft thesis, section
  4.2.2).
- A peer with a replacement disk counts as a new voter, because it has forgotten its earlier votes. It can vote only
  after the removal of the old disk is committed, so it cannot help to elect two leaders in one term.
- This peer's role in the last committed configuration is stored in the identity file.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.bounds import WalPosition
from quorate.consensus.protocol.members import RaftConfig, generation_of
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import DiskOp, PeerId
from quorate.consensus.raft.core.identity import DiskIdentity, DiskRole, write_identity
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.state import Roster
from quorate.consensus.storage.wal_format import segment_of


class VoterEligibility:
    def __init__(
        self, identity: DiskIdentity, log: RaftLog, roster: Roster, save: Callable[[DiskIdentity], None]
    ) -> None:
        self.identity = identity
        self.startup_incarnation = identity.incarnation
        """This peer's restart counter at startup. Handshakes send this value even if the counter is raised later."""
        self._log = log
        self._roster = roster
        self._save = save
        self.identities: dict[PeerId, tuple[str, int]] = {identity.peer: (identity.disk, identity.incarnation)}
        """The disk ID and the incarnation in each peer's last accepted handshake."""
        self.addresses: dict[PeerId, str] = {}
        """The address that each peer reported in its handshake."""
        self.eligible: frozenset[PeerId] = frozenset()
        """The voters whose reported disk ID matches the configuration."""
        self.can_campaign = False
        self._recompute()
        roster.listeners.append(self._recompute)

    def _recompute(self) -> None:
        """Compare the reported disk IDs with the latest configuration."""
        identity = self.identity
        roster = self._roster
        self.eligible = frozenset(
            peer for peer, (disk, _) in self.identities.items() if roster.voters.get(peer) == disk
        )
        self.can_campaign = roster.is_voter or (
            identity.role == "voter" and roster.config.index > identity.config_index
        )

    @property
    def voter(self) -> bool:
        return self._roster.is_voter

    def should_answer(self, disk: str, sender: PeerId) -> bool:
        """Return whether this peer may answer a candidate's vote request.

        It may if the candidate's configuration lists this peer, with its current data directory, as a voter. It also
        may if its own configuration lists both peers as voters. Either is enough, because one of the two configurations
        can be outdated.
        """
        return disk == self.identity.disk or (self.voter and sender in self.eligible)

    def disk_of(self, peer: PeerId) -> str | None:
        return self.identities[peer][0] if peer in self.identities else None

    def has_restarted_since(self, peer: PeerId, incarnation: int) -> bool:
        """Return whether the peer's last handshake came from a later process than the one with that incarnation."""
        return peer in self.identities and self.identities[peer][1] > incarnation

    def on_hello(self, hello: Hello) -> str | None:
        """Record the identity in a peer's handshake.

        Return a reason to reject the connection if the same process has since announced a newer disk ID.
        """
        known = self.identities.get(hello.peer)
        if known is not None and known[1] == hello.incarnation and generation_of(hello.disk) < generation_of(known[0]):
            return f"{hello.peer} has replaced the disk ID {hello.disk} with {known[0]}"
        self.identities[hello.peer] = (hello.disk, hello.incarnation)
        self._recompute()
        return None

    def forget(self, peer: PeerId) -> None:
        """Delete what the handshakes of a peer that cannot vote have reported."""
        self.identities.pop(peer, None)
        self.addresses.pop(peer, None)

    def update_address(self, hello: Hello) -> bool:
        """Record the sender's address and return whether it changed."""
        before = self.addresses.get(hello.peer, "")
        self.addresses[hello.peer] = hello.address
        return before != hello.address

    def update(self, **changes: object) -> None:
        self.identity = msgspec.structs.replace(self.identity, **changes)
        self._recompute()
        self._save(self.identity)

    def change_disk(self, disk: str, incarnation: int) -> None:
        """Continue under a new disk ID, with which this peer is not a voter."""
        self.identities[self.identity.peer] = (disk, self.startup_incarnation)
        role = self.identity.role
        self.update(disk=disk, incarnation=incarnation, role="learner" if role == "voter" else role)
        self._roster.change_disk(disk)

    def record_flush(self, mark: WalPosition) -> list[DiskOp]:
        """Return disk operations that record in the identity file how far the write-ahead log is flushed.

        This is done only on the first flush of each log segment.
        """
        if segment_of(mark) <= segment_of(self.identity.flushed):
            return []
        self.identity = msgspec.structs.replace(self.identity, flushed=mark)
        return write_identity(self.identity)

    def on_commit(self, commit_index: int) -> None:
        """Persist this peer's role when a newer configuration commits."""
        identity = self.identity
        committed = self._log.config_at(max(commit_index, self._log.base_index))
        if committed.index > identity.config_index:
            self.update(role=role_in(committed, identity), config_index=committed.index)


def role_in(config: RaftConfig, identity: DiskIdentity) -> DiskRole:
    """Return this peer's role in a Raft configuration, or "removed" if it used to be a member and no longer is."""
    member = config.members.get(identity.peer)
    if member is None:
        return "removed" if identity.role else ""
    if member.role == "voter" and member.disk != identity.disk:
        return "learner"
    return member.role
