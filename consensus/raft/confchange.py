"""Changes of the configuration, at the leader.

Laws:
- One at a time: the next is proposed only when the last one is committed and so is an entry of the leader's own term
  (Ongaro's thesis, section 4.1, and its correction of 2015: without the second, two leaders of two terms could each
  change one thing).
- Whoever is to vote learns first: it votes once it holds what was committed one election timeout ago (section 4.2.1).
- A voter on another disk is out first, as a learner, and comes back in with the next change.
- No change leaves voters of whom a majority does not answer.
- A leader that has no vote any more hands on as soon as that is committed (section 4.2.2).
"""

from msgspec.structs import replace

from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, RaftMember, apply_change, majority_of
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.log import encode_config
from quorate.consensus.raft.progress import FollowerProgress
from quorate.consensus.raft.replication import Replication
from quorate.consensus.raft.transfer import LeadershipTransfer


class ConfChanger:
    def __init__(self, core: RaftContext, replication: Replication, handover: LeadershipTransfer) -> None:
        self._core = core
        self._settings = core.settings
        self._engine = core.engine
        self._log = core.log
        self._state = core.state
        self._roster = core.roster
        self._voters = core.voters
        self._failpoints = core.failpoints
        self._replication = replication
        self._transfer = handover
        self._goal = self._next_goal = 0
        """What a learner must hold, and will have to from `_goal_until` on."""
        self._goal_until = float("-inf")
        self._began_at = 0.0

    def begin_term(self, now: float) -> None:
        self._goal_until = float("-inf")
        self._began_at = now

    def step(self, now: float, commit_index: int) -> None:
        """What the leader sees to by itself."""
        if now >= self._goal_until:
            fresh = self._goal_until == float("-inf")
            # A new leader may not know yet what is committed: all before its own first entry could be.
            committed = max(commit_index, self._state.first_of_term - 1)
            self._goal = committed if fresh else self._next_goal
            self._next_goal, self._goal_until = committed, now + self._settings.election_min_s
        if not self._roster.is_voter:
            if self.may_change(commit_index):
                self._transfer_leadership(now)
            return
        if self._replication.learners:
            self._promote_learner(commit_index)

    def _promote_learner(self, commit_index: int) -> None:
        """One that has learnt enough."""
        for peer, progress in self._replication.progress.items():
            if not progress.voter and self._has_caught_up(progress) and not self._roster.is_nonvoter(peer):
                member = self._next_step(peer)
                if member is not None and self.may_change(commit_index):
                    self._failpoints.hit("member.admit")
                    self._propose({**self._roster.config.members, peer: member})
                    return

    def may_change(self, commit_index: int) -> bool:
        """The last change is committed, and so is an entry of this term."""
        return self._roster.config.index <= commit_index and commit_index >= self._state.first_of_term

    def _has_caught_up(self, progress: FollowerProgress) -> bool:
        return progress.connected and progress.confirmed and progress.match >= self._goal

    def _next_step(self, peer: PeerId) -> RaftMember | None:
        """Towards a voter with the disk it has now."""
        member, disk = self._roster.config.members[peer], self._voters.disk_of(peer)
        if disk is None or (member.role == "voter" and member.disk == disk):
            return None
        return replace(member, disk=disk, role="learner" if member.role == "voter" else "voter")

    def _transfer_leadership(self, now: float) -> None:
        """We led without a vote until that was committed."""
        if not self._transfer.in_progress and not self._transfer.begin(None, now):
            self._engine.step_down()

    def request(self, change: ConfChange, commit_index: int, now: float) -> int | ConfChangeRejection | None:
        """Index of the entry with which it is so once that is committed; None: not now, ask again."""
        before = self._roster.config
        after = apply_change(before.members, change)
        if isinstance(after, ConfChangeRejection):
            return after
        if after == before.members:
            return before.index
        if change.address and (other := self._member_at(change.address, change.peer)):
            return ConfChangeRejection(
                "address_taken",
                f"{other} is at {change.address}; give {change.peer} an address of its own, or remove {other} first",
            )
        if not self.may_change(commit_index):
            return None
        voters = {peer for peer, member in after.items() if member.role == "voter"}
        if voters != before.voters.keys() and (objection := self._lacks_majority(voters, now)):
            young = now - self._began_at < self._settings.election_max_s
            return None if young else objection
        self._failpoints.hit("member.change")
        self._propose(after)
        return self._roster.config.index

    def _member_at(self, address: str, but: PeerId) -> PeerId | None:
        """Which member is, as it says itself or, never heard, as the log says."""
        for peer, member in self._roster.config.members.items():
            if peer != but and address == (self._voters.addresses.get(peer) or member.address):
                return peer
        return None

    def _lacks_majority(self, voters: set[PeerId], now: float) -> ConfChangeRejection | None:
        since = now - self._settings.election_max_s
        silent = sorted(peer for peer in voters if peer != self._roster.me and not self._is_responsive(peer, since))
        if len(voters) - len(silent) >= majority_of(voters):
            return None
        return ConfChangeRejection(
            "no_majority",
            f"{', '.join(sorted(voters))} would vote, of whom {', '.join(silent)} cannot be reached: nothing more "
            "could be decided; remove those first, or bring them back",
        )

    def _is_responsive(self, peer: PeerId, since: float) -> bool:
        return self._replication.counts(peer) and self._engine.last_response_at(peer) >= since

    def _propose(self, members: dict[PeerId, RaftMember]) -> None:
        self._log.propose(encode_config(dict(sorted(members.items()))))
