"""Check what peers claim to have on their disks, and how they react to disks that hang, revert or are cloned.

A wrong index or vote is reported when it arises. Otherwise, it would be noticed only if enough peers also lost
power before it was corrected.

Invariants:
- A peer that has evidence of a rollback never connects to the reverted peer under its old disk ID.
- No peer accepts a clone while it is connected to the original, or after it has recognized the clone.
"""

from functools import partial
from typing import NamedTuple

from quorate.consensus.protocol.members import majority_of
from quorate.consensus.protocol.messages import (
    AppendEntriesReply,
    Message,
    RequestVote,
    RequestVoteReply,
    SnapshotReply,
)
from quorate.consensus.raft import Raft
from quorate.netsim.checkers.core.checker import Checker, MessageChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost


def _acknowledged_index(message: AppendEntriesReply | SnapshotReply) -> int:
    if isinstance(message, AppendEntriesReply):
        return message.match if message.ok else 0
    return message.index if message.received < 0 else 0


class DurableClaims(MessageChecker):
    """A flushed index, an acknowledgement and a vote describe what is on the disk."""

    trigger = CheckTrigger.STEP

    def step(self, host: SimHost) -> None:
        raft = host.live_peer.raft
        disk = self.logs[host.id]
        log = raft.log
        index = raft.flushed_index
        if not (log.has(index) and disk.holds(index, log.term_at(index))):
            raise self.violation(f"peer {host.id} counts log entry {index} as flushed, but its disk lacks it")
        term, vote = disk.vote
        if (raft.term, log.wal.vote or "") != disk.vote and (raft.term, bool(log.wal.vote)) <= (term, bool(vote)):
            raise self.violation(f"peer {host.id} has forgotten its term or its vote in term {term}")
        if raft.leading and raft.contacts.peers:
            self._check_vote(host.id, raft.term, host.id)

    def on_message(self, raft: Raft, target: str, message: Message) -> None:
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            if index := _acknowledged_index(message):
                self._check_acknowledgement(raft, target, message.term, index)
        elif isinstance(message, RequestVote):
            self._check_vote(raft.me, message.term, raft.me)
        elif isinstance(message, RequestVoteReply) and message.granted:
            self._check_vote(raft.me, message.term, target)

    def _check_acknowledgement(self, raft: Raft, target: str, term: int, index: int) -> None:
        disk = self.logs[raft.me]
        leader = self.world.running(target)
        if disk.vote[0] < term:
            raise self.violation(f"peer {raft.me} acknowledges entries before it has flushed the term {term}")
        log = leader.raft.log if leader is not None and leader.raft.leading and leader.raft.term == term else raft.log
        if index > log.base_index and not (log.has(index) and disk.holds(index, log.term_at(index))):
            text = f"peer {raft.me} acknowledges log entry {index}, but its disk lacks the entry of leader {target}"
            raise self.violation(text)

    def _check_vote(self, voter: str, term: int, candidate: str) -> None:
        stored = self.logs[voter].vote
        if stored[0] <= term and stored != (term, candidate):
            raise self.violation(f"peer {voter} votes for {candidate} in term {term}, but has not flushed that")


class EarnedQuorums(MessageChecker):
    """A leader counts only votes and acknowledgements of its own term, and commits only entries of that term."""

    trigger = CheckTrigger.STEP

    _acknowledged: dict[tuple[str, str, int], int] = {}
    """The highest index that each follower has acknowledged with each of its disks in each term."""
    _votes: dict[tuple[str, int], set[str]] = {}
    """The peers that voted for each candidate in each term."""
    _candidacies: dict[tuple[str, int], tuple[int, int]] = {}
    """The last term and index in the log of each candidate in each term."""
    _committed: dict[tuple[str, int], int] = {}
    """The commit index of each leader in each term."""

    def on_message(self, raft: Raft, target: str, message: Message) -> None:
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            key = (raft.me, raft.disk_id, message.term)
            self._acknowledged[key] = max(self._acknowledged.get(key, 0), _acknowledged_index(message))
        elif isinstance(message, RequestVote):
            self._candidacies[raft.me, message.term] = (message.last_term, message.last_index)
        elif isinstance(message, RequestVoteReply) and message.granted:
            self._votes.setdefault((target, message.term), set()).add(raft.me)
            is_log_unchanged = raft.term == message.term and raft.leader is None and not raft.busy
            if is_log_unchanged and self._candidacies[target, message.term] < (raft.log.last_term, raft.last_index):
                raise self.violation(f"peer {raft.me} votes for {target}, whose log is behind its own")

    def step(self, host: SimHost) -> None:
        raft = host.live_peer.raft
        acknowledged = self._acknowledged.get((host.id, raft.disk_id, raft.term), 0)
        if raft.last_index < acknowledged and not host.was_reverted:
            text = f"peer {host.id} has dropped log entry {acknowledged}, which it acknowledged to the current leader"
            raise self.violation(text)
        if not raft.leading:
            return
        key = (host.id, raft.term)
        voters = raft.config.voters.keys()
        if key not in self._committed and len({host.id, *self._votes.get(key, ())} & voters) <= len(voters) / 2:
            raise self.violation(f"peer {host.id} leads in term {raft.term} without the votes of a majority")
        before = self._committed.get(key, raft.committed)
        self._committed[key] = raft.committed
        if raft.committed > before and raft.log.term_at(raft.committed) != raft.term:
            text = f"leader {host.id} commits log entry {raft.committed} of an earlier term by counting its replicas"
            raise self.violation(text)
        for peer, disk in raft.config.voters.items():
            progress = raft.follower_progress(peer) if raft.is_voter(peer) else None
            if progress is not None and progress.match > self._acknowledged.get((peer, disk, raft.term), 0):
                text = f"leader {host.id} counts log entry {progress.match} for {peer}, which has not acknowledged it"
                raise self.violation(f"{text} in term {raft.term}")


