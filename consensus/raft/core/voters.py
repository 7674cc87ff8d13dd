"""Whose disk speaks for whom.

Laws:
- A peer counts (in commits, votes, check-quorum) only with the disk that the newest configuration in our log names as
  the voter of its id.
- We campaign if that is our own disk, or if it was by the last configuration we know to be committed: the newer one may
  never be, and until then nobody else may hold what we hold (Ongaro's thesis, section 4.2.2).
- A disk that takes another's place is a voter of its own: the old one is out, by a committed entry, before the new one
  is in. That proves that votes which the old one may have cast, and the new one forgot, elected nobody.
- What we are by the last committed configuration is remembered in the identity file, so that a start can say it.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import DiskOp, PeerId
from quorate.consensus.raft.core.identity import DiskIdentity, DiskRole, write_identity
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.storage.wal_format import Position, segment_of


class VoterEligibility:
    def __init__(
        self, identity: DiskIdentity, log: RaftLog, roster: Roster, save: Callable[[DiskIdentity], None]
    ) -> None:
        self.identity = identity
        self.startup_incarnation = identity.incarnation
        """By which other peers know this process, however far the folder has skipped ahead since."""
        self._log = log
        self._roster = roster
        self._save = save
        self._identities: dict[PeerId, tuple[str, int]] = {identity.peer: (identity.disk, identity.incarnation)}
        self.addresses: dict[PeerId, str] = {}
        """Where each says that it is."""
        self.eligible: frozenset[PeerId] = frozenset()
        """Whose disk, as far as heard, is the one that votes in its name."""
        self.can_campaign = False
        self._recompute()
        roster.when_changed(self._recompute)

    def _recompute(self) -> None:
        """The disks with the newest configuration in our log."""
        identity, roster = self.identity, self._roster
        self.eligible = frozenset(
            peer for peer, (disk, _) in self._identities.items() if roster.voters.get(peer) == disk
        )
        self.can_campaign = roster.is_voter or (
            identity.role == "voter" and roster.config.index > identity.config_index
        )

    @property
    def me(self) -> PeerId:
        return self.identity.peer

    @property
    def voter(self) -> bool:
        return self._roster.is_voter

    def should_answer(self, disk: str, frm: PeerId) -> bool:
        """Whether to answer a candidate. It may know that we vote while our own log does not, and the other way round:
        the one whose configuration is newer must not depend on the other's.
        """
        return disk == self.identity.disk or (self.voter and frm in self.eligible)

    def disk_of(self, peer: PeerId) -> str | None:
        """As its last hello said."""
        heard = self._identities.get(peer)
        return heard[0] if heard else None

    def on_hello(self, hello: Hello) -> str | None:
        """Remember whom we talk to. A reason if this is an older life of the same disk."""
        known = self._identities.get(hello.peer)
        if known is not None and known[0] == hello.disk and hello.incarnation < known[1]:
            return f"{hello.peer} greets as incarnation {hello.incarnation}, but {known[1]} was here already"
        self._identities[hello.peer] = (hello.disk, hello.incarnation)
        self._recompute()
        return None

    def update_address(self, hello: Hello) -> bool:
        """Whether the sender is somewhere else than we knew. Remembers it."""
        before = self.addresses.get(hello.peer, "")
        self.addresses[hello.peer] = hello.address
        return before != hello.address

    def identity_of(self, peer: PeerId) -> tuple[str, int] | None:
        return self._identities.get(peer)

    def update(self, **changes: object) -> None:
        self.identity = msgspec.structs.replace(self.identity, **changes)
        self._recompute()
        self._save(self.identity)

    def record_flush(self, mark: Position) -> list[DiskOp]:
        """With the first flush of each file of the journal, after it and before anybody is told."""
        if segment_of(mark) <= segment_of(self.identity.flushed):
            return []
        self.identity = msgspec.structs.replace(self.identity, flushed=mark)
        return write_identity(self.identity)

    def on_commit(self, commit_index: int) -> None:
        """What a newer committed configuration makes of this peer is remembered."""
        identity = self.identity
        if self._log.config.index <= identity.config_index:
            return
        committed = self._log.config_at(max(commit_index, self._log.base_index))
        if committed.index > identity.config_index:
            self.update(role=role_in(committed, identity), config_index=committed.index)


def role_in(config: RaftConfig, identity: DiskIdentity) -> DiskRole:
    """Of that disk; "removed" for one that was a member before."""
    member = config.members.get(identity.peer)
    if member is None:
        return "removed" if identity.role else ""
    if member.role == "voter" and member.disk != identity.disk:
        return "learner"
    return member.role
