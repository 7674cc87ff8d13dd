"""What one Raft tells about itself: read-only, at any time after it was opened."""

from typing import NoReturn

from quorate.consensus.protocol.ports import Clock, PeerId
from quorate.consensus.raft.components import RaftComponents
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.state import RaftState


class RaftView(RaftState):
    me: PeerId
    clock: Clock

    def __init__(self) -> None:
        super().__init__()
        self._p: RaftComponents
        self._core: RaftContext
        """Set by `open()`."""
        self._led_until = float("-inf")
        """When a majority was heard last by this peer as leader, once it no longer leads."""
        self._campaigned_at = float("-inf")
        """Who was elected has heard a majority since."""

    def __getattr__(self, name: str) -> NoReturn:
        """Only what is not there comes here."""
        if name in ("_p", "_core"):
            raise RuntimeError("Raft.open() comes first")
        raise AttributeError(name)

    @property
    def last_term(self) -> int:
        return self._core.log.last_term

    @property
    def first_index(self) -> int:
        """Of the entries that are kept."""
        return self._core.log.base_index + 1

    @property
    def flushing(self) -> bool:
        """A batch is on its way to the disk."""
        return self._core.gate.flushing

    @property
    def log_bytes(self) -> int:
        """Journal since the last snapshot."""
        return self._p.compaction.log_bytes

    @property
    def leader_contact(self) -> float:
        """Monotonic second at which a leader was heard last or, leading, a majority."""
        parts = self._p
        if self.leading:
            return max(parts.replication.majority_heard_at(self.clock.monotonic()), self._campaigned_at)
        return max(parts.elections.heard_leader_at, self._led_until)

    def replication_lag(self) -> dict[PeerId, int]:
        """At the leader: how many entries of its log each member lacks, as far as it has heard."""
        last, progress = self.last_index, self._p.replication.progress
        return {
            peer: last - progress[peer].match if peer in progress else 0 for peer in self.config.members if self.leading
        }

    @property
    def snapshot_download(self) -> tuple[int, int] | None:
        """Of the snapshot that the leader sends: (bytes received, bytes in all); None: none is coming."""
        incoming = self._p.snapshot_receiver.incoming
        return None if incoming is None else (incoming.received, incoming.key[2])

    @property
    def removed(self) -> bool:
        """It was a member, and knows that it is none any more."""
        return self._core.voters.identity.role == "removed"

    @property
    def voters(self) -> dict[PeerId, str]:
        """The disk of each, by the same configuration."""
        return self._core.roster.voters

    @property
    def contacts(self) -> frozenset[PeerId]:
        """With whom this peer wants to be connected."""
        return self._core.contacts.peers

    @property
    def contacts_version(self) -> int:
        """Rises when one of them comes, goes or moves."""
        return self._core.contacts.version

    def address_of(self, peer: PeerId) -> str:
        """Where it said that it is, else what the log says; "" if neither does."""
        member = self.config.members.get(peer)
        return self._core.voters.addresses.get(peer) or (member.address if member is not None else "")

    @property
    def disk_id(self) -> str:
        return self._core.voters.identity.disk

    @property
    def bootstrap_id(self) -> str:
        """Of which cluster it is; "" while of none."""
        return self._core.voters.identity.founding

    @property
    def abandoned_by(self) -> PeerId:
        """Who has gone on without this cluster, by `quorate recover`; "": nobody that was heard."""
        return self._p.bootstrap.abandoned_by

    @property
    def bootstrapped(self) -> bool:
        return self._p.bootstrap.done

    def is_voter(self, peer: PeerId) -> bool:
        """Its disk, as far as heard, is the one that counts."""
        return self._core.voters.voter if peer == self.me else peer in self._core.voters.eligible

    def match_index(self, peer: PeerId) -> int:
        """At a leader: the last entry that this follower has surely flushed."""
        return self._p.replication.progress[peer].match

    @property
    def newest_snapshot(self) -> tuple[int, int, int]:
        """Index, term and size in bytes of the newest one on the disk."""
        return self._p.compaction.newest

    @property
    def taking_snapshot(self) -> bool:
        return self._p.compaction.in_progress is not None

    @property
    def counters(self) -> dict[str, int]:
        return self._core.counters.as_dict()
