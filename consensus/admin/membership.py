"""What a member leaves behind in the state when it is removed: its pause.

Laws:
- With a peer goes its pause: another of the same id would be kept from work, and nobody would know why.
- Every peer remembers who has gone, and whoever leads sees to it: the leader of before may be the one that was removed.

A voter that has been away for long gives its vote to a peer that follows without one. Off unless settings say so.

Laws:
- Each change is one of `raft/changing.py`, with all its rules; who comes in votes before the other one goes, so that
never fewer can fail than before.
- It follows from the configuration alone what comes next, so a new leader goes on where the last one stopped. It counts
  the time away anew: nobody is replaced for what an earlier leader may have seen wrongly.
- An even number of voters survives no more failures than the odd number below it: there the one that is away just goes.

Changes of the members, asked for at any peer, and what follows for whom this one is connected with.

Laws:
- The leader decides; whoever was asked sends the wish to it, again and again, until it hears what became of it or the
  deadline passes. Wishes say how it shall be, so that to repeat one is safe.
- It is told as done when the configuration that says so is committed.
- Nobody answers a peer that was removed. Whoever waits for an answer here is told at once, and may ask another peer.
"""

from collections.abc import Callable
from typing import Protocol

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.execution.drain import is_drained
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Resume, Unknown
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection
from quorate.consensus.protocol.messages import ConfChangeReply, ConfChangeRequest, Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.proposer import Proposer
from quorate.consensus.replica.reads import LinearizableReads
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker

RESUME_TIMEOUT_S = 10.0


class CleanupDependencies(Protocol):
    machine: StateMachine
    proposer: Proposer
    raft: Raft

    def now(self) -> float: ...


class RemovedPeerCleanup:
    def __init__(self, peer: CleanupDependencies) -> None:
        self._peer = peer
        self._last_config = peer.raft.config
        """Looked at last."""
        self.removed: frozenset[PeerId] = frozenset()
        """Whose pause may still be there."""

    def step(self) -> None:
        raft = self._peer.raft
        config = raft.config
        if config is not self._last_config:
            self.removed = (self.removed | self._last_config.members.keys()) - config.members.keys()
            self._last_config = config
        if not self.removed or raft.applied_index < config.index:
            return  # who is not removed for sure may stay
        pauses = self._peer.machine.pauses
        self.removed = frozenset([peer for peer in self.removed if ("peer", peer) in pauses])
        if self.removed and raft.ready_to_serve:
            for peer in sorted(self.removed):
                self._peer.proposer.propose(Resume("peer", peer), self._peer.now() + RESUME_TIMEOUT_S, _ignore)
            self.removed = frozenset()


def _ignore(_outcome: Outcome, _index: int) -> None:
    """If it fails, the next leader sees to it, or the pause is seen in the list and ended there."""


REPLACE_CHECK_S = 0.5


class ReplacerDependencies(Protocol):
    settings: PeerSettings
    machine: StateMachine
    raft: Raft
    upgrades: UpgradeManager


class VoterReplacer:
    def __init__(self, peer: ReplacerDependencies) -> None:
        self._peer = peer
        self._after_s = peer.settings.replace_voter_after_s
        self.enabled = bool(self._after_s)
        """Whether there is such a time at all."""
        self._check_at = float("-inf")
        self._offline_since: dict[PeerId, float] = {}
        """Voters without a session, and since when this leader has seen them so."""

    def step(self, now: float) -> None:
        """While this peer leads."""
        if not self._after_s or now < self._check_at:
            return
        self._check_at = now + REPLACE_CHECK_S
        sessions = self._peer.machine.sessions
        away = sorted(peer for peer in self._peer.raft.config.voters if peer not in sessions)
        self._offline_since = {peer: self._offline_since.get(peer, now) for peer in away}
        for peer, since in self._offline_since.items():
            if now - since >= self._after_s:
                self._replace(peer)
                return

    def reset(self) -> None:
        """Somebody else leads, or nobody."""
        self._offline_since.clear()

    def _replace(self, gone: PeerId) -> None:
        raft = self._peer.raft
        if len(raft.config.voters) % 2 == 0:
            raft.change(ConfChange(gone, "nonvoter"))
            return
        if self._live_members("learner"):
            return  # it is about to vote
        able = [peer for peer in self._live_members("nonvoter") if self._may_vote(peer)]
        if able:
            raft.change(ConfChange(max(able, key=lambda peer: (raft.match_index(peer), peer)), "voter"))

    def _may_vote(self, peer: PeerId) -> bool:
        """One whose version is too old for the cluster would be turned away when it connects anew."""
        return self._peer.upgrades.is_compatible(peer) and not is_drained(self._peer.machine, peer)

    def _live_members(self, role: str) -> list[PeerId]:
        """Members of that role that are alive and reach us."""
        connected, sessions = self._peer.raft.connected_peers(), self._peer.machine.sessions
        members = self._peer.raft.config.members
        return [peer for peer in connected if peer in sessions and peer in members and members[peer].role == role]


RESEND_S = 0.25
MAX_PENDING = 64
"""Wishes of one peer that may be open at once."""


