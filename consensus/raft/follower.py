"""The follower's side of log replication.

Invariants:

- The log is truncated only at a real conflict, and never at or below the commit index.
- The commit index advances only over entries verified against the current leader's log.
- Acknowledgements are cumulative. They cover only verified, flushed entries and are sent only once the current term is
  on disk.

The first two rules correct PySyncObj's defects S2 and S1, which `consensus/DESIGN.md` describes.
"""

from collections.abc import Callable

from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.election import ElectionManager

KEEPALIVE_AFTER_HEARTBEATS = 2
"""How many heartbeats a follower leaves unanswered during a disk flush before it replies to show that it is alive."""


class RaftFollower:
    def __init__(
        self, core: RaftContext, elections: ElectionManager, state_hash: Callable[[], tuple[int, bytes]]
    ) -> None:
        self._quiet_s = core.settings.heartbeat_s / 2
        self._keepalive_s = core.settings.heartbeat_s * KEEPALIVE_AFTER_HEARTBEATS
        self._engine = core.engine
        self._state = core.state
        self._log = core.log
        self._roster = core.roster
        self._elections = elections
        self._gate = core.gate
        self._wire = core.wire
        self._counters = core.counters
        self._failpoints = core.failpoints
        self._state_hash = state_hash
        self._term = 0
        self._verified = 0
        self._epoch = 0
        self._probe = 0
        self._acked_probe = 0
        self._acked_epoch = -1
        self._acked_at = float("-inf")
        self.ack_pending = False
        """Whether the leader is owed an acknowledgement."""
        self._keepalive_due = False
        """Whether to reply even with nothing new to acknowledge, so that the leader knows this follower is alive."""

    def accept_leader(self, sender: PeerId, term: int) -> bool:
        """Return whether `sender` is the valid leader of `term`, and reset the election timer if so."""
        state = self._state
        known = sender == state.leader and term == state.term == self._term
        if not known and not self._adopt_leader(sender, term):
            return False
        self._elections.heard_from_leader()
        return True

    def _adopt_leader(self, sender: PeerId, term: int) -> bool:
        """Handle the first message from a leader.

        In a new term, the local log must be checked against the leader's log again.
        """
        state = self._state
        if term < state.term:
            self._counters.stale_terms += 1
            self._wire.send(sender, self._reply(ok=False, match=0, epoch=0, probe=0))
            return False
        if term > state.term:
            self._failpoints.hit("term.adopt")
            self._engine.adopt_term(term)
        if state.leading or state.leader not in (None, sender):
            self._counters.two_leaders += 1  # This violates election safety, so ignore the message.
            return False
        self._engine.follow(sender)
        if self._term != term:
            self._term, self._verified, self._epoch = term, 0, 0
            self._probe = self._acked_probe = 0
            self._acked_epoch = -1
        return True

    def on_append(self, sender: PeerId, message: AppendEntries) -> None:
        if not self.accept_leader(sender, message.term):
            return
        state, log, previous, entries = self._state, self._log, message.prev_index, message.entries
        if entries and not _is_consecutive(message):
            self._counters.malformed += 1
            return
        self._epoch = message.epoch
        fresh_probe = message.probe > self._probe
        if fresh_probe:
            self._probe = message.probe
        if previous > state.last_index:
            self._reject(sender, state.last_index)
            return
        if not log.matches(previous, message.prev_term):
            self._reject(sender, max(min(previous - 1, state.committed), log.base_index))
            return
        if entries and not self._append_entries(message):
            return
        self._verified = max(self._verified, previous + len(entries))
        if message.commit > state.committed:
            self._engine.commit_to(min(message.commit, self._verified))
        silent_s = self._elections.heard_leader_at - self._acked_at
        if silent_s >= self._keepalive_s:
            self._keepalive_due = True
        if entries or fresh_probe or silent_s >= self._quiet_s or message.epoch != self._acked_epoch:
            self.ack_pending = True

    def _append_entries(self, message: AppendEntries) -> bool:
        """Append the new entries. Return False if they conflict with committed entries."""
        log = self._log
        first = max(message.prev_index, log.base_index) + 1
        entries = message.entries[first - message.prev_index - 1 :]
        known = 0
        while known < len(entries) and log.has(first + known) and log.term_at(first + known) == entries[known][2]:
            known += 1
        new = entries[known:]
        if not new:
            return True
        if log.has(first + known):
            if first + known <= self._state.committed:
                self._counters.committed_conflicts += 1
                return False
            self._counters.truncations += 1
            log.truncate_from(first + known)
        for command, index, term in new:
            log.add(command, index, term)
        return True

    def on_snapshot_installed(self, sender: PeerId, index: int, term: int) -> None:
        """Record that the log matches the current leader's up to the index of the snapshot that it sent."""
        if self._term == term and self._state.leader == sender:
            self._verified = max(self._verified, index)

    def _reject(self, sender: PeerId, resume_after: int) -> None:
        """Reject an append and tell the leader where to resume: the end of this log or the commit index."""
        self._counters.rejects += 1
        self.ack_pending = False
        self._failpoints.hit("send.reject")
        reply = self._reply(ok=False, match=resume_after, epoch=self._epoch, probe=self._probe)
        self._gate.send(sender, reply)

    def send_ack(self, now: float) -> None:
        """Acknowledge the entries that match the leader's log, once they are flushed.

        While a flush is in progress, respond only to a new ReadIndex round or an overdue heartbeat, and acknowledge
        only the entries that are already flushed. A slow disk therefore does not make the follower look dead.
        """
        state = self._state
        leader = state.leader
        if leader is None or state.leading or self._term != state.term:
            self.ack_pending = False
            return
        if self._log.flushed_term != state.term:
            return
        verified, flushed = self._verified, self._state.flushed_index
        match = verified if verified < flushed else flushed
        complete = match == verified
        if not complete and self._probe == self._acked_probe and not self._keepalive_due:
            return
        self.ack_pending, self._keepalive_due = not complete, False
        self._acked_probe, self._acked_epoch = self._probe, self._epoch
        self._acked_at = now
        self._failpoints.hit("send.ack")
        self._wire.send(leader, self._reply(ok=True, match=match, epoch=self._epoch, probe=self._probe))

    def _reply(self, *, ok: bool, match: int, epoch: int, probe: int) -> AppendEntriesReply:
        index, state_hash = self._state_hash()
        return AppendEntriesReply(
            term=self._state.term,
            ok=ok,
            match=match,
            voter=self._roster.is_voter,
            epoch=epoch,
            probe=probe,
            applied=self._state.applied_index,
            hash_index=index,
            state_hash=state_hash,
        )


def _is_consecutive(message: AppendEntries) -> bool:
    entries = message.entries
    first, last = message.prev_index + 1, message.prev_index + len(entries)
    return entries[0][1] == first and entries[-1][1] == last and entries[-1][2] <= message.term