HANG_TIMEOUTS = 3
"""The number of maximum election timeouts within which a peer must react to a hung flush."""
FAST_FLUSH_S = 0.25
SAVE_COMMIT_S = 0.2
"""How long an idle peer may take to start writing its commit index."""


class HungDiskNoticed(Checker):
    """A peer whose flush hangs is not ready, and does not lead if a healthy majority could take over."""

    trigger = CheckTrigger.PERIODIC

    _stepped_at: dict[str, float] = {}
    _running_since: dict[str, float] = {}
    """The time since which each peer has run without a long pause."""
    _replaceable_since: dict[str, float] = {}
    """The time since which each peer has been a leader that the others could replace."""

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        now = self.world.now
        timeout_s = peer.raft.settings.election_max_s
        if host.step_delays_s or now - self._stepped_at.get(host.id, 0.0) > timeout_s:
            self._running_since[host.id] = now
        self._stepped_at[host.id] = now
        hung_s = now - max(host.disk.flushing_since, self._running_since.get(host.id, 0.0))
        if hung_s < 0 or not peer.raft.leading or not self._has_healthy_majority(host):
            self._replaceable_since[host.id] = now
        if hung_s <= HANG_TIMEOUTS * timeout_s:
            return
        if now - self._replaceable_since.get(host.id, 0.0) > HANG_TIMEOUTS * timeout_s:
            raise self.violation(f"peer {host.id} still leads although its flush has hung for {hung_s:.1f} s")
        if peer.status().ready:
            raise self.violation(f"peer {host.id} is ready although its flush has hung for {hung_s:.1f} s")

    def _has_healthy_majority(self, leader: SimHost) -> bool:
        raft = leader.live_peer.raft
        followers = [self.world.hosts[peer] for peer in raft.voters if peer != leader.id and raft.is_voter(peer)]
        return sum(self._is_healthy(follower, leader) for follower in followers) >= majority_of(raft.voters)

    def _is_healthy(self, host: SimHost, leader: SimHost) -> bool:
        links = self.world.network.links
        disk = host.disk
        return (
            host.peer is not None
            and host.peer.raft.leader == leader.id
            and not (host.frozen or host.step_delays_s or host.history.hangs)
            and max(disk.last_flush_s, self.world.now - disk.flushing_since) < FAST_FLUSH_S
            and all(
                link.connection is not None and not (link.blocked or link.stalled or link.connection.half_open)
                for link in (links[host.id, leader.id], links[leader.id, host.id])
            )
        )


class _SeenCommit(NamedTuple):
    boot_id: int
    commit_index: int
    since: float


class CommitsRemembered(Checker):
    """A restarted peer knows without a leader what it had committed before its disk last fell idle."""

    trigger = CheckTrigger.PERIODIC

    _seen: dict[str, _SeenCommit] = {}
    _stored: dict[str, int] = {}

    def __post_init__(self) -> None:
        for host in self.world.hosts.values():
            host.disk.wipe_listeners.append(partial(self._stored.__setitem__, host.id, 0))

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        now = self.world.now
        if not peer.raft.can_send_hello or host.disk.corrupted:
            return
        commit = peer.raft.commit_index
        stored = self._stored.get(host.id, 0)
        seen = self._seen.get(host.id)
        if commit < stored:
            raise self.violation(
                f"peer {host.id} had committed log entry {stored}, but restarted with commit index {commit}"
            )
        if seen is None or seen[:2] != (host.boot_id, commit):
            self._seen[host.id] = _SeenCommit(host.boot_id, commit, now)
        elif now - seen.since > SAVE_COMMIT_S and host.disk.flushing_since > now:
            self._stored[host.id] = commit


class RollbacksDetected(Checker):
    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        world = self.world
        rollback = world.rollbacks.get(host.id)
        if rollback is None or host.live_peer.raft.disk_id != rollback.disk:
            return
        for witness, boot_id in rollback.witnesses.items():
            if boot_id in (None, world.hosts[witness].boot_id) and world.network.links[witness, host.id].connection:
                raise self.violation(
                    f"peer {host.id} kept its disk ID after a rollback that peer {witness} could detect"
                )


class ClonesRejected(Checker):
    def end(self) -> None:
        for admission in self.world.admitted_clones:
            raise self.violation(admission)