class Surroundings(Protocol):
    ticker: Ticker
    settings: PeerSettings
    ports: Ports
    raft: Raft
    machine: StateMachine
    proposer: Proposer
    reads: LinearizableReads
    upgrades: UpgradeManager

    def now(self) -> float: ...

    def send(self, to: PeerId, message: Message) -> bool: ...


class _PendingChange:
    def __init__(self, change: ConfChange, deadline: float, reply: Callable[[Outcome, int], None]) -> None:
        self.change = change
        self.deadline = deadline
        self.reply = reply
        self.times_sent = 0
        self.resend_at = float("-inf")


class MembershipManager:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._me = peer.settings.me
        self._pending: dict[int, _PendingChange] = {}
        self._number = peer.proposer.incarnation << 16
        """Of the last wish. No other life of this peer has the same: the leader may still answer an earlier one."""
        self._awaiting_commit: dict[tuple[PeerId, int], int] = {}
        """At the leader: who waits for which entry."""
        self._contacts_version = 0
        self._replacer = VoterReplacer(peer)
        self._cleanup = RemovedPeerCleanup(peer)

    @property
    def version(self) -> int:
        """Rises with every change, and is the same on every peer that knows of it."""
        return self._peer.raft.config.index

    def change(self, change: ConfChange, deadline: float, reply: Callable[[Outcome, int], None]) -> None:
        """`reply(outcome, index)`: once."""
        if len(self._pending) >= MAX_PENDING:
            reply(Refused("overloaded", f"{MAX_PENDING} changes of members are unanswered already"), 0)
            return
        self._number += 1
        self._pending[self._number] = _PendingChange(change, deadline, reply)
        self._peer.ticker.request_tick()

    def step(self, now: float) -> None:
        raft = self._peer.raft
        if raft.contacts_version != self._contacts_version:
            self._contacts_version = raft.contacts_version
            self._peer.ports.network.set_peers({peer: raft.address_of(peer) for peer in sorted(raft.contacts)})
        if raft.removed:
            self._peer.proposer.expire_requests()
            self._peer.reads.expire(float("inf"))
        if self._awaiting_commit:
            self._reply_to_committed()
        self._cleanup.step()
        if raft.ready_to_serve:
            self._replacer.step(now)
        else:
            self._replacer.reset()
        if self._has_work():
            self._peer.ticker.request_tick()
        for number, wish in list(self._pending.items()):
            if now >= wish.deadline or (raft.removed and not wish.times_sent):
                del self._pending[number]
                wish.reply(self._timeout_outcome(wish), 0)
            elif now >= wish.resend_at:
                wish.resend_at = now + RESEND_S
                self._send(number, wish)

    def _has_work(self) -> bool:
        """For an answer, or for what follows from a change that is not applied yet."""
        raft = self._peer.raft
        return (
            bool(self._pending or self._awaiting_commit or self._cleanup.removed)
            or raft.removed
            or raft.applied_index < raft.config.index
            or self._replacer.enabled
        )

    def _send(self, number: int, wish: _PendingChange) -> None:
        leader = self._peer.raft.leader
        if leader == self._me:
            wish.times_sent += 1
            self.on_request(self._me, ConfChangeRequest(number, wish.change))
        elif leader is not None and self._peer.send(leader, ConfChangeRequest(number, wish.change)):
            wish.times_sent += 1

    @staticmethod
    def _timeout_outcome(wish: _PendingChange) -> Outcome:
        if wish.times_sent:
            return Unknown("no answer from the leader within the deadline; ask again, or look at the members")
        return Refused("no_quorum", "this peer reached no leader within the deadline; nothing was changed")

    def wake_at(self) -> float:
        if not self._pending:
            return float("inf")
        return min([min(wish.resend_at, wish.deadline) for wish in self._pending.values()])

    # --- at the leader ------------------------------------------------------------------------------------------------

    def on_request(self, frm: PeerId, message: ConfChangeRequest) -> None:
        raft = self._peer.raft
        if (frm, message.number) in self._awaiting_commit or not raft.leading:
            return
        said = raft.change(message.change)
        if isinstance(said, ConfChangeRejection):
            self._reply(frm, ConfChangeReply(message.number, 0, said))
        elif said is not None:
            self._awaiting_commit[frm, message.number] = said
            self._reply_to_committed()

    def _reply_to_committed(self) -> None:
        raft = self._peer.raft
        if not raft.leading:
            self._awaiting_commit.clear()  # they ask the next leader
            return
        for (frm, number), index in list(self._awaiting_commit.items()):
            if index <= raft.commit_index:
                del self._awaiting_commit[frm, number]
                self._reply(frm, ConfChangeReply(number, index, None))

    def _reply(self, frm: PeerId, said: ConfChangeReply) -> None:
        if frm == self._me:
            self.on_reply(said)
        else:
            self._peer.send(frm, said)

    # --- the answer ---------------------------------------------------------------------------------------------------

    def on_reply(self, message: ConfChangeReply) -> None:
        wish = self._pending.pop(message.number, None)
        if wish is None:
            return
        objection = message.rejection
        gone = objection is not None and objection.reason == "unknown_peer" and wish.times_sent > 1
        if objection is None or gone:  # an earlier asking has removed it, and the answer was lost
            wish.reply(Done(), message.index)
        else:
            wish.reply(Refused(objection.reason, objection.detail), 0)
