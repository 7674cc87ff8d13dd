"""Read-only accessors for an opened Raft node."""

from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.ports import Clock, PeerId
from quorate.consensus.raft.components import RaftComponents
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.log import REGULAR, RaftLog
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.progress import FollowerProgress


class RaftView(RaftState):
    me: PeerId
    clock: Clock

    def __init__(self) -> None:
        super().__init__()
        self._components: RaftComponents
        self._core: RaftContext
        """The objects that the Raft components share. `open()` sets this attribute."""
        self._led_until = float("-inf")
        """The time of the last contact with a quorum during this peer's previous leadership."""
        self._campaigned_at = float("-inf")
        """The time at which this peer last started an election. If it won, it had contact with a quorum after that."""
        self._restored_commit = 0
        """The commit index that this peer found on its disk at startup."""
        self._was_current_at = float("-inf")
        self._catch_up_goal = (float("inf"), float("-inf"))
        """A commit index that this peer is applying its log up to, and a time at which that index was current."""

    @property
    def log(self) -> RaftLog:
        """The entries in memory, which the simulator compares with the disk."""
        return self._core.log

    @property
    def last_term(self) -> int:
        return self._core.log.last_term

    @property
    def first_index(self) -> int:
        """The index of the first retained entry."""
        return self._core.log.base_index + 1

    @property
    def flushing(self) -> bool:
        """Whether a disk flush is in progress."""
        return self._core.gate.flushing

    @property
    def sustained_flush_ms(self) -> int:
        """The duration of the fastest of the last few flushes, which one slow flush does not affect."""
        return int(min(self._core.gate.recent_flushes_s) * 1000)

    @property
    def log_bytes(self) -> int:
        """The number of WAL bytes written since the last snapshot."""
        return self._components.compaction.log_bytes

    @property
    def leader_contact(self) -> float:
        """The monotonic time of the last contact with the leader or, on the leader, with a quorum."""
        components = self._components
        if self.leading:
            return max(components.replication.majority_heard_at(self.clock.monotonic()), self._campaigned_at)
        return max(components.elections.heard_leader_at, self._led_until)

    @property
    def is_caught_up(self) -> bool:
        """Whether this peer has applied all entries that were committed when it last heard from the leader."""
        return self.applied_index >= self._leader_commit

    @property
    def _leader_commit(self) -> float:
        return max(self.commit_index, self.first_of_term) if self.leading else self._components.follower.leader_commit

    @property
    def _commit_known_at(self) -> float:
        return min(self.leader_contact, self._components.follower.commit_heard_at)

    @property
    def is_replaying(self) -> bool:
        """Whether this peer is still applying the entries that it had committed before it restarted."""
        return self.applied_index < self._restored_commit

    @property
    def current_at(self) -> float:
        """The latest monotonic time at which the applied state is known to have been current, or minus infinity."""
        return self._commit_known_at if self.is_caught_up else self._was_current_at

    def _track_catch_up(self) -> None:
        """Advance `current_at` on a peer that is never quite caught up, because entries keep arriving."""
        index, at = self._catch_up_goal
        if self.applied_index >= index:
            self._was_current_at = at
        elif index != float("inf"):
            return
        self._catch_up_goal = self._leader_commit, self._commit_known_at

    def unapplied_entries(self) -> list[bytes]:
        """Return the state machine's entries after the applied index, including those not known to be committed."""
        entries = self._core.log.read(self.applied_index + 1, self.last_index - self.applied_index)
        return [command[1:] for command, _, _ in entries if command[:1] == REGULAR]

    def backdate_leader_contact(self, seconds: float) -> None:
        """Add time that a simulator has skipped to the time without a leader."""
        self._components.elections.heard_leader_at -= seconds
        self._led_until -= seconds

    def replication_lag(self) -> dict[PeerId, int]:
        """Return the number of entries by which each member trails this leader. Empty on other peers.

        A member that has acknowledged nothing in this term is omitted, because its log is unknown.
        """
        last, progress = self.last_index, self._components.replication.progress
        return {
            peer: last - progress[peer].match if peer in progress else 0
            for peer in self.config.members
            if self.leading and (peer not in progress or progress[peer].is_known)
        }

    @property
    def snapshot_download(self) -> tuple[int, int] | None:
        """The (received, total) bytes of an incoming snapshot, or None."""
        incoming = self._components.snapshot_receiver.incoming
        return None if incoming is None else (incoming.received, incoming.key[2])

    @property
    def removed(self) -> bool:
        """Whether this peer knows that it was removed from the cluster."""
        return self._core.voters.identity.role == "removed"

    @property
    def voters(self) -> dict[PeerId, str]:
        """The disk ID of each voter in the latest configuration."""
        return self._core.roster.voters

    @property
    def contacts(self) -> frozenset[PeerId]:
        """The peers that this peer should be connected to."""
        return self._core.contacts.peers

    @property
    def contacts_version(self) -> int:
        """A counter that increases when `contacts` or one of their addresses changes."""
        return self._core.contacts.version

    def address_of(self, peer: PeerId) -> str:
        """Return a peer's address from its handshake or else from the configuration, or "" if it is unknown."""
        member = self.config.members.get(peer)
        return self._core.voters.addresses.get(peer) or (member.address if member is not None else "")

    @property
    def disk_id(self) -> str:
        return self._core.voters.identity.disk

    def incarnation_of(self, peer: PeerId) -> int | None:
        """Return the incarnation in a peer's last accepted handshake."""
        identity = self._core.voters.identity_of(peer)
        return None if identity is None else identity[1]

    @property
    def rollback_witness(self) -> PeerId | None:
        """The peer that has shown this process that its data directory was reverted."""
        return self._components.rollback.witness

    @property
    def contradiction(self) -> str:
        """The reason why this peer is out of service after a fork of the log, or ""."""
        return self._core.forks.contradiction

    @property
    def voter_ahead(self) -> PeerId | None:
        """A voter that has reported committed entries that this peer lacks."""
        return self._core.forks.voter_ahead_of(self.last_term, self.last_index)

    @property
    def bootstrap_id(self) -> str:
        """The cluster's bootstrap ID, or "" before bootstrap."""
        return self._core.voters.identity.bootstrap_id

    @property
    def lineage(self) -> Lineage:
        return self._core.voters.identity.lineage

    @property
    def bootstrapped(self) -> bool:
        return self._components.bootstrap.done

    def is_voter(self, peer: PeerId) -> bool:
        """Return whether a peer is a voter and still has the data directory with which it became one."""
        return self._core.voters.voter if peer == self.me else peer in self._core.voters.eligible

    def match_index(self, peer: PeerId) -> int:
        """On the leader, return the last index that a follower is known to have flushed."""
        return self._components.replication.progress[peer].match

    def follower_progress(self, peer: PeerId) -> FollowerProgress | None:
        """Return a follower's replication progress, or None if this peer is not its leader."""
        return self._components.replication.progress.get(peer) if self.leading else None

    @property
    def newest_snapshot(self) -> tuple[int, int, int]:
        """The index, term and size in bytes of the newest snapshot on disk."""
        return self._components.compaction.newest

    @property
    def taking_snapshot(self) -> bool:
        return self._components.compaction.in_progress is not None

    @property
    def counters(self) -> dict[str, int]:
        return self._core.counters.as_dict()
