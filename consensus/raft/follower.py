"""The guards around PySyncObj's handling of appends, and the follower's acknowledgements.

PySyncObj follows the leader, checks that an append fits the log, stores its entries and advances the commit index.

Invariants:

- An append has passed `admin/validation.py`, so its entries are consecutive.
- The commit index advances only over entries verified against the current leader's log.
- Acknowledgements are cumulative. They cover only verified, flushed entries and are sent only once the current term is
  on disk.

`consensus/DESIGN.md` describes the PySyncObj defects that the comments name.
"""

from collections.abc import Callable
from math import inf

from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply, EntryId
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.core.log import CommittedConflictError
from quorate.consensus.raft.election import ElectionManager

KEEPALIVE_AFTER_HEARTBEATS = 2
"""How many heartbeats a follower leaves unanswered during a disk flush before it replies to show that it is alive."""


class RaftFollower(RaftComponent):
    def __init__(self, core: RaftCore, elections: ElectionManager) -> None:
        super().__init__(core)
        self._quiet_s = core.settings.heartbeat_s / 2
        self._keepalive_s = core.settings.heartbeat_s * KEEPALIVE_AFTER_HEARTBEATS
        self._elections = elections
        self.is_waiting: Callable[[], bool] = lambda: True
        """A function that returns whether this peer needs to learn of each commit at once."""
        self.is_deferred = False
        """Whether the last reply allowed the leader to hold back updates."""
        self._term = 0
        self._verified = 0
        self._epoch = 0
        self._probe = 0
        self._acked_probe = 0
        self._acked_epoch = -1
        self._acked_at = -inf
        self.leader_commit = inf
        """The commit index in the leader's last append, or infinity if it is unknown."""
        self.commit_heard_at = inf
        """The latest time at which `leader_commit` is known to have been current."""
        self.ack_pending = False
        """Whether the leader is owed an acknowledgement."""
        self._keepalive_due = False
        """Whether to reply even with nothing new to acknowledge, so that the leader knows this follower is alive."""

    def accept_leader(self, sender: PeerId, term: int) -> bool:
        """Return whether the sender of a snapshot chunk is the valid leader of `term`, and follow it if so."""
        if not self._admit(sender, term):
            return False
        self.leader_commit = inf
        self._engine.on_leader_message(sender, term)
        return True

    def _admit(self, sender: PeerId, term: int) -> bool:
        """Return whether a message from a leader may reach PySyncObj."""
        state = self._state
        if term < state.term:  # PySyncObj would not tell the old leader about the new term (defect L2).
            self._state.counters.stale_terms += 1
            self._wire.send(sender, self._reply(ok=False, match=0, epoch=0, probe=0))
            return False
        if term > state.term:
            self._failpoints.hit("term.adopt")
        elif state.leader not in (None, sender):
            self._state.counters.two_leaders += 1  # This violates election safety, so ignore the message.
            return False
        if term != self._term:  # The log must be verified again against the log of a new leader.
            self._term = term
            self._verified = 0
            self._probe = self._acked_probe = 0
            self._acked_epoch = -1
            self.is_deferred = False
        self._elections.heard_from_leader()
        return True

    def on_append(self, sender: PeerId, message: AppendEntries) -> None:
        entries = message.entries
        if not self._admit(sender, message.term):
            return
        if message.commit != self.leader_commit or not entries:  # Otherwise, the leader may be withholding it.
            self.commit_heard_at = self._elections.heard_leader_at
        self._epoch = message.epoch
        self.leader_commit = message.commit
        fresh_probe = message.probe > self._probe
        if fresh_probe:
            self._probe = message.probe
        # PySyncObj commits up to the end of its log, which may extend beyond what this append verifies (defect S1).
        commit = min(message.commit, message.prev_index + len(entries))
        try:
            accepted, index = self._append(sender, message, commit)
        except CommittedConflictError:
            self._state.counters.committed_conflicts += 1
            self._state.forks.contradict(f"the leader, {sender}")
            return
        if not accepted:
            # After a conflict, PySyncObj would go back by only one entry per round trip.
            self._reject(sender, index if message.prev_index > self._state.last_index else self._state.committed)
            return
        self._verified = max(self._verified, index)
        silent_s = self._elections.heard_leader_at - self._acked_at
        if silent_s >= self._keepalive_s:
            self._keepalive_due = True
        if entries or fresh_probe or silent_s >= self._quiet_s or message.epoch != self._acked_epoch:
            self.ack_pending = True

    def _append(self, sender: PeerId, message: AppendEntries, commit: int) -> tuple[bool, int]:
        """Deliver an append as `Engine.on_append` does, unless the preceding entry differs from the leader's."""
        if not self._log.conflicts_with(EntryId(message.prev_index, message.prev_term, message.prev_checksum)):
            return self._engine.on_append(sender, message, commit)
        if message.prev_index <= self._state.committed:
            raise CommittedConflictError(message.prev_index)
        self._engine.on_leader_message(sender, message.term)
        if self._log.term_at(message.prev_index) == message.prev_term:  # A reverted leader has reused its own term.
            self._verified = min(self._verified, self._state.committed)
        return False, self._state.committed

    def on_snapshot_installed(self, sender: PeerId, index: int) -> None:
        """Record that the log matches the current leader's up to the index of the snapshot that it sent."""
        if self._state.leader == sender:
            self._verified = max(self._verified, index)

    def _reject(self, sender: PeerId, resume_after: int) -> None:
        """Reject an append and tell the leader where to resume: the end of this log or the commit index."""
        self.ack_pending = self.is_deferred = False
        self._failpoints.hit("send.reject")
        reply = self._reply(ok=False, match=resume_after, epoch=self._epoch, probe=self._probe)
        if self._log.flushed_term == self._state.term:
            self._wire.send(sender, reply)  # It acknowledges nothing, and a slow flush would fail check-quorum.
        else:
            self._gate.send(sender, reply)

    def send_ack(self, now: float) -> None:
        """Acknowledge the entries that match the leader's log, once they are flushed.

        While a flush is in progress, respond only to a new ReadIndex round or an overdue heartbeat, and acknowledge
        only the entries that are already flushed. A slow disk therefore does not make the follower look dead.
        """
        state = self._state
        leader = state.leader
        if leader is None or self._term != state.term:
            self.ack_pending = self.is_deferred = False
            return
        if self._log.flushed_term != state.term:
            return
        verified = self._verified
        flushed = self._state.flushed_index
        match = verified if verified < flushed else flushed
        complete = match == verified
        if not complete and self._probe == self._acked_probe and not self._keepalive_due:
            return
        self.ack_pending = not complete
        self._keepalive_due = False
        self._acked_probe = self._probe
        self._acked_epoch = self._epoch
        self._acked_at = now
        self._failpoints.hit("send.ack")
        reply = self._reply(ok=True, match=match, epoch=self._epoch, probe=self._probe)
        self.is_deferred = not reply.is_waiting
        self._wire.send(leader, reply)

    def _reply(self, *, ok: bool, match: int, epoch: int, probe: int) -> AppendEntriesReply:
        return AppendEntriesReply(
            term=self._state.term,
            ok=ok,
            match=match,
            voter=self._roster.is_voter,
            epoch=epoch,
            probe=probe,
            applied=self._state.applied_index,
            is_waiting=self.is_waiting(),
            flush_ms=self._state.flush_ms,
            flushed=self._gate.flushed_position,
        )
