"""A typed, externally driven adapter around a private copy of PySyncObj.

PySyncObj runs elections and log replication: it requests, grants and counts votes, builds and accepts appends, tracks
each follower's next and match index, and applies the commit rule and check-quorum. `Engine` translates between
Quorate's messages and PySyncObj's. The guards in `election.py`, `follower.py` and `replication.py` decide which
messages reach it and when its replies may leave. `quorate docs concepts/raft` explains the division.

Invariants:

- Only the audited source is loaded, verified by hash. Overrides of private names would fail silently in another
  version.
- Nothing global is patched. Each peer executes the source in its own module with replacements for the clock,
  randomness, journal, poller, serializer, resolver and `pickle`.
- Only this module drives PySyncObj or uses its private names. Other modules read its variables from `RaftState`.
- PySyncObj receives only messages that this module builds, so no peer can reach its other message handlers.
"""

import hashlib
import importlib.util
import sys
from collections.abc import Callable, Iterable
from functools import cache, partial
from math import inf
from operator import attrgetter
from types import CodeType, ModuleType
from typing import Any, Protocol

from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import AppendEntries, RequestVote
from quorate.consensus.protocol.ports import Clock, Entropy, PeerId
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftState, Roster
from quorate.consensus.storage.wal_recovery import Entry

AUDITED_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"
"""SHA-256 of pysyncobj/syncobj.py of version 0.3.17."""


class UnauditedEngineError(Exception):
    """The installed PySyncObj is not the audited version."""


@cache
def audited_code() -> CodeType:
    """Compile the PySyncObj source. Raise `UnauditedEngineError` if it is missing or its hash differs."""
    found = importlib.util.find_spec("pysyncobj.syncobj")
    if found is None or found.origin is None:
        raise UnauditedEngineError("pysyncobj is not installed; install pysyncobj==0.3.17")
    with open(found.origin, "rb") as file:
        source = file.read()
    digest = hashlib.sha256(source).hexdigest()
    if digest != AUDITED_SHA256:
        raise UnauditedEngineError(
            f"{found.origin} has SHA-256 {digest}, expected {AUDITED_SHA256}; reinstall pysyncobj==0.3.17"
        )
    return compile(source, found.origin, "exec")


class EngineHost(Protocol):
    """The callbacks that the PySyncObj adapter invokes on `Raft`."""

    def may_campaign(self) -> bool: ...
    def request_vote(self, to: PeerId, message: RequestVote) -> None: ...
    def when_durable(self, callback: Callable[[], object]) -> None: ...
    def role_changed(self, role: str) -> None: ...


SendAppend = Callable[[PeerId, int, int, list[Entry]], bool]
"""Sends one append, given the follower, the previous index and term, and the entries. Returns whether to send more."""


def _state_property(name: str) -> property:
    """Return a property that redirects a PySyncObj attribute to `RaftState`."""
    return property(attrgetter(f"state.{name}"), lambda self, value: setattr(self.state, name, value))


class _Overrides:
    """A mixin that overrides private members of `SyncObj`."""

    host: EngineHost
    state: RaftState
    log: RaftLog
    append_bytes: int

    _SyncObj__raftCurrentTerm = _state_property("term")
    _SyncObj__raftElectionDeadline = _state_property("election_at")
    _SyncObj__raftLastApplied = _state_property("applied_index")
    _SyncObj__noopIDx = _state_property("first_of_term")
    _SyncObj__raftCommitIndex = property(
        attrgetter("state.committed"), lambda self, index: self.state.committed_to(index)
    )
    _SyncObj__raftLeader = property(
        attrgetter("state.leader"),
        lambda self, node: setattr(self.state, "leader", node.id if isinstance(node, Node) else node),
    )

    def _SyncObj__getEntries(  # noqa: N802 - name required by PySyncObj
        self, first: int, count: int | None = None, batch_bytes: int | None = None
    ) -> list[Entry]:
        """Read entries without copying the rest of the log, as PySyncObj would for every append.

        PySyncObj reads an open-ended range in two places. The leader takes one batch from it. A follower looks only at
        the first entry and would truncate the others even if they match (defect S2). It does not see them, and
        `RaftLog.add` truncates at a conflict instead.
        """
        return self.log.read(first, count or 1) if batch_bytes is None else self.log.batch(first, self.append_bytes)

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802 - name required by PySyncObj
        """Do nothing, because `apply.py` applies entries in bounded steps."""
        return False

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802 - name required by PySyncObj
        return self.host.may_campaign()

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802 - name required by PySyncObj
        """Do nothing, because `compaction.py` takes the snapshots."""


