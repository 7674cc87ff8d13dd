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

from quorate.consensus.frames import Hello
from quorate.consensus.journal_format import Position, segment_of
from quorate.consensus.members import Config
from quorate.consensus.ports import DiskOp, PeerId
from quorate.consensus.raft.identity import Identity, Place, write_identity
from quorate.consensus.raft.log import Log
from quorate.consensus.raft.roster import Roster


class Standing:
    def __init__(self, identity: Identity, log: Log, roster: Roster, save: Callable[[Identity], None]) -> None:
        self.identity = identity
        self.began_as = identity.incarnation
        """By which other peers know this process, however far the folder has skipped ahead since."""
        self._log = log
        self._roster = roster
        self._save = save
        self._heard: dict[PeerId, tuple[str, int]] = {identity.peer: (identity.disk, identity.incarnation)}
        self.addresses: dict[PeerId, str] = {}
        """Where each says that it is."""
        self.counting: frozenset[PeerId] = frozenset()
        """Whose disk, as far as heard, is the one that votes in its name."""
        self.campaigns = False
        self._compare()
        roster.when_changed(self._compare)

    def _compare(self) -> None:
        """The disks with the newest configuration in our log."""
        identity, roster = self.identity, self._roster
        self.counting = frozenset(peer for peer, (disk, _) in self._heard.items() if roster.voters.get(peer) == disk)
        self.campaigns = roster.votes or (identity.role == "voter" and roster.config.index > identity.config_index)

    @property
    def me(self) -> PeerId:
        return self.identity.peer

    @property
    def voter(self) -> bool:
        return self._roster.votes

    def is_asked(self, disk: str, frm: PeerId) -> bool:
        """Whether to answer a candidate. It may know that we vote while our own log does not, and the other way round:
        the one whose configuration is newer must not depend on the other's.
        """
        return disk == self.identity.disk or (self.voter and frm in self.counting)

    def disk_of(self, peer: PeerId) -> str | None:
        """As its last hello said."""
        heard = self._heard.get(peer)
        return heard[0] if heard else None

    def greeted(self, hello: Hello) -> str | None:
        """Remember whom we talk to. A reason if this is an older life of the same disk."""
        known = self._heard.get(hello.peer)
        if known is not None and known[0] == hello.disk and hello.incarnation < known[1]:
            return f"{hello.peer} greets as incarnation {hello.incarnation}, but {known[1]} was here already"
        self._heard[hello.peer] = (hello.disk, hello.incarnation)
        self._compare()
        return None

    def moved(self, hello: Hello) -> bool:
        """Whether the sender is somewhere else than we knew. Remembers it."""
        before = self.addresses.get(hello.peer, "")
        self.addresses[hello.peer] = hello.address
        return before != hello.address

    def life_of(self, peer: PeerId) -> tuple[str, int] | None:
        return self._heard.get(peer)

    def update(self, **changes: object) -> None:
        self.identity = msgspec.structs.replace(self.identity, **changes)
        self._compare()
        self._save(self.identity)

    def remember_flush(self, mark: Position) -> list[DiskOp]:
        """With the first flush of each file of the journal, after it and before anybody is told."""
        if segment_of(mark) <= segment_of(self.identity.flushed):
            return []
        self.identity = msgspec.structs.replace(self.identity, flushed=mark)
        return write_identity(self.identity)

    def notice_commit(self, commit_index: int) -> None:
        """What a newer committed configuration makes of this peer is remembered."""
        identity = self.identity
        if self._log.config.index <= identity.config_index:
            return
        committed = self._log.config_at(max(commit_index, self._log.base_index))
        if committed.index > identity.config_index:
            self.update(role=role_in(committed, identity), config_index=committed.index)


def role_in(config: Config, identity: Identity) -> Place:
    """Of that disk; "removed" for one that was a member before."""
    member = config.members.get(identity.peer)
    if member is None:
        return "removed" if identity.role else ""
    if member.role == "voter" and member.disk != identity.disk:
        return "learner"
    return member.role
