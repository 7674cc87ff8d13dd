"""The guards around PySyncObj's replication on the leader.

PySyncObj builds the appends, updates each follower's next and match index from its replies, and advances the commit
index. This module decides when to send, limits what is in flight, and filters the replies.

Invariants:

- Entries are sent without waiting for the leader's own flush. They commit only once both the follower and the leader
  have flushed them.
- The messages and bytes in flight to each follower are bounded. Once a follower's next index has been corrected,
  rejections of earlier messages are ignored.
- A reply is ignored if it is from an earlier term or connection, or if the follower has since restarted or replaced its
  disk.
- The fastest followers that form a quorum get new entries at once, and so does a follower that is waiting for commits.
  The others get them with the next heartbeat, or after `hedge_s` if the quorum has not answered by then.
- A follower that is not waiting learns the commit index with heartbeats, so it applies entries in batches.

The rules on rejections and replies correct PySyncObj's defects L1 and S14, which `consensus/DESIGN.md` describes.
"""

from collections import deque
from itertools import count
from math import inf
from operator import attrgetter, itemgetter
from typing import TypeVar

import msgspec

from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply, SnapshotReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.compaction import Compaction
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.raft.snapshot_send import STALLED_S, SnapshotTransfer
from quorate.consensus.storage.wal_recovery import Entry

T = TypeVar("T", int, float)
Answer = AppendEntriesReply | SnapshotReply

_by_rank = attrgetter("rank")
_command_of = itemgetter(0)


class FollowerProgress(msgspec.Struct, eq=False):
    """The replication progress of one follower. PySyncObj stores its match and next index.

    Attributes:
        epoch: Increases when the next index is corrected or the connection is replaced. Rejections from older
            epochs are ignored (see defect L1 in `consensus/DESIGN.md`).
        floor: The first epoch of this connection and term. All older replies are dropped.
        confirmed: Whether the follower has accepted an append in this epoch, which enables pipelining.
        is_waiting: Whether the follower needs every update at once.
        rank: Sorts the followers by their acknowledged index, and then by who acknowledged it first.
        flush_ms: The disk latency that the follower last reported in this term and connection, or infinity.
    """

    peer: PeerId
    engine: Engine
    epoch: int = 0
    floor: int = 0
    confirmed: bool = False
    connected: bool = False
    voter: bool = False
    is_waiting: bool = True
    rank: tuple[int, int] = (0, 0)
    flush_ms: float = inf
    inflight: deque[tuple[int, int]] = msgspec.field(default_factory=deque)
    """The last index and the size of each unacknowledged append."""
    inflight_bytes: int = 0
    commit_sent: int = -1
    probe_sent: int = 0
    probe_echoed: int = 0
    applied: int = 0
    identity: tuple[str, int] | None = None
    """The follower's disk ID and restart counter, which reveal whether it has restarted or lost its data."""
    transfer: SnapshotTransfer | None = None

    @property
    def match(self) -> int:
        """The highest index that the follower has verified and flushed."""
        return self.engine.match_index[self.peer]

    @property
    def is_known(self) -> bool:
        """Whether the follower has acknowledged an entry or a part of a snapshot, so that `match` describes its log."""
        return self.match > 0 or (self.transfer is not None and self.transfer.acknowledged > 0)

    def count_lag(self, last_index: int, commit_index: int) -> int:
        return max(last_index - self.match, commit_index - self.applied)

    def new_epoch(self) -> None:
        self.epoch += 1
        self.confirmed = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.commit_sent = -1
        self.probe_sent = 0

    def restart(self, last_index: int) -> None:
        """Discard everything in flight after a new connection or term."""
        self.transfer = None
        self.flush_ms = inf
        self.rank = (0, 0)
        self.engine.next_index[self.peer] = last_index + 1
        self.new_epoch()
        self.floor = self.epoch

    def acknowledged(self, match: int) -> None:
        """Release the appends up to `match` from the window."""
        while self.inflight and self.inflight[0][0] <= match:
            self.inflight_bytes -= self.inflight.popleft()[1]