class _Codec:
    """A replacement for `pickle` that passes the replicated method's bytes through unchanged."""

    @staticmethod
    def dumps(call: tuple[int, tuple[bytes]]) -> bytes:
        return call[1][0]

    @staticmethod
    def loads(command: bytes) -> tuple[int, tuple[bytes]]:
        return 0, (command,)


class _Unused:
    """Replaces PySyncObj's poller, serializer and resolver, because Quorate waits, takes snapshots and dials itself."""

    def __init__(self, *_settings: object) -> None: ...

    poll = cancelTransmisstion = setTimeouts = setPreferredAddrFamily = __init__  # noqa: N815 - required by PySyncObj


def load_engine_class(clock: Clock, entropy: Entropy, log: RaftLog) -> Any:
    """Load a private `SyncObj` subclass. The caller must set `run` and the attributes of `_Overrides`."""
    module = ModuleType("pysyncobj.syncobj")
    module.__package__ = "pysyncobj"
    names: Any = vars(module)
    exec(audited_code(), names)  # noqa: S102 - the audited source of an installed package, checked by its hash
    names.update(
        monotonicTime=clock.monotonic,
        random=entropy,
        pickle=_Codec,
        createJournal=lambda _name: log,
        createPoller=_Unused,
        Serializer=_Unused,
        globalDnsResolver=_Unused,
    )

    class PrivateSyncObj(_Overrides, module.SyncObj):  # type: ignore[misc, name-defined]
        @module.replicated  # type: ignore[untyped-decorator]  # PySyncObj is untyped.
        def entry(self, data: bytes) -> None:
            self.run(data)

    return PrivateSyncObj


ROLES = ("follower", "candidate", "leader")
LEADER = 2
PLACEHOLDER_VOTER = ""
"""The ID of a dummy voter that never responds. See `Engine._sync_voters`."""


class _Transport(Transport):  # type: ignore[misc]  # PySyncObj is untyped.
    """Passes PySyncObj's outgoing messages to `Engine`."""

    ready = True

    def __init__(self, send: Callable[[Any, dict[str, Any]], None]) -> None:
        super().__init__(None, None, None)
        self.send = send


