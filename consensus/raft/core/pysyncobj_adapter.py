"""A typed, externally driven adapter around a private copy of PySyncObj.

PySyncObj provides the role, term, vote, election timer, commit rule, check-quorum and command queue. It receives no
messages, and `_Overrides` replaces its replication, apply loop and compaction.

Invariants:

- Only the audited source is loaded, verified by hash. Overrides of private names would fail silently in another
  version.
- Nothing global is patched. Each peer executes the source in its own module with replacements for the clock,
  randomness, journal, poller, serializer, resolver and `pickle`.
- Only this module drives PySyncObj or uses its private names. Other modules read its variables from `RaftState`.
"""

import functools
import hashlib
import importlib.util
from collections.abc import Callable
from operator import attrgetter
from types import CodeType, ModuleType
from typing import Any, Protocol

from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from quorate.consensus.protocol.messages import RequestVote
from quorate.consensus.protocol.ports import Clock, Entropy, PeerId
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftState

AUDITED_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"
"""SHA-256 of pysyncobj/syncobj.py of version 0.3.17."""


class UnauditedEngineError(Exception):
    """The installed PySyncObj is not the audited version."""


@functools.cache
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

    def replicate(self) -> None: ...
    def apply_committed(self) -> None: ...
    def may_campaign(self) -> bool: ...
    def request_vote(self, to: PeerId, message: RequestVote) -> None: ...
    def role_changed(self, role: str) -> None: ...


class EngineNode(Node):  # type: ignore[misc]  # PySyncObj is untyped.
    """A PySyncObj node that hashes by creation order, so that set iteration does not depend on string hashing."""

    def __init__(self, peer: PeerId, ordinal: int) -> None:
        super().__init__(peer)
        self.peer = peer
        self.ordinal = ordinal

    def __hash__(self) -> int:
        return self.ordinal

    def __eq__(self, other: object) -> bool:
        return self is other


def _state_property(name: str) -> property:
    """Return a property that redirects a PySyncObj attribute to `RaftState`."""
    return property(attrgetter(f"state.{name}"), lambda self, value: setattr(self.state, name, value))


class _Overrides:
    """A mixin that overrides private members of `SyncObj`."""

    host: EngineHost
    state: RaftState

    _SyncObj__raftCurrentTerm = _state_property("term")
    _SyncObj__raftElectionDeadline = _state_property("election_at")
    _SyncObj__raftLastApplied = _state_property("applied_index")
    _SyncObj__noopIDx = _state_property("first_of_term")
    _SyncObj__raftCommitIndex = property(
        attrgetter("state.committed"), lambda self, index: self.state.committed_to(index)
    )
    _SyncObj__raftLeader = property(
        attrgetter("state.leader"),
        lambda self, node: setattr(self.state, "leader", None if node is None else node.peer),
    )

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802 - name required by PySyncObj
        self.host.replicate()

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802 - name required by PySyncObj
        self.host.apply_committed()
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


class _Random:
    def __init__(self, entropy: Entropy) -> None:
        self.random = entropy.random


class _NoPoller:
    def poll(self, timeout: float) -> None:
        """Do nothing, because the event-loop driver does the waiting."""


class _NoResolver:
    def setTimeouts(self, *seconds: float) -> None:  # noqa: N802 - name required by PySyncObj
        """Do nothing, because the transport resolves host names."""

    def setPreferredAddrFamily(self, family: str) -> None:  # noqa: N802 - name required by PySyncObj
        """Do nothing, because the transport resolves host names."""


