"""Compare committed entries with the other peers, to limit the damage of a rollback that nobody could detect.

If a reverted voter helps to elect a leader that lacks committed entries, the log forks: two peers have committed
different entries at one index. Every handshake names the sender's last committed entry, so the peer that has committed
more can detect a fork, and its own handshakes then tell the other peer. A fork begins with a term, so a peer keeps
the first entries of recent terms as anchors when it compacts its log, and the other peer checks those.

Invariants:

- Peers on different sides of a fork do not connect, so the side without a quorum cannot depose the other's leader.
- A peer is contradicted once its leader, or so many voters that no quorum is left, conflict with its committed entries.
  It then takes no part in Raft and leaves its log unchanged, also after a restart.
- A candidate gets no vote if it lacks an entry that a voter has reported as committed. Raft guarantees that such a
  candidate cannot win unless a disk has lost data, so this rule never delays an election in a healthy cluster.
"""

from collections.abc import Callable

from quorate.consensus.protocol.messages import MAX_ANCHORS, EntryId, Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.state import RaftState, Roster
from quorate.consensus.raft.core.voters import VoterEligibility


class ForkDetector:
    def __init__(self, state: RaftState, log: RaftLog, roster: Roster, voters: VoterEligibility) -> None:
        self._state = state
        self._log = log
        self._roster = roster
        self._voters = voters
        self._compared: dict[PeerId, tuple[int, bool]] = {}
        self._forked: set[PeerId] = set()
        self._committed: dict[PeerId, EntryId] = {}
        """The last committed entry of each peer on this side of any fork, as of its last handshake."""
        self.on_contradicted: Callable[[], object] = lambda: None

    @property
    def contradiction(self) -> str:
        """The reason why this peer is out of service, or ""."""
        return self._voters.identity.contradiction

    def last_committed(self) -> EntryId:
        """Return the entry to name in a handshake. A contradicted peer makes no claim."""
        return EntryId() if self.contradiction else self._log.identify(self._state.commit_index)

    def keep_anchors(self, last: int) -> None:
        """Store the anchors among the entries up to `last`, which are about to be compacted.

        A term's first entry is empty and has no checksum of its own, so the second is an anchor too.
        """
        indexes = sorted({index for first in self._log.term_starts(last) for index in (first, first + 1)})
        if new := [self._log.identify(index) for index in indexes if index <= self._state.commit_index]:
            self._voters.update(anchors=tuple(dict.fromkeys((*self._voters.identity.anchors, *new)))[-MAX_ANCHORS:])

    def comparisons(self) -> dict[PeerId, tuple[int, bool]]:
        """Return the value of `Hello.compared`."""
        return {peer: result for peer, result in self._compared.items() if peer in self._roster.config.members}

    def is_confirmed_by(self, hello: Hello) -> bool:
        """Return whether the sender of a handshake has compared its log with that of this process and found no fork."""
        return hello.compared.get(self._roster.me) == (self._voters.startup_incarnation, False)

    def check_hello(self, hello: Hello) -> str | None:
        """Compare the committed entries. Return the reason to reject the handshake, or None."""
        peer = hello.peer
        me = self._roster.me
        theirs = hello.committed
        if not self.contradiction:
            conflicts = any(
                entry.index <= self._state.commit_index and self._log.conflicts_with(entry)
                for entry in (theirs, *hello.anchors)
            )
            self._compared[peer] = (hello.incarnation, conflicts)
            if not conflicts and hello.compared.get(me) != (self._voters.startup_incarnation, True):
                self._forked.discard(peer)
                self._committed[peer] = theirs
                return None
            self._committed.pop(peer, None)
            self._forked.add(peer)
            opponents = [voter for voter in self._roster.others if voter in self._forked]
            if len(self._roster.voters) - len(opponents) < self._roster.majority:
                self.contradict(", ".join(opponents))
        if self.contradiction:
            return f"{me} is quarantined, because other peers contradict its committed log entries"
        return (
            f"{peer} and {me} have committed different log entries, because a data directory was reverted to an "
            "earlier copy; see `quorate docs operations/restarts`"
        )

    def forget(self, peer: PeerId) -> None:
        self._compared.pop(peer, None)
        self._committed.pop(peer, None)
        self._forked.discard(peer)

    def contradict(self, opponents: str) -> None:
        """Take this peer out of service."""
        reason = (
            f"log entries that this peer has committed, up to index {self._state.committed}, are contradicted by "
            f"{opponents}, probably because a data directory was reverted to an earlier copy; this peer may have "
            "the only copy of acknowledged writes, so keep its data directory"
        )
        self._voters.update(contradiction=reason)
        self.on_contradicted()

    def voter_ahead_of(self, last_term: int, last_index: int) -> PeerId | None:
        """Return a voter that has committed an entry beyond the end of a candidate's log, or None."""
        for peer in self._roster.others:
            entry = self._committed.get(peer)
            if entry is not None and (entry.term, entry.index) > (last_term, last_index):
                return peer
        return None

    @property
    def voter_ahead(self) -> PeerId | None:
        """A voter that has reported committed entries that this peer lacks."""
        return self.voter_ahead_of(self._log.last_term, self._state.last_index)