class Engine:
    """The typed interface to one PySyncObj instance. Create it after loading the log.

    Peers are given to PySyncObj as their IDs, and its node sets are dictionaries, so that the order in which it sends
    messages does not depend on string hashing.

    Attributes:
        next_index: PySyncObj's next index for each follower.
        match_index: PySyncObj's match index for each follower.
        random_timeout: Returns a randomized election timeout in seconds.
    """

    def __init__(
        self,
        roster: Roster,
        settings: RaftSettings,
        clock: Clock,
        entropy: Entropy,
        log: RaftLog,
        state: RaftState,
        host: EngineHost,
    ) -> None:
        self._state = state
        self._clock = clock
        self._host = host
        self._roster = roster
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            appendEntriesPeriod=settings.heartbeat_s,
            # PySyncObj pickles and splits any entry of this size. `_Overrides` applies the real batch size.
            appendEntriesBatchSizeBytes=sys.maxsize,
            raftMinTimeout=settings.election_min_s,
            raftMaxTimeout=settings.election_max_s,
            leaderFallbackTimeout=settings.election_max_s,
            connectionTimeout=settings.election_max_s,
            commandsWaitLeader=False,
            onStateChanged=self._role_changed,
        )
        engine_class = load_engine_class(clock, entropy, log)
        engine_class.host = host
        engine_class.state = state
        engine_class.log = log
        engine_class.append_bytes = settings.append_bytes
        engine_class._SyncObj__getCurrentLogIndex = staticmethod(partial(getattr, state, "last_index"))
        self._sync: Any = engine_class(Node(roster.me), [], conf, transport=_Transport(self._on_send))
        self._deliver: Callable[[Any, dict[str, Any]], None] = self._sync._SyncObj__onMessageReceived
        self.apply: Callable[[bytes], None] = self._sync._SyncObj__doApplyCommand
        self._reply: dict[str, Any] = {}
        """PySyncObj's reply to the message being delivered."""
        self._send_append: SendAppend
        self._recipients: set[PeerId] = self._sync._SyncObj__connectedNodes
        """The followers that PySyncObj regards as connected. It is empty except during `send_appends`."""
        self.response_times: dict[PeerId, float] = self._sync._SyncObj__lastResponseTime
        """When the leader last heard from each voter."""
        self.next_index: dict[PeerId, int] = self._sync._SyncObj__raftNextIndex
        self.match_index: dict[PeerId, int] = self._sync._SyncObj__raftMatchIndex
        self.random_timeout: Callable[[], float] = self._sync._SyncObj__generateRaftTimeout
        self.set_followers(())
        self._sync_voters()
        roster.listeners.append(self._sync_voters)

    # --- membership

    def _sync_voters(self) -> None:
        """Give PySyncObj the current voters.

        PySyncObj always counts this peer's own vote. If this peer is not a voter, a dummy voter that never responds is
        added to cancel out that vote. With k of n real voters agreeing, PySyncObj's test 1 + k > (n + 2) / 2 is then
        equivalent to the correct test k > n / 2.
        """
        sync = self._sync
        roster = self._roster
        voters = dict.fromkeys(roster.others if roster.is_voter else (*roster.others, PLACEHOLDER_VOTER))
        for peer in voters:
            if peer not in sync._SyncObj__otherNodes:
                self.response_times[peer] = self._clock.monotonic()
        sync._SyncObj__otherNodes = voters
        self._publish_role()

    def set_followers(self, peers: Iterable[PeerId]) -> None:
        """Set all peers that receive the log. PySyncObj treats those that are not voters as read-only nodes."""
        followers = self._sync._SyncObj__readonlyNodes = dict.fromkeys(peers)
        for indexes, initial in ((self.next_index, 1), (self.match_index, 0)):
            kept = {peer: indexes.get(peer, initial) for peer in followers}
            indexes.clear()
            indexes.update(kept)
        for peer in [peer for peer in self.response_times if is_temporary(peer) and peer not in followers]:
            del self.response_times[peer]

    # --- role

    @property
    def role(self) -> str:
        """The Raft role according to PySyncObj, regardless of whether this peer is a voter."""
        return ROLES[self._sync._SyncObj__raftState]

    def _role_changed(self, _old: int, new: int) -> None:
        """Handle a role change. PySyncObj calls this synchronously."""
        self._state.leading = new == LEADER
        self._publish_role()
        self._host.role_changed(ROLES[new])

    def _publish_role(self) -> None:
        self._state.role = self.role if self._roster.is_voter or self._state.leading else "learner"

    def call_election(self) -> None:
        """Make the election timer expire now, so that this peer starts an election."""
        self._state.election_at = -inf

    def step_down(self) -> None:
        self._sync._SyncObj__setState(0)
        self._state.leader = None

    def adopt_term(self, term: int) -> None:
        """Become a follower in a higher term that a reply revealed. PySyncObj adopts terms only from requests."""
        self._sync._SyncObj__setCurrentTerm(term, None)
        self.step_down()

    # --- timers

    def tick_follower(self) -> None:
        """Let PySyncObj start an election if its timer has expired.

        PySyncObj would make the only voter the leader at once. If it has followers, they could then receive entries of
        a term that a crash erases and a later election reuses. The dummy voter makes it wait for its own vote.
        """
        sync = self._sync
        voters = sync._SyncObj__otherNodes
        if not voters and self.match_index:
            sync._SyncObj__otherNodes = {PLACEHOLDER_VOTER: None}
        sync._onTick(0.0)
        sync._SyncObj__otherNodes = voters

    def tick_leader(self, countable: dict[PeerId, int]) -> None:
        """Run PySyncObj's commit rule and check-quorum.

        Args:
            countable: For each other voter, the part of its match index that may count towards a commit.
        """
        sync = self._sync
        self.response_times[PLACEHOLDER_VOTER] = -inf
        sync._SyncObj__raftMatchIndex = countable | {PLACEHOLDER_VOTER: 0}
        sync._onTick(0.0)
        sync._SyncObj__raftMatchIndex = self.match_index

    # --- incoming messages

    def on_request_vote(self, sender: PeerId, message: RequestVote) -> bool:
        """Deliver a vote request, and return whether PySyncObj granted the vote."""
        self._reply = {}
        position = {"last_log_index": message.last_index, "last_log_term": message.last_term}
        self._deliver(Node(sender), {"type": "request_vote", "term": message.term, **position})
        return bool(self._reply)

    def on_vote(self, sender: PeerId, term: int) -> None:
        """Deliver a granted vote. PySyncObj becomes the leader once it has a majority."""
        self._deliver(sender, {"type": "response_vote", "term": term})

    def on_append(self, sender: PeerId, message: AppendEntries, commit: int) -> tuple[bool, int]:
        """Deliver an append of the current or a higher term, with `commit` as the leader's commit index.

        Returns:
            Whether PySyncObj accepted the append, and the index after which it wants the leader to continue.

        Raises:
            CommittedConflictError: An entry conflicts with a committed one.
        """
        append = {
            "type": "append_entries",
            "term": message.term,
            "prevLogIdx": message.prev_index,
            "prevLogTerm": message.prev_term,
            "entries": message.entries,
            "commit_index": commit,
        }
        self._deliver(sender, append)
        return self._reply["success"], self._reply["next_node_idx"] - 1

    def on_leader_message(self, sender: PeerId, term: int) -> None:
        """Deliver an append without a log position, so that PySyncObj follows `sender` and resets its timer."""
        self._deliver(sender, {"type": "append_entries", "term": term, "commit_index": 0})

    def on_append_reply(self, sender: PeerId, index: int, *, matched: bool, resume: bool, counts: bool) -> None:
        """Deliver a follower's reply.

        Args:
            sender: The follower.
            index: The log index that the reply refers to.
            matched: Whether the follower has flushed the leader's log up to `index`.
            resume: Whether to continue sending after `index`.
            counts: Whether the reply counts towards check-quorum.
        """
        next_index = self.next_index[sender]
        responded_at = self.response_times.get(sender, -inf)
        self._deliver(
            sender, {"type": "next_node_idx", "next_node_idx": index + 1, "success": matched, "reset": resume}
        )
        if not resume and self.next_index[sender] < next_index:
            self.next_index[sender] = next_index  # PySyncObj would resend everything that is still in flight.
        if not counts:
            self.response_times[sender] = responded_at

    # --- outgoing messages

    def send_appends(self, peers: Iterable[PeerId], send: SendAppend) -> None:
        """Let PySyncObj build at least one append for each of `peers`, whose next entries must still be in the log."""
        self._send_append = send
        self._recipients.update(peers)
        self._sync._SyncObj__sendAppendEntries()
        self._recipients.clear()

    def _on_send(self, peer: PeerId, message: dict[str, Any]) -> None:
        kind = message["type"]
        if kind == "append_entries":
            if not self._send_append(peer, message["prevLogIdx"], message["prevLogTerm"], message["entries"]):
                self._recipients.discard(peer)  # PySyncObj stops sending to a follower that disconnects.
        elif kind != "request_vote":
            self._reply = message
        elif peer != PLACEHOLDER_VOTER:
            request = RequestVote(message["term"], message["last_log_index"], message["last_log_term"])
            self._host.request_vote(peer, request)
        elif self._roster.is_voter:
            self._host.when_durable(lambda: self.on_vote(self._roster.me, message["term"]))

    # --- the log

    def propose(self, entry: bytes) -> None:
        """Append an entry to the leader's log."""
        before = self._state.last_index
        self._sync.entry(entry)
        while self._state.last_index == before:  # A process stall can use up the engine's time budget.
            self._sync._checkCommandsToApply()

    def when_applied(self, run: Callable[[bytes], None]) -> None:
        """Set the function that receives applied entries."""
        self._sync.run = run

    def jump_to(self, index: int) -> None:
        """Mark everything up to a snapshot's index as committed and applied."""
        self._state.applied_index = index
        self._state.committed_to(max(index, self._state.committed))
