"""Add, remove and replace cluster members, and revoke credentials.

Invariants:

- Any peer accepts a change and resends it to the leader until it gets a reply or times out. A change names the desired
  role, so it is idempotent.
- A change succeeds when its configuration entry is committed. The result of a removal or revocation lists the members
  that have not stored it yet.
- A removed peer fails its pending requests immediately, so that clients can try another peer.
"""

from math import inf
from typing import NamedTuple

import msgspec

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.execution.drain import is_drained
from quorate.consensus.protocol.commands import Done, Refused, Resume, Unknown
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, is_temporary
from quorate.consensus.protocol.messages import ConfChangeReply, ConfChangeRequest
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import RevocationChange
from quorate.consensus.replica.proposer import Reply, ignore
from quorate.consensus.replica.replica import Replica

RESUME_TIMEOUT_S = 10.0


class RemovedPeerCleanup:
    """Deletes the pause record of a paused or drained peer once that peer is removed from the cluster.

    Otherwise, a new peer that joins with the same ID would start out paused.

    Every peer tracks removals and the current leader proposes the cleanup, because the removed peer may have been the
    previous leader.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._last_config = replica.raft.config
        self.removed: frozenset[PeerId] = frozenset()
        """The peers that were removed from the cluster but may still be marked as paused in the replicated state."""

    def step(self) -> None:
        raft = self._replica.raft
        config = raft.config
        if config is not self._last_config:
            self.removed = (self.removed | self._last_config.members.keys()) - config.members.keys()
            self._last_config = config
        if not self.removed or raft.applied_index < config.index:
            return  # An uncommitted removal can still be reverted.
        pauses = self._replica.machine.pauses
        self.removed = frozenset([peer for peer in self.removed if ("peer", peer) in pauses])
        if self.removed and raft.ready_to_serve:
            for peer in sorted(self.removed):
                # If this proposal fails, an operator must resume the peer.
                self._replica.propose(Resume("peer", peer), self._replica.now() + RESUME_TIMEOUT_S, ignore)
            self.removed = frozenset()


REPLACE_CHECK_S = 0.5


class VoterReplacer:
    """Replaces a voter that has been offline for `replace_voter_after_s` with a nonvoter. Disabled by default.

    Each step is an ordinary configuration change. The replacement is promoted before the offline voter is demoted, so
    fault tolerance never decreases. With an even number of voters, the offline voter is simply demoted.

    The next step depends only on the configuration, so a new leader can continue. The new leader measures from zero how
    long each voter has been offline.
    """

    def __init__(self, replica: Replica, upgrades: UpgradeManager) -> None:
        self._replica = replica
        self._upgrades = upgrades
        self.after_s = replica.settings.replace_voter_after_s
        self._check_at = -inf
        self._offline_since: dict[PeerId, float] = {}
        """For each offline voter, the time at which this leader first noticed that the voter had no session."""

    def step(self, now: float) -> None:
        if not self._replica.raft.ready_to_serve:
            self._offline_since.clear()
            return
        if not self.after_s or now < self._check_at:
            return
        self._check_at = now + REPLACE_CHECK_S
        sessions = self._replica.machine.sessions
        offline = sorted(peer for peer in self._replica.raft.config.voters if peer not in sessions)
        self._offline_since = {peer: self._offline_since.get(peer, now) for peer in offline}
        for peer, since in self._offline_since.items():
            if now - since >= self.after_s:
                self._replace(peer)
                return

    def _replace(self, offline_voter: PeerId) -> None:
        raft = self._replica.raft
        if len(raft.config.voters) % 2 == 0:
            raft.change(ConfChange(offline_voter, "nonvoter"))
            return
        if self._live_members("learner"):
            return  # A learner is about to be promoted.
        candidates = [peer for peer in self._live_members("nonvoter") if self._may_vote(peer)]
        if candidates:
            raft.change(ConfChange(max(candidates, key=lambda peer: (raft.match_index(peer), peer)), "voter"))

    def _may_vote(self, peer: PeerId) -> bool:
        """Return whether a peer may be promoted: it must not be drained or run a version too old for the cluster."""
        return self._upgrades.is_compatible(peer) and not is_drained(self._replica.machine, peer)

    def _live_members(self, role: str) -> list[PeerId]:
        """Return the connected permanent members that have this role and an open session."""
        connected = self._replica.raft.connected_peers()
        sessions = self._replica.machine.sessions
        members = self._replica.raft.config.permanent
        return [peer for peer in connected if peer in sessions and peer in members and members[peer].role == role]


RESEND_S = 0.25
MAX_PENDING = 64
"""The maximum number of pending membership changes per peer."""
REVOCATION_WAIT_S = 0.5
"""How long the leader delays its reply to a removal or revocation, so that all connected members can store it."""

Change = ConfChange | RevocationChange


class _ProposedChange(NamedTuple):
    log_index: int
    wait_until: float | None
    """For a removal or revocation, the time until which the leader waits for all connected members."""


class _PendingChange(msgspec.Struct):
    change: Change
    deadline: float
    reply: Reply
    times_sent: int = 0
    resend_at: float = -inf


_UNANSWERED = Unknown("the leader did not respond before the timeout; check the member list or retry")
_NOT_SENT = Refused("no_quorum", "no leader was reachable before the timeout; the membership is unchanged")


class MembershipManager:
    """Forwards membership changes to the leader and keeps the transport's peer list up to date."""

    def __init__(self, replica: Replica, upgrades: UpgradeManager) -> None:
        self._replica = replica
        self._pending: dict[int, _PendingChange] = {}
        self._number = replica.proposer.incarnation << 16
        """The number of the last membership request that this peer sent.

        The number is derived from the peer's restart counter, so a late reply to a request from before a restart cannot
        match a new request.
        """
        self._awaiting_commit: dict[tuple[PeerId, int], _ProposedChange] = {}
        """On the leader, the change that must commit before each membership request can be answered.

        The keys are (requesting peer, request number).
        """
        self._contacts_version = 0
        self._replacer = VoterReplacer(replica, upgrades)
        self._cleanup = RemovedPeerCleanup(replica)

    def change(self, change: Change, deadline: float, reply: Reply) -> None:
        """Request a membership change or a revocation. `reply` is called exactly once."""
        if len(self._pending) >= MAX_PENDING:
            reply(Refused("overloaded", f"{MAX_PENDING} membership changes are already pending; retry later"), 0)
            return
        self._number += 1
        self._pending[self._number] = _PendingChange(change, deadline, reply)
        self._replica.ticker.request_tick()

    def step(self, now: float) -> None:
        raft = self._replica.raft
        if raft.contacts.version != self._contacts_version:
            self._contacts_version = raft.contacts.version
            self._update_connections()
        if raft.removed:
            self._replica.proposer.abandon_all(keep_reserved=True)
            self._replica.reads.expire(inf)
        if self._awaiting_commit:
            self._reply_to_committed()
        self._cleanup.step()
        self._replacer.step(now)
        has_requests = self._pending or self._awaiting_commit or self._cleanup.removed
        if has_requests or raft.removed or raft.applied_index < raft.config.index or self._replacer.after_s:
            self._replica.ticker.request_tick()
        for number, pending in list(self._pending.items()):
            if now >= pending.deadline or (raft.removed and not pending.times_sent):
                del self._pending[number]
                pending.reply(_UNANSWERED if pending.times_sent else _NOT_SENT, 0)
            elif now >= pending.resend_at:
                pending.resend_at = now + RESEND_S
                pending.times_sent += 1  # The local leader replies at once.
                if raft.leader is None or not self._replica.send(
                    raft.leader, ConfChangeRequest(number, pending.change)
                ):
                    pending.times_sent -= 1

    def _update_connections(self) -> None:
        raft = self._replica.raft
        network = self._replica.ports.network
        peers = {peer: raft.address_of(peer) for peer in sorted(raft.contacts.peers)}
        if closing := raft.contacts.take_disconnects():
            # They may reconnect, for example with a new certificate after a revocation.
            network.set_peers({peer: address for peer, address in peers.items() if peer not in closing})
        network.set_peers(peers)

    def wake_at(self) -> float:
        return min([min(pending.resend_at, pending.deadline) for pending in self._pending.values()], default=inf)

    # --- on the leader

    def on_request(self, sender: PeerId, message: ConfChangeRequest) -> None:
        raft = self._replica.raft
        if (sender, message.number) in self._awaiting_commit or not raft.leading:
            return
        response = raft.change(message.change)
        if isinstance(response, ConfChangeRejection):
            self._replica.send(sender, ConfChangeReply(message.number, 0, response))
        elif response is not None:
            change = message.change
            revokes = isinstance(change, RevocationChange) or (change.role is None and not is_temporary(change.peer))
            wait_until = self._replica.now() + REVOCATION_WAIT_S if revokes else None
            self._awaiting_commit[sender, message.number] = _ProposedChange(response, wait_until)
            self._replica.ticker.request_tick()
            self._reply_to_committed()

    def _reply_to_committed(self) -> None:
        raft = self._replica.raft
        if not raft.leading:
            self._awaiting_commit.clear()  # The requesting peers resend their changes to the next leader.
            return
        for (sender, number), (index, wait_until) in list(self._awaiting_commit.items()):
            if index > raft.commit_index:
                continue
            pending: tuple[PeerId, ...] = ()
            if wait_until is not None:
                others = [peer for peer in raft.config.permanent if peer != raft.me]
                pending = tuple([peer for peer in others if raft.match_index(peer) < index])
                can_wait = raft.is_voter(raft.me) and self._replica.now() < wait_until
                if can_wait and any(map(raft.is_reachable, pending)):
                    continue
            del self._awaiting_commit[sender, number]
            self._replica.send(sender, ConfChangeReply(number, index, None, pending))

    # --- on the requesting peer

    def on_reply(self, _sender: PeerId, message: ConfChangeReply) -> None:
        pending = self._pending.pop(message.number, None)
        if pending is None:
            return
        rejection = message.rejection
        already_removed = rejection is not None and rejection.reason == "unknown_peer" and pending.times_sent > 1
        if rejection is None or already_removed:  # An earlier request succeeded, but its reply was lost.
            pending.reply(Done(list(message.pending)), message.index)
        else:
            pending.reply(Refused(rejection.reason, rejection.detail), 0)
