"""Check what a peer believes or claims to be durable against its disk, and what a leader counts against the claims.

These checkers report a wrong index or vote when it arises. Otherwise, it would be noticed only if enough peers also
lost power before it was corrected.
"""

from collections.abc import Callable

from quorate.consensus.protocol import codec
from quorate.consensus.protocol.messages import (
    AppendEntriesReply,
    Message,
    RequestVote,
    RequestVoteReply,
    SnapshotReply,
)
from quorate.consensus.raft import Raft
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.durable_log import DurableLogs
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World


class SentMessages:
    """Decodes each frame once, and passes it to the `readers` with the sender's Raft node and the recipient."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.readers: list[Callable[[Raft, str, Message], None]] = []
        world.network.send_watchers.append(self._on_send)

    def _on_send(self, source: str, target: str, frame: bytes) -> None:
        sender, message = self._world.running(source), codec.decode_message(frame)
        assert sender is not None
        for read in self.readers:
            read(sender.raft, target, message)


def _acknowledged_index(message: AppendEntriesReply | SnapshotReply) -> int:
    if isinstance(message, AppendEntriesReply):
        return message.match if message.ok else 0
    return message.index if message.received < 0 else 0


class DurableClaims(Checker):
    """A flushed index, an acknowledgement and a vote describe what is on the disk."""

    name = "durable_claims"
    trigger = CheckTrigger.STEP

    def __init__(self, world: World, logs: DurableLogs, sent: SentMessages) -> None:
        self._world = world
        self._logs = logs.by_host
        sent.readers.append(self._on_message)

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        raft, disk = host.peer.raft, self._logs[host.id]
        log, index = raft.log, raft.flushed_index
        if not (log.has(index) and disk.holds(index, log.term_at(index))):
            raise Violation(self.name, f"peer {host.id} counts log entry {index} as flushed, but its disk lacks it")
        if (raft.term, log.vote or "") != disk.vote and (raft.term, bool(log.vote)) <= (
            disk.vote[0],
            bool(disk.vote[1]),
        ):
            raise Violation(self.name, f"peer {host.id} has forgotten its term or its vote in term {disk.vote[0]}")
        if raft.leading and raft.contacts:
            self._check_vote(host.id, raft.term, host.id)

    def _on_message(self, raft: Raft, target: str, message: Message) -> None:
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            if index := _acknowledged_index(message):
                self._check_acknowledgement(raft, target, message.term, index)
        elif isinstance(message, RequestVote):
            self._check_vote(raft.me, message.term, raft.me)
        elif isinstance(message, RequestVoteReply) and message.granted:
            self._check_vote(raft.me, message.term, target)

    def _check_acknowledgement(self, raft: Raft, target: str, term: int, index: int) -> None:
        disk, leader = self._logs[raft.me], self._world.running(target)
        if disk.vote[0] < term:
            raise Violation(self.name, f"peer {raft.me} acknowledges entries before it has flushed the term {term}")
        log = leader.raft.log if leader is not None and leader.raft.leading and leader.raft.term == term else raft.log
        if index > log.base_index and not (log.has(index) and disk.holds(index, log.term_at(index))):
            text = f"peer {raft.me} acknowledges log entry {index}, but its disk lacks the entry of leader {target}"
            raise Violation(self.name, text)

    def _check_vote(self, voter: str, term: int, candidate: str) -> None:
        stored = self._logs[voter].vote
        if stored[0] <= term and stored != (term, candidate):
            raise Violation(self.name, f"peer {voter} votes for {candidate} in term {term}, but has not flushed that")


class EarnedQuorums(Checker):
    """A leader counts only votes and acknowledgements of its own term, and commits only entries of that term."""

    name = "earned_quorums"
    trigger = CheckTrigger.STEP

    def __init__(self, sent: SentMessages) -> None:
        self._acknowledged: dict[tuple[str, str, int], int] = {}
        """The highest index that each follower has acknowledged with each of its disks in each term."""
        self._votes: dict[tuple[str, int], set[str]] = {}
        """The peers that voted for each candidate in each term."""
        self._candidacies: dict[tuple[str, int], tuple[int, int]] = {}
        """The last term and index in the log of each candidate in each term."""
        self._committed: dict[tuple[str, int], int] = {}
        """The commit index of each leader in each term."""
        sent.readers.append(self._on_message)

    def _on_message(self, raft: Raft, target: str, message: Message) -> None:
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            key = (raft.me, raft.disk_id, message.term)
            self._acknowledged[key] = max(self._acknowledged.get(key, 0), _acknowledged_index(message))
        elif isinstance(message, RequestVote):
            self._candidacies[raft.me, message.term] = (message.last_term, message.last_index)
        elif isinstance(message, RequestVoteReply) and message.granted:
            self._votes.setdefault((target, message.term), set()).add(raft.me)
            is_log_unchanged = raft.term == message.term and raft.leader is None and not raft.busy
            if is_log_unchanged and self._candidacies[target, message.term] < (raft.last_term, raft.last_index):
                raise Violation(self.name, f"peer {raft.me} votes for {target}, whose log is behind its own")

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        raft = host.peer.raft
        acknowledged = self._acknowledged.get((host.id, raft.disk_id, raft.term), 0)
        if raft.last_index < acknowledged and not host.was_reverted:
            text = f"peer {host.id} has dropped log entry {acknowledged}, which it acknowledged to the current leader"
            raise Violation(self.name, text)
        if not raft.leading:
            return
        key, voters = (host.id, raft.term), raft.config.voters.keys()
        if key not in self._committed and len({host.id, *self._votes.get(key, ())} & voters) <= len(voters) / 2:
            raise Violation(self.name, f"peer {host.id} leads in term {raft.term} without the votes of a majority")
        before, self._committed[key] = self._committed.get(key, raft.committed), raft.committed
        if raft.committed > before and raft.log.term_at(raft.committed) != raft.term:
            text = f"leader {host.id} commits log entry {raft.committed} of an earlier term by counting its replicas"
            raise Violation(self.name, text)
        for peer, disk in raft.config.voters.items():
            progress = raft.follower_progress(peer) if raft.is_voter(peer) else None
            if progress is not None and progress.match > self._acknowledged.get((peer, disk, raft.term), 0):
                text = f"leader {host.id} counts log entry {progress.match} for {peer}, which has not acknowledged it"
                raise Violation(self.name, f"{text} in term {raft.term}")
