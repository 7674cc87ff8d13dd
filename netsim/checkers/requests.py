"""Check that requests are answered once and in time, and that the answers are linearizable."""

import heapq
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import count

from msgspec import field

from quorate.consensus.fsm.codec import read_entry
from quorate.consensus.protocol.commands import Done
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
from quorate.netsim.checkers.core.checker import Checker, MessageChecker
from quorate.netsim.checkers.core.client_record import ClientHistoryEntry, ObservedRead, ObservedRequest
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.linearizability import (
    CAS_REGISTER,
    SUBMISSIONS,
    OperationHistory,
    SearchBudget,
    SequentialModel,
    check,
)
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TaskId

GRACE_S = 1.0
PAUSE_S = 2.0
"""A peer whose event loop has not run for this long is considered to have been frozen."""


class OneResponse(Checker):
    """Checks that a live peer answers every request exactly once and by its deadline.

    Deadlines use the receiving peer's clock. A response may be up to `GRACE_S` late. If the peer's process was
    suspended, that allowance starts when it resumes.
    """

    trigger = CheckTrigger.PERIODIC

    _order: Iterator[int] = field(default_factory=count)
    _open: dict[str, list[tuple[float, int, ObservedRequest]]] = field(default_factory=lambda: defaultdict(list))
    _stepped_at: dict[str, float] = {}
    _resumed_at: dict[str, float] = {}

    def step(self, host: SimHost) -> None:
        for request in self.unread(self.record.requests):
            heapq.heappush(self._open[request.peer], (request.deadline, next(self._order), request))
        for request in self.unread(self.record.responses):
            if request.response_count > 1:
                raise self.violation(
                    f"peer {request.peer} sent {request.response_count} responses to the single request '{request}'"
                )
        self._check_overdue(host, host.clock.monotonic())

    def _check_overdue(self, host: SimHost, now: float) -> None:
        if now - self._stepped_at.get(host.id, now) > PAUSE_S:
            self._resumed_at[host.id] = now
        self._stepped_at[host.id] = now
        waiting = self._open[host.id]
        while waiting and max(waiting[0][0], self._resumed_at.get(host.id, 0.0)) + GRACE_S < now:
            _, _, request = heapq.heappop(waiting)
            if not request.response_count and request.boot_id == host.boot_id:
                raise self.violation(f"peer {host.id} did not answer the request '{request}' by its deadline")


class ReadsSeeAcknowledged(Checker):
    """Checks that reads are linearizable.

    Invariant: a read sees every write that was acknowledged before the read began. Both the read index and the applied
    index of the serving replica are at least the index of that write.
    """

    trigger = CheckTrigger.EVENTS

    _acknowledged_to: list[int] = field(default_factory=lambda: [0])
    """A running maximum: element n is the highest log index among the first n responses sent to clients."""

    def step(self, _host: SimHost) -> None:
        self.end()

    def end(self) -> None:
        """Check the linearizable reads that have completed since this checker last ran."""
        reached = self._acknowledged_to
        for response in self.unread(self.record.responses):
            done = response.outcome.value if isinstance(response.outcome, Done) else ()
            reached.append(max([reached[-1], *(self.event_log.accepted.get(TaskId(task), 0) for task in done)]))
        for read in self.unread(self.record.reads):
            self._check(read)

    def _check(self, read: ObservedRead) -> None:
        must_see = self._acknowledged_to[read.responses_before]
        if read.index < must_see:
            raise self.violation(
                f"a read on peer {read.peer} used read index {read.index}, but log entry {must_see} was already "
                "acknowledged"
            )
        if read.applied < must_see:
            raise self.violation(
                f"a read on peer {read.peer} was served at applied index {read.applied}, but log entry {must_see} was "
                "already acknowledged"
            )


