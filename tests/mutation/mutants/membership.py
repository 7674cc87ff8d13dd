"""Deliberate bugs in cluster membership and quorum calculation."""

from quorate.consensus.admin.membership import VoterReplacer
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.tasks import endings
from quorate.consensus.protocol.members import ConfChange, RaftMember
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.confchange import ConfChanger
from quorate.consensus.raft.core import contacts
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.replication import Replication
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def overlap_membership_changes(patch: Patcher) -> None:
    """Start a membership change before the previous one is committed."""
    patch.setattr(ConfChanger, "may_change", lambda self, commit_index: commit_index >= self._state.first_of_term)


def change_membership_before_first_commit(patch: Patcher) -> None:
    """Let a new leader change membership before it commits an entry of its term (Ongaro's 2015 correction)."""
    patch.setattr(ConfChanger, "may_change", lambda self, commit_index: self._roster.config.index <= commit_index)
    request = ConfChanger.request

    def mutated(self: ConfChanger, change: ConfChange, commit_index: int, now: float) -> object:
        self.allows_voters = lambda _voters: True  # The wait for large values would also delay the change.
        return request(self, change, commit_index, now)

    patch.setattr(ConfChanger, "request", mutated)


def promote_lagging_learner(patch: Patcher) -> None:
    """Promote any connected learner to voter, however far behind it is."""
    patch.setattr(ConfChanger, "_has_caught_up", lambda _self, progress: progress.connected)


def count_nonvoters_in_quorum(patch: Patcher) -> None:
    """Count a non-voter's match index in place of a lagging voter's."""
    countable_matches = Replication.countable_matches

    def mutated(self: Replication) -> dict[str, int]:
        matches, own = countable_matches(self), self._state.flushed_index
        spare = [min(item.match, own) for peer, item in self.progress.items() if peer not in matches]
        for peer, match in zip(matches, sorted(spare, reverse=True), strict=False):
            matches[peer] = max(match, matches[peer])
        return matches

    patch.setattr(Replication, "countable_matches", mutated)


def commit_with_the_old_majority(patch: Patcher) -> None:
    """Keep the old quorum size after a voter is added."""
    follow = Engine._sync_voters

    def mutated(self: Engine) -> None:
        before = self._sync._SyncObj__otherNodes
        follow(self)
        if len(self._sync._SyncObj__otherNodes) > len(before) > 1:
            self._sync._SyncObj__otherNodes = before

    patch.setattr(Engine, "_sync_voters", mutated)


def swap_two_voters_in_one_change(patch: Patcher) -> None:
    """Demote an offline voter and promote its replacement in one membership change instead of two."""

    def swap(self: VoterReplacer, gone: PeerId) -> None:
        raft = self._replica.raft
        for peer in self._live_members("nonvoter"):
            disk = raft.eligibility.disk_of(peer) or ""
            raft.confchange._propose(
                {**raft.config.members, gone: RaftMember("", "nonvoter"), peer: RaftMember(disk, "voter")}
            )
            return

    patch.setattr(VoterReplacer, "_replace", swap)


def trust_claimed_configuration(patch: Patcher) -> None:
    """Admit any peer that claims to have a newer configuration, even while the cluster has a leader."""
    patch.setattr(contacts.Contacts, "_is_leaderless", always(True))


def skip_recovery_tracking(patch: Patcher) -> None:
    """Never record that a task is running again after the failure of its peer interrupted it."""
    patch.setattr(transitions, "record_recovery", always(None))
    patch.setattr(endings, "record_recovery", always(None))
