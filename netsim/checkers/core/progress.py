"""Check that a peer's term, commit index and applied index never decrease.

This checker runs first, because the other checkers use the term and indexes that it records.
"""

from collections import defaultdict

from quorate.consensus.fsm import StateMachine
from quorate.consensus.peer import Peer
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class HostProgress:
    """A peer's Raft term and log indexes as of its latest step (one iteration of its event loop).

    Attributes:
        commit_before: Commit index at the previous step of the same process.
        applied_before: Applied index at the previous step of the same process.
        restored: Whether a restart or a snapshot replaced the state machine in this step.
        role_changed: Whether the role or the term changed in this step.
    """

    __slots__ = (
        "applied",
        "applied_before",
        "boot_id",
        "commit",
        "commit_before",
        "peer",
        "restarted",
        "restored",
        "role",
        "role_changed",
        "state",
        "term",
    )

    def __init__(self) -> None:
        self.peer: Peer | None = None
        self.state: StateMachine | None = None
        self.boot_id = -1
        self.restarted = self.restored = self.role_changed = False
        self.role = ""
        self.term = self.commit = self.commit_before = self.applied = self.applied_before = 0


class ProgressTracker(Checker):
    name = "monotonic_progress"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self) -> None:
        self._hosts: defaultdict[str, HostProgress] = defaultdict(HostProgress)
        self.current = HostProgress()
        """The term and log indexes of the peer that the checkers are currently examining."""

    def step(self, host: SimHost) -> None:
        progress = self.current = self._hosts[host.id]
        progress.restarted = progress.boot_id != host.boot_id
        if progress.restarted:
            self._reset(progress, host)
        if host.changed:
            self._update(progress, host)
        else:
            progress.role_changed = progress.restored = False
            progress.commit_before, progress.applied_before = progress.commit, progress.applied

    @staticmethod
    def _reset(progress: HostProgress, host: SimHost) -> None:
        """Reset the recorded term and indexes after a restart, because a peer may legitimately recover lower values."""
        progress.boot_id, progress.peer, progress.role = host.boot_id, host.peer, ""
        progress.term = progress.commit = progress.applied = 0

    def _update(self, progress: HostProgress, host: SimHost) -> None:
        assert host.peer is not None
        role, term, commit, applied, _ = host.observed
        if term < progress.term:
            raise Violation(self.name, f"the term of peer {host.id} decreased from {progress.term} to {term}")
        if commit < progress.commit:
            raise Violation(
                self.name, f"the commit index of peer {host.id} decreased from {progress.commit} to {commit}"
            )
        if applied < progress.applied:
            raise Violation(
                self.name, f"the applied index of peer {host.id} decreased from {progress.applied} to {applied}"
            )
        progress.role_changed = (role, term) != (progress.role, progress.term)
        progress.role, progress.term = role, term
        progress.commit_before, progress.commit = progress.commit, commit
        progress.applied_before, progress.applied = progress.applied, applied
        state = host.peer.machine
        progress.restored, progress.state = state is not progress.state, state
