"""Deliberate bugs in the handling of reverted and cloned data directories."""

from typing import Any

from quorate.consensus.admin.clones import CloneGuard
from quorate.consensus.raft.core.forks import ForkDetector
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.raft.rollback import RollbackDetector
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_unknown_runs(patch: Patcher) -> None:
    """Ignore evidence of a process that the data directory does not record."""
    has_forgotten = RollbackDetector._has_forgotten

    def mutated(self: RollbackDetector, mark: Any) -> bool:
        return mark.incarnation in dict(self._voters.identity.runs) and has_forgotten(self, mark)

    patch.setattr(RollbackDetector, "_has_forgotten", mutated)


def ignore_flushed_positions(patch: Patcher) -> None:
    """Remember only what a peer had flushed when it connected, and miss a copy that was taken while it ran."""
    patch.setattr(RollbackDetector, "record_position", always(None))


def keep_marks_in_memory(patch: Patcher) -> None:
    """Forget the processes of the other peers at every restart."""
    update = VoterEligibility.update
    patch.setattr(VoterEligibility, "update", lambda self, **changes: update(self, **changes | {"marks": {}}))


def vote_despite_reported_commits(patch: Patcher) -> None:
    """Elect a candidate that lacks an entry that another voter has reported as committed."""
    patch.setattr(ForkDetector, "voter_ahead_of", always(None))


def admit_the_newest_process(patch: Patcher) -> None:
    """Let any new process displace the one that is connected with the same peer ID."""
    patch.setattr(CloneGuard, "check_hello", always(None))