def load_engine_class(clock: Clock, entropy: Entropy, log: RaftLog) -> Any:
    """Load a private `SyncObj` subclass. The caller must set its `host`, `state` and `run` attributes."""
    module = ModuleType("pysyncobj.syncobj")
    module.__package__ = "pysyncobj"
    names: Any = vars(module)
    exec(audited_code(), names)  # noqa: S102 - the audited source of an installed package, checked by its hash
    names.update(
        monotonicTime=clock.monotonic,
        random=_Random(entropy),
        pickle=_Codec,
        createJournal=lambda _name: log,
        createPoller=lambda _kind: _NoPoller(),
        Serializer=lambda *_anything: None,
        globalDnsResolver=_NoResolver,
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


class _VoteTransport(Transport):  # type: ignore[misc]  # PySyncObj is untyped.
    """Forwards RequestVote, the only message that PySyncObj sends itself."""

    ready = True

    def __init__(self, host: EngineHost) -> None:
        super().__init__(None, None, None)
        self._host = host

    def send(self, node: EngineNode, message: dict[str, Any]) -> None:
        if message["type"] != "request_vote":
            raise AssertionError(f"PySyncObj sent an unexpected message: {message['type']!r}")
        if node.peer == PLACEHOLDER_VOTER:
            return
        request = RequestVote(message["term"], message["last_log_index"], message["last_log_term"])
        self._host.request_vote(node.peer, request)


class Engine:
    """The typed interface to one PySyncObj instance. Create it after loading the log."""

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
        self._check_quorum_s = settings.election_max_s
        self._roster = roster
        self._nodes: dict[PeerId, EngineNode] = {}
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            appendEntriesPeriod=settings.heartbeat_s,
            raftMinTimeout=settings.election_min_s,
            raftMaxTimeout=settings.election_max_s,
            leaderFallbackTimeout=self._check_quorum_s,
            connectionTimeout=settings.election_max_s,
            commandsWaitLeader=False,
            onStateChanged=self._role_changed,
        )
        engine_class = load_engine_class(clock, entropy, log)
        engine_class.host, engine_class.state = host, state
        self._sync: Any = engine_class(self._node(roster.me), [], conf, transport=_VoteTransport(host))
        self.random_timeout: Callable[[], float] = self._sync._SyncObj__generateRaftTimeout
        """Returns a randomized election timeout in seconds."""
        self._counted: tuple[EngineNode, ...] = ()
        """The other voters, as they are currently registered with PySyncObj for computing majorities."""
        self.quorum_valid_until = float("-inf")
        """The time until which check-quorum passes even without further responses."""
        self._sync_voters()
        roster.when_changed(self._sync_voters)

    def _node(self, peer: PeerId) -> EngineNode:
        node = self._nodes.get(peer)
        if node is None:
            node = self._nodes[peer] = EngineNode(peer, len(self._nodes))
        return node

    def _sync_voters(self) -> None:
        """Give PySyncObj the current voters.

        PySyncObj always counts this peer's own vote. If this peer is not a voter, a dummy voter that never responds is
        added to cancel out that vote. With k of n real voters agreeing, PySyncObj's test 1 + k > (n + 2) / 2 is then
        equivalent to the correct test k > n / 2.
        """
        sync, roster = self._sync, self._roster
        counted = [self._node(peer) for peer in roster.others]
        if not roster.is_voter:
            counted.append(self._node(PLACEHOLDER_VOTER))
        for node in counted:
            if node not in self._counted:
                sync._SyncObj__raftMatchIndex[node] = 0
                sync._SyncObj__lastResponseTime[node] = self._clock.monotonic()
        self._counted = tuple(counted)
        sync._SyncObj__otherNodes = set(counted)
        self.quorum_valid_until = float("-inf")
        self._publish_role()

    # --- role

    @property
    def role(self) -> str:
        """The Raft role according to PySyncObj, regardless of whether this peer is a voter."""
        return ROLES[self._sync._SyncObj__raftState]

    def _role_changed(self, _old: int, new: int) -> None:
        """Handle a role change. PySyncObj calls this synchronously."""
        self._state.leading = new == LEADER
        self.quorum_valid_until = float("-inf")
        self._publish_role()
        self._host.role_changed(ROLES[new])

    def _publish_role(self) -> None:
        self._state.role = self.role if self._roster.is_voter or self._state.leading else "learner"

    # --- driving

    def tick(self) -> None:
        """Run PySyncObj's election and commit rules, then apply and replicate entries."""
        self._sync._onTick(0.0)

    def propose(self, entry: bytes) -> None:
        """Append an entry to the leader's log."""
        before = self._state.last_index
        self._sync.entry(entry)
        while self._state.last_index == before:  # A process stall can use up the engine's time budget.
            self._sync._checkCommandsToApply()

    def when_applied(self, run: Callable[[bytes], None]) -> None:
        """Set the function that receives applied entries."""
        self._sync.run = run

    def apply(self, command: bytes) -> None:
        self._sync._SyncObj__doApplyCommand(command)

    def check_quorum_failed(self, now: float) -> bool:
        """Recompute `quorum_valid_until` and return whether the leader must step down."""
        response_times = self._sync._SyncObj__lastResponseTime
        if not self._roster.is_voter:
            response_times[self._node(PLACEHOLDER_VOTER)] = float("-inf")
        needed = (len(self._counted) + 1) // 2
        newest = sorted([response_times[node] for node in self._counted], reverse=True)
        self.quorum_valid_until = newest[needed - 1] + self._check_quorum_s if needed else float("inf")
        return now >= self.quorum_valid_until

    def last_response_at(self, peer: PeerId) -> float:
        """Return when the leader last heard from a voter."""
        return float(self._sync._SyncObj__lastResponseTime[self._nodes[peer]])

    def call_election(self) -> None:
        """Make the election timer expire now, so that this peer starts an election."""
        self._state.election_at = float("-inf")

    def step_down(self) -> None:
        self._sync._SyncObj__setState(0)
        self._state.leader = None

    def adopt_term(self, term: int) -> None:
        """Become a follower in a higher term, with no vote and no known leader."""
        self._sync._SyncObj__setCurrentTerm(term, None)
        self.step_down()

    def follow(self, leader: PeerId) -> None:
        self._sync._SyncObj__setState(0)
        self._state.leader = leader

    def vote_for(self, peer: PeerId) -> None:
        self._sync._SyncObj__setCurrentTerm(self._state.term, peer)
        self._sync._SyncObj__votedForNodeId = peer

    def count_vote(self) -> None:
        """Count one vote for this peer, and become the leader on reaching a majority."""
        sync = self._sync
        sync._SyncObj__votesCount += 1
        if sync._SyncObj__votesCount > (len(self._counted) + 1) / 2:
            sync._SyncObj__onBecomeLeader()

    def record_response(self, peer: PeerId) -> None:
        self._sync._SyncObj__lastResponseTime[self._nodes[peer]] = self._clock.monotonic()

    def set_match_index(self, peer: PeerId, index: int) -> None:
        """Set the match index that the commit rule uses for a voter."""
        self._sync._SyncObj__raftMatchIndex[self._nodes[peer]] = index

    def commit_to(self, index: int) -> None:
        if index > self._state.committed:
            self._state.committed_to(index)

    def jump_to(self, index: int) -> None:
        """Mark everything up to a snapshot's index as committed and applied."""
        self._state.applied_index = index
        self.commit_to(index)
