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

from quorate.consensus.members import Change, Member, Objection, changed, majority_of
from quorate.consensus.ports import PeerId
from quorate.consensus.raft.core import Core
from quorate.consensus.raft.handover import Handover
from quorate.consensus.raft.log import encode_config
from quorate.consensus.raft.progress import Progress
from quorate.consensus.raft.replication import Replication


class Changing:
    def __init__(self, core: Core, replication: Replication, handover: Handover) -> None:
        self._core = core
        self._settings = core.settings
        self._engine = core.engine
        self._log = core.log
        self._state = core.state
        self._roster = core.roster
        self._standing = core.standing
        self._points = core.points
        self._replication = replication
        self._handover = handover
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
        if not self._roster.votes:
            if self.may_change(commit_index):
                self._hand_on(now)
            return
        if self._replication.learners:
            self._admit(commit_index)

    def _admit(self, commit_index: int) -> None:
        """One that has learnt enough."""
        for peer, progress in self._replication.progress.items():
            if not progress.voter and self._is_ready(progress) and not self._roster.is_nonvoter(peer):
                member = self._next_step(peer)
                if member is not None and self.may_change(commit_index):
                    self._points.reach("member.admit")
                    self._propose({**self._roster.config.members, peer: member})
                    return

    def may_change(self, commit_index: int) -> bool:
        """The last change is committed, and so is an entry of this term."""
        return self._roster.config.index <= commit_index and commit_index >= self._state.first_of_term

    def _is_ready(self, progress: Progress) -> bool:
        return progress.connected and progress.confirmed and progress.match >= self._goal

    def _next_step(self, peer: PeerId) -> Member | None:
        """Towards a voter with the disk it has now."""
        member, disk = self._roster.config.members[peer], self._standing.disk_of(peer)
        if disk is None or (member.role == "voter" and member.disk == disk):
            return None
        return replace(member, disk=disk, role="learner" if member.role == "voter" else "voter")

    def _hand_on(self, now: float) -> None:
        """We led without a vote until that was committed."""
        if not self._handover.under_way and not self._handover.begin(None, now):
            self._engine.step_down()

    def ask(self, change: Change, commit_index: int, now: float) -> int | Objection | None:
        """Index of the entry with which it is so once that is committed; None: not now, ask again."""
        before = self._roster.config
        after = changed(before.members, change)
        if isinstance(after, Objection):
            return after
        if after == before.members:
            return before.index
        if change.address and (other := self._found_at(change.address, change.peer)):
            return Objection(
                "address_taken",
                f"{other} is at {change.address}; give {change.peer} an address of its own, or remove {other} first",
            )
        if not self.may_change(commit_index):
            return None
        voters = {peer for peer, member in after.items() if member.role == "voter"}
        if voters != before.voters.keys() and (objection := self._lacks_majority(voters, now)):
            young = now - self._began_at < self._settings.election_max_s
            return None if young else objection
        self._points.reach("member.change")
        self._propose(after)
        return self._roster.config.index

    def _found_at(self, address: str, but: PeerId) -> PeerId | None:
        """Which member is, as it says itself or, never heard, as the log says."""
        for peer, member in self._roster.config.members.items():
            if peer != but and address == (self._standing.addresses.get(peer) or member.address):
                return peer
        return None

    def _lacks_majority(self, voters: set[PeerId], now: float) -> Objection | None:
        since = now - self._settings.election_max_s
        silent = sorted(peer for peer in voters if peer != self._roster.me and not self._answers(peer, since))
        if len(voters) - len(silent) >= majority_of(voters):
            return None
        return Objection(
            "no_majority",
            f"{', '.join(sorted(voters))} would vote, of whom {', '.join(silent)} cannot be reached: nothing more "
            "could be decided; remove those first, or bring them back",
        )

    def _answers(self, peer: PeerId, since: float) -> bool:
        return self._replication.counts(peer) and self._engine.last_answer(peer) >= since

    def _propose(self, members: dict[PeerId, Member]) -> None:
        self._log.propose(encode_config(dict(sorted(members.items()))))