class Replication(RaftComponent):
    def __init__(self, core: RaftCore, elections: ElectionManager, compaction: Compaction) -> None:
        super().__init__(core)
        self._elections = elections
        self._compaction = compaction
        self.progress: dict[PeerId, FollowerProgress] = {}
        """The progress of every member and of recently removed peers."""
        self.heartbeat_at = -inf
        """The time of the next heartbeat."""
        self.hedge_at = inf
        """The time at which all followers get the entries up to `_hedged_index`, unless those are committed by then."""
        self._hedged_index = 0
        self._urgent_index = self._urgent_commit = 0
        """The last entry and the commit index that every follower needs at once."""
        self._acknowledgements = count()
        self.probe = 0
        """The number of the latest ReadIndex round, which followers echo."""
        self.learners = False
        """Whether a learner or nonvoter has replied in this term."""
        self._last_broadcast: tuple[int, int, int] | None = None
        """The log index, commit index and ReadIndex round that `send` has handled, or None if it must run again."""
        core.contacts.listeners.append(self._sync_contacts)

    def _sync_contacts(self) -> None:
        """Rebuild `progress` in sorted order, which keeps the send order deterministic."""
        self._last_broadcast = None
        before = self.progress
        self.progress = {}
        peers = sorted(self._state.contacts.peers)
        self._engine.set_followers(peers)
        for peer in peers:
            self.progress[peer] = before.get(peer) or FollowerProgress(peer, self._engine)
            if peer not in before and peer in self._wire.connected:
                self.connected(peer)

    # --- connections and terms

    def connected(self, peer: PeerId) -> None:
        progress = self.progress.get(peer)
        if progress is None:
            return
        progress.identity = self._voters.identities.get(peer)
        self._engine.match_index[peer] = 0  # Even the same process may have been reverted, together with its disk.
        self._last_broadcast = None
        progress.connected = True
        progress.restart(self._state.last_index)

    def disconnected(self, peer: PeerId) -> None:
        if progress := self.progress.get(peer):
            progress.connected = False
            self._last_broadcast = None
            progress.restart(self._state.last_index)

    def begin_term(self) -> None:
        """Reset the progress of all followers after winning an election."""
        for progress in self.progress.values():
            progress.voter = False
            progress.probe_echoed = 0
            progress.restart(self._state.last_index)
        self.heartbeat_at = -inf
        self.hedge_at = inf
        self.learners = False

    def end_term(self) -> None:
        """Abandon the snapshot transfers of a former leader, which would keep their files from being deleted."""
        for progress in self.progress.values():
            progress.transfer = None

    # --- sending

    def expedite(self, peer: PeerId | None) -> None:
        """Send the pending updates of one follower, or of all followers, in the next call of `send`."""
        self._last_broadcast = None
        if peer is None:
            self._urgent_index = max(self._urgent_index, self._state.last_index)
            self._urgent_commit = self._state.commit_index
        elif progress := self.progress.get(peer):
            progress.is_waiting = True

    def send(self, now: float) -> None:
        """Send pending entries, commit updates, read probes and heartbeats."""
        last_index = self._state.last_index
        commit_index = self._state.commit_index
        if commit_index >= self._hedged_index:
            self.hedge_at = inf
        if heartbeat := now >= self.heartbeat_at:
            self.heartbeat_at = now + self._settings.heartbeat_s
            self._urgent_index = last_index + 1  # All followers race for the next entry, which ranks them again.
            self.expedite(None)
        if now >= self.hedge_at:
            self.hedge_at = inf
            self._last_broadcast = None
            self._urgent_index = max(self._urgent_index, last_index)
        if (last_index, commit_index, self.probe) == self._last_broadcast:
            return
        self._last_broadcast = last_index, commit_index, self.probe
        if due := self._choose_recipients(now, heartbeat=heartbeat):
            self._engine.send_appends(due, self._send_append)

    def _choose_recipients(self, now: float, *, heartbeat: bool) -> list[PeerId]:
        """Return the followers that get an append now, and send snapshot chunks to those that need them."""
        state = self._state
        due = []
        is_committed = state.commit_index == state.last_index
        missing = 0 if is_committed else self._roster.majority - self._roster.is_voter
        for progress in sorted(self.progress.values(), key=_by_rank):
            peer = progress.peer
            next_index = self._engine.next_index[progress.peer]
            if not progress.connected:
                continue
            if progress.transfer is not None or next_index <= self._log.base_index:
                self._send_snapshot(progress, now, heartbeat=heartbeat)
                continue
            has_entries = next_index <= state.last_index and self._window_is_open(progress)
            is_in_quorum = missing > 0 and (has_entries or next_index > state.last_index) and self.counts(peer)
            missing -= is_in_quorum
            needs_entries = has_entries and (is_in_quorum or progress.is_waiting or next_index <= self._urgent_index)
            needed_commit = state.commit_index if progress.is_waiting else self._urgent_commit
            if heartbeat or needs_entries or progress.commit_sent < needed_commit or progress.probe_sent < self.probe:
                due.append(peer)
            elif has_entries and not is_committed and self.hedge_at == inf:
                self.hedge_at = now + self._settings.hedge_s
                self._hedged_index = state.last_index
        return due

    def _send_snapshot(self, progress: FollowerProgress, now: float, *, heartbeat: bool) -> None:
        transfer = progress.transfer or SnapshotTransfer(self._state, progress.peer, self._compaction.newest, now)
        progress.transfer = transfer
        self._last_broadcast = None
        if now - transfer.progressed_at > STALLED_S:
            progress.transfer = None  # Restart with the newest snapshot, so that this one can be deleted.
            return
        transfer.send(now, progress.epoch, self.probe, must_send=heartbeat or progress.probe_sent < self.probe)
        progress.probe_sent = self.probe

    def _window_is_open(self, progress: FollowerProgress) -> bool:
        if not progress.confirmed:
            return not progress.inflight
        settings = self._settings
        return len(progress.inflight) < settings.inflight_messages and progress.inflight_bytes < settings.inflight_bytes

    def _send_append(self, peer: PeerId, previous: int, previous_term: int, entries: list[Entry]) -> bool:
        """Send an append that PySyncObj built, and return whether the follower has room for another."""
        progress = self.progress[peer]
        state = self._state
        if entries and self._window_is_open(progress):
            self._failpoints.hit("send.append")
            size = sum(map(len, map(_command_of, entries)))
            progress.inflight.append((entries[-1][1], size))
            progress.inflight_bytes += size
        elif entries:  # PySyncObj has no flow control, so take the entries back and send only a heartbeat.
            entries = []
            self._engine.next_index[peer] = previous + 1
        if progress.is_waiting or progress.commit_sent < self._urgent_commit or progress.probe_sent < self.probe:
            progress.commit_sent = state.commit_index  # PySyncObj's value is ahead of the disk on the only voter.
        progress.probe_sent = self.probe
        message = AppendEntries(
            term=state.term,
            prev_index=previous,
            prev_term=previous_term,
            commit=progress.commit_sent,
            epoch=progress.epoch,
            probe=self.probe,
            entries=entries,
            prev_checksum=0 if progress.confirmed else self._log.checksum_at(previous),
            flushed=self._gate.flushed_position,
        )
        self._wire.send(peer, message)
        return self._engine.next_index[peer] <= state.last_index and self._window_is_open(progress)

    # --- replies

    def on_append_reply(self, sender: PeerId, message: AppendEntriesReply) -> None:
        """Update a follower's progress, unless the reply is stale or invalid."""
        if not self._is_current(sender, message.term):
            return
        progress = self.progress[sender]
        current = message.epoch == progress.epoch
        if not current and not (message.ok and progress.floor <= message.epoch < progress.epoch):
            self._state.counters.stale_epochs += 1
            return
        last_index = self._state.last_index
        if not message.ok:
            self._state.counters.corrections += 1
            self._deliver(sender, message, max(progress.match, min(message.match, last_index), 1), resume=True)
            return
        if message.match > last_index:
            return
        progress.confirmed = progress.confirmed or current
        progress.applied = message.applied
        progress.flush_ms = message.flush_ms
        if message.is_waiting > progress.is_waiting or self._engine.next_index[sender] <= last_index:
            self._last_broadcast = None
        progress.is_waiting = message.is_waiting
        if -message.match < progress.rank[0]:
            progress.rank = -message.match, next(self._acknowledgements)
        self._deliver(sender, message, message.match, matched=True)

    def on_snapshot_reply(self, sender: PeerId, message: SnapshotReply) -> None:
        if not self._is_current(sender, message.term):
            return
        progress = self.progress[sender]
        if message.epoch != progress.epoch:
            self._state.counters.stale_epochs += 1
            return
        if message.received < 0 and message.index <= self._state.last_index:
            progress.transfer = None
            self._deliver(sender, message, max(progress.match, message.index), matched=True, resume=True)
        else:
            if progress.transfer is not None:
                progress.transfer.on_reply(message, self._clock.monotonic())
            self._deliver(sender, message, progress.match)

    def _is_current(self, sender: PeerId, term: int) -> bool:
        if term != self._state.term or not self._state.leading:
            # A temporary peer is not trusted to depose the leader. The voters tell it of a real new term.
            if is_temporary(sender) or not self._elections.adopt_higher_term(term):
                self._state.counters.stale_terms += 1
            return False
        progress = self.progress.get(sender)
        return progress is not None and progress.identity == self._voters.identities.get(sender)

    def _deliver(
        self, sender: PeerId, message: Answer, index: int, *, matched: bool = False, resume: bool = False
    ) -> None:
        """Pass a current reply to PySyncObj. `Engine.on_append_reply` describes the last three arguments."""
        progress = self.progress[sender]
        progress.voter = message.voter
        if not message.voter:
            self.learners = True
        progress.probe_echoed = max(progress.probe_echoed, message.probe)
        self._engine.on_append_reply(sender, index, matched=matched, resume=resume, counts=self.counts(sender))
        if resume:
            progress.new_epoch()
            self._last_broadcast = None
        elif matched:
            progress.acknowledged(index)

    def snapshots_in_transfer(self) -> list[int]:
        """Return the indexes of the snapshots being sent to followers."""
        return [progress.transfer.index for progress in self.progress.values() if progress.transfer is not None]

    # --- quorum calculations

    def counts(self, peer: PeerId) -> bool:
        """Return whether a peer's acknowledgements count towards a commit."""
        progress = self.progress.get(peer)
        return progress is not None and progress.voter and peer in self._voters.eligible

    def countable_matches(self) -> dict[PeerId, int]:
        """Return each voter's match index for the commit rule.

        PySyncObj counts the leader as having its whole log, so the indexes are capped at what the leader has flushed.
        """
        flushed = self._state.flushed_index
        matches = self._engine.match_index
        return {peer: min(matches[peer], flushed) if self.counts(peer) else 0 for peer in self._roster.others}

    def echoed_by_majority(self) -> int:
        """Return the number of the latest ReadIndex round that a majority of voters has confirmed."""
        echoes = [self.progress[peer].probe_echoed if self.counts(peer) else 0 for peer in self._roster.others]
        return self._quorum_value([*echoes, self.probe if self._roster.is_voter else 0])

    def majority_heard_at(self, now: float) -> float:
        """Return when this leader last had contact with a quorum: a majority has responded at or after this time."""
        times = [self._engine.response_times[peer] if self.counts(peer) else -inf for peer in self._roster.others]
        return self._quorum_value([*times, now if self._roster.is_voter else -inf])

    def _quorum_value(self, values: list[T]) -> T:
        """Return the highest value that a majority of voters has reached."""
        return sorted(values, reverse=True)[self._roster.majority - 1]
