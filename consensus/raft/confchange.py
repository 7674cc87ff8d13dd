"""Propose configuration changes on the leader.

Invariants:

- A change is proposed only after the previous change and an entry of the leader's term are committed (Raft thesis,
  section 4.1, with the 2015 correction). Otherwise, leaders of different terms could each make one change and
  end up with majorities that do not overlap.
- A new voter starts as a learner. It is promoted once it has everything that was committed one election timeout ago
  (section 4.2.1).
- A promotion or removal also waits until the new voters hold the large values, which are not in the log.
- A voter with a new disk is demoted by one change and promoted by the next.
- A change is rejected if a majority of the resulting voters is unreachable.
- A leader that is no longer a voter transfers leadership once that change is committed (section 4.2.2).
- The entry that removes a peer also revokes its identity, unless it is a temporary peer, which has no certificate.
"""

from collections.abc import Callable, Mapping
from math import inf

from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, RaftMember, apply_change, majority_of
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import MAX_CREDENTIALS, RevocationChange, with_change, with_removal
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.core.log import encode_config
from quorate.consensus.raft.replication import FollowerProgress, Replication
from quorate.consensus.raft.transfer import LeadershipTransfer


class ConfChanger(RaftComponent):
    def __init__(self, core: RaftCore, replication: Replication, transfer: LeadershipTransfer) -> None:
        super().__init__(core)
        self._replication = replication
        self._transfer = transfer
        self._goal = self._next_goal = 0
        """The log index that a learner must reach to be promoted to voter.

        The target moves forward periodically: at the time `goal_until`, `_next_goal` becomes the new `_goal`.
        """
        self.goal_until = -inf
        self._began_at = 0.0
        self.allows_voters: Callable[[Mapping[PeerId, str]], bool] = lambda _voters: True

    def begin_term(self, now: float) -> None:
        self.goal_until = -inf
        self._began_at = now

    def step(self, now: float, commit_index: int) -> None:
        """Promote learners that have caught up, and give up leadership if this peer is no longer a voter."""
        if now >= self.goal_until:
            first_check = self.goal_until == -inf
            # A new leader may not know the commit index yet, so it assumes that all earlier entries are committed.
            committed = max(commit_index, self._state.first_of_term - 1)
            self._goal = committed if first_check else self._next_goal
            self._next_goal = committed
            self.goal_until = now + self._settings.election_min_s
        if not self._roster.is_voter:
            if self.may_change(commit_index):
                self._transfer_leadership(now)
            return
        if self._replication.learners:
            self._promote_learner(commit_index)

    def _promote_learner(self, commit_index: int) -> None:
        for peer, progress in self._replication.progress.items():
            if not progress.voter and self._has_caught_up(progress) and not self._roster.is_nonvoter(peer):
                member = self._next_step(peer)
                if member is None or not self.may_change(commit_index):
                    continue
                if member.role != "voter" or self.allows_voters({**self._roster.config.voters, peer: member.disk}):
                    self._failpoints.hit("member.promote")
                    self._propose({**self._roster.config.members, peer: member})
                    return

    def may_change(self, commit_index: int) -> bool:
        """Return whether the leader may propose a membership change.

        The previous membership change and at least one log entry of the current term must be committed first.
        """
        return self._roster.config.index <= commit_index and commit_index >= self._state.first_of_term

    def _has_caught_up(self, progress: FollowerProgress) -> bool:
        return progress.confirmed and progress.match >= self._goal

    def _next_step(self, peer: PeerId) -> RaftMember | None:
        """Return a peer's membership record after the next configuration change needed to make it a voter.

        A voter whose disk was replaced needs two changes: it is first demoted and then promoted with the new disk.
        """
        member = self._roster.config.members[peer]
        disk = self._voters.disk_of(peer)
        if disk is None or (member.role == "voter" and member.disk == disk):
            return None
        return replace(member, disk=disk, role="learner" if member.role == "voter" else "voter")

    def _transfer_leadership(self, now: float) -> None:
        if self._transfer.target is None and not self._transfer.begin(None, now):
            self._engine.step_down()

    def request(self, change: ConfChange, commit_index: int, now: float) -> int | ConfChangeRejection | None:
        """Propose a change. Return its log index, a rejection, or None if the caller must retry later."""
        before = self._roster.config
        after = apply_change(before.members, change)
        if isinstance(after, ConfChangeRejection):
            return after
        if after == before.members:
            return before.index
        if change.address and (other := self._member_at(change.address, change.peer)):
            advice = f"give {change.peer} another address, or remove {other} first"
            return ConfChangeRejection("address_taken", f"{other} already uses {change.address}; {advice}")
        if not self.may_change(commit_index):
            return None
        voters = {peer for peer, member in after.items() if member.role == "voter"}
        if voters != before.voters.keys() and (rejection := self._lacks_majority(voters, now)):
            newly_elected = now - self._began_at < self._settings.election_max_s
            return None if newly_elected else rejection
        if voters != before.voters.keys() and not self.allows_voters({peer: after[peer].disk for peer in voters}):
            return None
        self._failpoints.hit("member.change")
        self._propose(after)
        return self._roster.config.index

    def revoke(self, change: RevocationChange, commit_index: int) -> int | ConfChangeRejection | None:
        """Propose a change to the revocations. The result is the same as that of `request`."""
        before = self._roster.config
        after = with_change(before.revocations, change)
        if after is None:
            return ConfChangeRejection(
                "too_many_revocations",
                f"at most {MAX_CREDENTIALS:,} tokens and certificates can be revoked; delete the revocations of "
                "expired certificates and deleted tokens with `quorate cluster revocations delete`",
            )
        if after == before.revocations:
            return before.index
        if not self.may_change(commit_index):
            return None
        self._log.propose(encode_config(before.members, after))
        return self._roster.config.index

    def _member_at(self, address: str, excluded: PeerId) -> PeerId | None:
        others = [peer for peer in self._roster.config.members if peer != excluded]
        return next((peer for peer in others if self._state.address_of(peer) == address), None)

    def _lacks_majority(self, voters: set[PeerId], now: float) -> ConfChangeRejection | None:
        since = now - self._settings.election_max_s
        silent = sorted(peer for peer in voters if peer != self._roster.me and not self._is_responsive(peer, since))
        if len(voters) - len(silent) >= majority_of(voters):
            return None
        return ConfChangeRejection(
            "no_majority",
            f"the change would leave voters {', '.join(sorted(voters))} without a quorum, because "
            f"{', '.join(silent)} cannot be reached; restart or remove the unreachable peers first",
        )

    def _is_responsive(self, peer: PeerId, since: float) -> bool:
        return self._replication.counts(peer) and self._engine.response_times[peer] >= since

    def _propose(self, members: dict[PeerId, RaftMember]) -> None:
        before = self._roster.config
        revocations = before.revocations
        for removed in sorted(before.permanent.keys() - members.keys()):
            revocations = with_removal(revocations, removed, self._clock.wall_ms())
        self._log.propose(encode_config(dict(sorted(members.items())), revocations))
