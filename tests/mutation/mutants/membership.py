"""Mistakes in who belongs to the cluster, and who of them decides."""

from quorate.consensus.admin.membership import VoterReplacer
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.confchange import ConfChanger
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.replication import Replication
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def change_two_things_at_once(patch: Patcher) -> None:
    """The next configuration does not wait until the last one is committed (S5)."""
    patch.setattr(ConfChanger, "may_change", lambda self, commit_index: commit_index >= self._state.first_of_term)


def change_before_anything_of_the_term_is_committed(patch: Patcher) -> None:
    """A new leader changes the members at once (Ongaro's correction of 2015)."""
    patch.setattr(ConfChanger, "may_change", lambda self, commit_index: self._roster.config.index <= commit_index)


def vote_without_learning(patch: Patcher) -> None:
    """Whoever is connected is made a voter, whatever it lacks."""
    patch.setattr(ConfChanger, "_has_caught_up", lambda _self, progress: progress.connected)


def count_who_has_no_vote(patch: Patcher) -> None:
    """What a follower without a vote holds counts for a voter that lacks it."""
    show_matches = Replication.publish_match_indexes

    def generous(self: Replication) -> None:
        show_matches(self)
        own, others = self._state.flushed_index, self._roster.others
        spare = [min(one.match, own) for peer, one in self.progress.items() if peer not in others]
        for peer, match in zip(others, sorted(spare, reverse=True), strict=False):
            self._engine.set_match_index(peer, max(match, min(self.progress[peer].match, own)))

    patch.setattr(Replication, "publish_match_indexes", generous)
    patch.setattr(Replication, "has_more_to_commit", always(True))  # else the commit rule is not asked


def commit_with_the_old_majority(patch: Patcher) -> None:
    """As many as were enough before a voter was added are enough for ever."""
    follow = Engine._sync_voters

    def backward(self: Engine) -> None:
        before = len(self._counted)
        follow(self)
        if before and len(self._counted) > before:
            self._counted = self._counted[:before]
            self._sync._SyncObj__otherNodes = set(self._counted)

    patch.setattr(Engine, "_sync_voters", backward)
    patch.setattr(Replication, "has_more_to_commit", always(True))  # else the commit rule is not asked


def lead_on_without_a_vote(patch: Patcher) -> None:
    """A leader that was removed does not hand on."""
    patch.setattr(ConfChanger, "_transfer_leadership", always(None))


def swap_two_voters_in_one_change(patch: Patcher) -> None:
    """Whoever is away goes in the same entry in which another one comes in."""

    def swap(self: VoterReplacer, gone: PeerId) -> None:
        raft = self._peer.raft
        for peer in self._live_members("nonvoter"):
            disk = raft._core.voters.disk_of(peer) or ""
            raft._p.confchange._propose(
                {**raft.config.members, gone: RaftMember("", "nonvoter"), peer: RaftMember(disk, "voter")}
            )
            return

    patch.setattr(VoterReplacer, "_replace", swap)


def forget_who_runs_again(patch: Patcher) -> None:
    """What was lost with a peer counts as lost for ever."""
    patch.setattr(transitions, "record_recovery", always(None))
