"""Check the answers to keepalives and read requests, which rely on the leader still being in office.

Invariants:
- Only a leader answers a keepalive, and only after a majority has followed it since the keepalive was first sent.
- The index in an answer covers everything that was committed when the request was first sent. For a keepalive, it
  also covers every expiry that the leader had appended by then.
"""

from itertools import count

from quorate.consensus.fsm.codec import read_entry
from quorate.consensus.protocol.messages import (
    AppendEntriesReply,
    Keepalive,
    KeepaliveReply,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
    SnapshotReply,
)
from quorate.consensus.raft import Raft
from quorate.consensus.raft.core.log import REGULAR
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.raft.durability import SentMessages
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World


class LeadershipConfirmed(Checker):
    name = "leadership_confirmed"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World, record: ClientRecord, commits: CommitTracker, sent: SentMessages) -> None:
        self._world = world
        self._record = record
        self._commits = commits
        self._order = count(1)
        self._followed: dict[tuple[str, int], int] = {}
        """The position in `_order` of each follower's last reply in each term."""
        self._requests: dict[tuple[str | int, ...], tuple[int, int]] = {}
        """The position in `_order` of each request, and the highest commit index at that time."""
        self._expiries: dict[tuple[str | int, ...], int] = {}
        """The index of the last uncommitted expiry when a keepalive was first sent to the leader of a term."""
        self._reads_checked = 0
        sent.readers.append(self._on_message)

    def _on_message(self, raft: Raft, target: str, message: Message) -> None:
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            self._followed[raft.me, message.term] = next(self._order)
        elif isinstance(message, Keepalive):
            request = (raft.me, message.incarnation, message.number)
            self._on_request(request)
            if (leader := self._world.running(target)) is not None and leader.raft.leading:
                self._expiries.setdefault((*request, leader.raft.term), _last_expiry(leader.raft))
        elif isinstance(message, ReadIndexRequest):
            self._on_request((raft.me, message.request))
        elif isinstance(message, KeepaliveReply):
            self._check_answer(raft, (target, message.incarnation, message.number), message.index, "keepalive")
        elif isinstance(message, ReadIndexReply) and message.index:
            self._check_answer(raft, (target, message.request), message.index, "read")

    def _on_request(self, request: tuple[str | int, ...]) -> None:
        self._requests.setdefault(request, (next(self._order), self._commits.highest))

    def _check_answer(self, raft: Raft, request: tuple[str | int, ...], index: int, kind: str) -> None:
        (sent, committed), voters = self._requests[request], raft.config.voters
        answer = f"peer {raft.me} answers a {kind} from {request[0]}"
        if index < committed:
            raise Violation(self.name, f"{answer} with index {index}, but log entry {committed} was already committed")
        if index < (expiry := self._expiries.get((*request, raft.term), 0)):
            raise Violation(self.name, f"{answer} with index {index}, which omits the expiry in log entry {expiry}")
        if kind == "keepalive" and not raft.leading:
            raise Violation(self.name, f"{answer} after it has lost its leadership")
        followers = [peer for peer in voters if peer == raft.me or self._followed.get((peer, raft.term), 0) > sent]
        if raft.leading and len(followers) <= len(voters) / 2:
            raise Violation(self.name, f"{answer} before a majority has confirmed its leadership in term {raft.term}")

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        self.end()

    def end(self) -> None:
        """Check the reads that clients have completed, including those that the leader served without a message."""
        reads, responses = self._record.reads, self._record.responses
        for read in reads[self._reads_checked :]:
            writes = (response for response in responses[: read.responses_before] if response.do != "keepalive")
            acknowledged = max((write.index for write in writes), default=0)
            if read.applied < acknowledged:
                text = f"peer {read.peer} serves a read without log entry {acknowledged}, which was acknowledged"
                raise Violation(self.name, text)
        self._reads_checked = len(reads)


def _last_expiry(leader: Raft) -> int:
    """Return the index of the last uncommitted entry that expires a session, or 0."""
    for command, index, _ in reversed(leader.log.read(leader.commit_index + 1, leader.last_index)):
        entry = read_entry(command[1:]) if command[:1] == REGULAR else None
        if entry is not None and entry.expiry is not None:
            return index
    return 0