class LeadershipConfirmed(MessageChecker):
    """Checks the answers to keepalives and read requests, which rely on the leader still being in office.

    Invariants:
    - Only a leader answers a keepalive, and only after a majority has followed it since the keepalive was first sent.
    - The index in an answer covers everything that was committed when the request was first sent. For a keepalive, it
      also covers every expiry that the leader had appended by then.
    """

    trigger = CheckTrigger.STATE_CHANGE

    _order: Iterator[int] = field(default_factory=lambda: count(1))
    _followed: dict[tuple[str, int], int] = {}
    """The position in `_order` of each follower's last reply in each term."""
    _requests: dict[tuple[str | int, ...], tuple[int, int]] = {}
    """The position in `_order` of each request, and the highest commit index at that time."""
    _expiries: dict[tuple[str | int, ...], int] = {}
    """The index of the last uncommitted expiry when a keepalive was first sent to the leader of a term."""

    def on_message(self, raft: Raft, target: str, message: Message) -> None:
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            self._followed[raft.me, message.term] = next(self._order)
        elif isinstance(message, Keepalive):
            request = (raft.me, message.incarnation, message.number)
            self._on_request(request)
            if (leader := self.world.running(target)) is not None and leader.raft.leading:
                self._expiries.setdefault((*request, leader.raft.term), _last_expiry(leader.raft))
        elif isinstance(message, ReadIndexRequest):
            self._on_request((raft.me, message.request))
        elif isinstance(message, KeepaliveReply):
            self._check_answer(raft, (target, message.incarnation, message.number), message.index, "keepalive")
        elif isinstance(message, ReadIndexReply) and message.index:
            self._check_answer(raft, (target, message.request), message.index, "read")

    def _on_request(self, request: tuple[str | int, ...]) -> None:
        self._requests.setdefault(request, (next(self._order), self.commits.highest))

    def _check_answer(self, raft: Raft, request: tuple[str | int, ...], index: int, kind: str) -> None:
        (sent, committed) = self._requests[request]
        voters = raft.config.voters
        answer = f"peer {raft.me} answers a {kind} from {request[0]}"
        if index < committed:
            raise self.violation(f"{answer} with index {index}, but log entry {committed} was already committed")
        if index < (expiry := self._expiries.get((*request, raft.term), 0)):
            raise self.violation(f"{answer} with index {index}, which omits the expiry in log entry {expiry}")
        if kind == "keepalive" and not raft.leading:
            raise self.violation(f"{answer} after it has lost its leadership")
        followers = [peer for peer in voters if peer == raft.me or self._followed.get((peer, raft.term), 0) > sent]
        if raft.leading and len(followers) <= len(voters) / 2:
            raise self.violation(f"{answer} before a majority has confirmed its leadership in term {raft.term}")

    def step(self, _host: SimHost) -> None:
        self.end()

    def end(self) -> None:
        """Check the reads that clients have completed, including those that the leader served without a message."""
        responses = self.record.responses
        for read in self.unread(self.record.reads):
            writes = (response for response in responses[: read.responses_before] if response.do != "keepalive")
            acknowledged = max((write.index for write in writes), default=0)
            if read.applied < acknowledged:
                text = f"peer {read.peer} serves a read without log entry {acknowledged}, which was acknowledged"
                raise self.violation(text)


def _last_expiry(leader: Raft) -> int:
    """Return the index of the last uncommitted entry that expires a session, or 0."""
    for command, index, _ in reversed(leader.log.read(leader.commit_index + 1, leader.last_index)):
        entry = read_entry(command[1:]) if command[:1] == REGULAR else None
        if entry is not None and entry.expiry is not None:
            return index
    return 0


class Linearizable(Checker):
    """Checks the operations on tasks, by idempotency key.

    Tasks that are purged, or that a time limit or an operator may change, are excluded, because the sequential
    specification has none of these. Other checkers cover those tasks.
    """

    _checked: int = 0

    def end(self) -> None:
        excluded = self.record.purged_keys | self.record.unmodelled_keys
        entries = (entry for entry in self.record.history if entry.f in SUBMISSIONS.signatures)
        self._check(SUBMISSIONS, [entry for entry in entries if entry.key not in excluded])

    def _check(self, model: SequentialModel, entries: Sequence[ClientHistoryEntry]) -> None:
        if len(entries) == self._checked:
            return  # The final checks run twice, and the search is expensive.
        self._checked = len(entries)
        history = OperationHistory(model)
        for entry in entries:
            history.record(entry.process, entry.type, entry.f, entry.value, entry.key)
        verdict = check(history.operations(), model, SearchBudget())
        if verdict.result != "linearizable":
            counterexample = "; ".join(map(str, verdict.counterexample.operations)) if verdict.counterexample else ""
            raise self.violation(
                f"the linearizability check of the operations on key {verdict.key!r} returned {verdict.result!r}: "
                f"{counterexample}"
            )


class KvLinearizable(Linearizable):
    """Checks that the key-value store behaves like a set of compare-and-set registers.

    The store compares version numbers, whereas the register model compares values. The history therefore replaces each
    version number with the value that the key had at that version.
    """

    def end(self) -> None:
        self._check(CAS_REGISTER, self.record.kv_history)
