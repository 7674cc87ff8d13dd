"""Pre-vote, and the guards around PySyncObj's elections.

PySyncObj starts an election, decides whether to grant a vote, and counts the votes.

Invariants:

- A peer campaigns only after winning a pre-vote (Raft thesis, section 9.6). A peer denies pre-votes for the minimum
  election timeout after hearing from a leader.
- A vote is sent only after it is durable. Each voter counts once, and only with the disk named in the configuration.
- A higher term is always adopted.
- A peer neither starts nor grants a pre-vote while it flushes a new term or vote. An election that waits for a majority
  of the disks is therefore not interrupted, however slow they are.
"""

from math import inf

from quorate.consensus.protocol.messages import PreVote, PreVoteReply, RequestVote, RequestVoteReply, TimeoutNow
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftComponent, RaftCore


class ElectionManager(RaftComponent):
    def __init__(self, core: RaftCore) -> None:
        super().__init__(core)
        self._round: set[PeerId] = set()
        self._round_term = 0
        self._retry_at = -inf
        self._won_term = 0
        self._vote_terms: dict[PeerId, int] = {}
        """The latest term in which each voter's vote was delivered to PySyncObj."""
        self._unflushed_changes = 0
        """The number of changes to the term or the vote that are not on disk yet."""
        self._slow_flush_ended_at = -inf
        self.heard_leader_at = -inf
        self.withdrawn = False
        """Whether this peer has stopped campaigning until its next restart."""

    # --- campaigning

    def may_campaign(self) -> bool:
        """Return whether PySyncObj may start an election now that its timer has expired."""
        if not self._roster.others and self._state.role == "candidate":
            return False  # The only voter wins as soon as its vote is flushed, however long that takes.
        return self._won_term == self._state.term + 1 and self._is_fit_to_lead

    @property
    def _is_fit_to_lead(self) -> bool:
        return self._voters.can_campaign and not self.withdrawn and not self._state.is_disk_hung

    def run_pre_vote(self, now: float) -> bool:
        """Start or retry the pre-vote, and return whether it has been won."""
        self._start_pre_vote(now)
        return self.may_campaign()

    def _start_pre_vote(self, now: float) -> None:
        """Start a pre-vote round, unless the previous one is still open."""
        state = self._state
        if now < self._retry_at or self._unflushed_changes or not self._is_fit_to_lead:
            return
        self._retry_at = now + self._engine.random_timeout()
        if self._state.forks.voter_ahead:
            return
        self._round_term = state.term + 1
        self._round = {self._roster.me} if self._voters.voter else set()
        last = (self._state.last_index, self._log.last_term)
        voters = self._roster.config.voters
        for peer in self._roster.others:
            self._wire.send(peer, PreVote(self._round_term, *last, voters[peer]))
        self._count_round()

    def wake_at(self) -> float:
        """Return the next election timeout of a peer that is not the leader."""
        if self._unflushed_changes or not self._is_fit_to_lead:
            return inf
        return max(self._state.election_at, self._retry_at)

    def _count_round(self) -> None:
        if self._round_term == self._state.term + 1 and len(self._round) >= self._roster.majority:
            self._won_term = self._round_term

    def heard_from_leader(self) -> None:
        """Record contact with the leader and cancel any pre-vote."""
        self.heard_leader_at = self._clock.monotonic()
        self._round_term = self._won_term = 0

    def pause_until_durable(self) -> None:
        """Stay out of pre-votes until the term and the vote, which have just changed, are on disk.

        The other peers learn of a vote only after its flush. If that took longer than a heartbeat, they get a whole
        election timeout to act on it.
        """
        began_at = self._clock.monotonic()
        self._unflushed_changes += 1
        self._round_term = self._won_term = 0

        def resume() -> None:
            now = self._clock.monotonic()
            self._unflushed_changes -= 1
            if now - began_at > self._settings.heartbeat_s:
                self._slow_flush_ended_at = now
                self._retry_at = now + self._engine.random_timeout()

        self._gate.when_durable(resume)

    # --- messages

    def on_pre_vote(self, sender: PeerId, message: PreVote) -> None:
        state = self._state
        quiet_s = self._clock.monotonic() - max(self.heard_leader_at, self._slow_flush_ended_at)
        granted = (
            self._may_support(sender, message)
            and not state.leading
            and not self._unflushed_changes
            and quiet_s >= self._settings.election_min_s
            and message.term > state.term
            and self._is_up_to_date(message)
        )
        self._wire.send(sender, PreVoteReply(message.term, granted, state.term))

    def on_pre_vote_reply(self, sender: PeerId, message: PreVoteReply) -> None:
        if self.adopt_higher_term(message.term):
            return
        if message.granted and message.proposed_term == self._round_term and sender in self._voters.eligible:
            self._round.add(sender)
            self._count_round()

    def on_request_vote(self, sender: PeerId, message: RequestVote) -> None:
        state = self._state
        before = state.term, self._log.wal.vote
        # PySyncObj does not repeat its vote for the same candidate (defect L3).
        repeated = message.term == state.term and self._log.wal.vote == sender
        if self._may_support(sender, message) and (repeated or self._engine.on_request_vote(sender, message)):
            self._failpoints.hit("vote.grant")
            self._gate.send(sender, RequestVoteReply(message.term, granted=True))
        else:
            self._wire.send(sender, RequestVoteReply(state.term, granted=False))
        if (state.term, self._log.wal.vote) != before:
            self.pause_until_durable()

    def _may_support(self, candidate: PeerId, message: PreVote | RequestVote) -> bool:
        is_behind = self._state.forks.voter_ahead_of(message.last_term, message.last_index) is not None
        return not is_behind and self._voters.should_answer(message.disk, candidate)

    def on_vote(self, sender: PeerId, message: RequestVoteReply) -> None:
        if self.adopt_higher_term(message.term) or not message.granted or sender not in self._voters.eligible:
            return
        if message.term > self._vote_terms.get(sender, 0):  # PySyncObj counts messages, not voters (defect S15).
            self._vote_terms[sender] = message.term
            self._failpoints.hit("vote.count")
            self._engine.on_vote(sender, message.term)

    def on_timeout_now(self, sender: PeerId, message: TimeoutNow) -> None:
        """Campaign immediately for a leadership transfer, skipping the pre-vote that the followers would deny."""
        state = self._state
        if message.term == state.term and sender == state.leader and self._voters.voter and not state.is_disk_hung:
            self._failpoints.hit("transfer.receive")
            self._won_term = state.term + 1
            self._engine.call_election()

    def adopt_higher_term(self, term: int) -> bool:
        """Adopt `term` if it is higher than the current term, and return whether it was."""
        if term <= self._state.term:
            return False
        self._failpoints.hit("term.adopt")
        self._engine.adopt_term(term)
        self.pause_until_durable()
        return True

    def _is_up_to_date(self, message: PreVote) -> bool:
        """Return whether the candidate's log is at least as up to date as this one (Raft paper, section 5.4.1)."""
        return (message.last_term, message.last_index) >= (self._log.last_term, self._state.last_index)
