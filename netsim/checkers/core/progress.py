"""Check that a peer's term, commit index and applied index never decrease.

This checker runs first, because the others read what it recorded about the current step.
"""

from collections import defaultdict

from quorate.consensus.fsm import StateMachine as State
from quorate.consensus.peer import Peer
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class HostProgress:
    """The last observed progress of a host.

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
        self.state: State | None = None
        self.boot_id = -1
        self.restarted = self.restored = self.role_changed = False
        self.role = ""
        self.term = self.commit = self.commit_before = self.applied = self.applied_before = 0


class ProgressTracker:
    name = "monotonic_progress"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self) -> None:
        self._hosts: defaultdict[str, HostProgress] = defaultdict(HostProgress)
        self.current = HostProgress()
        """The progress of the host whose step is being checked."""

    def step(self, host: SimHost) -> None:
        seen = self.current = self._hosts[host.id]
        seen.restarted = seen.boot_id != host.boot_id
        if seen.restarted:
            self._reset(seen, host)
        if host.changed:
            self._update(seen, host)
        else:
            seen.role_changed = seen.restored = False
            seen.commit_before, seen.applied_before = seen.commit, seen.applied

    @staticmethod
    def _reset(seen: HostProgress, host: SimHost) -> None:
        """Reset the counters for a new process, which recovers only durable state."""
        seen.boot_id, seen.peer, seen.role = host.boot_id, host.peer, ""
        seen.term = seen.commit = seen.applied = 0

    def _update(self, seen: HostProgress, host: SimHost) -> None:
        assert host.peer is not None
        role, term, commit, applied, _ = host.observed
        if term < seen.term:
            raise Violation(self.name, f"the term of {host.id} decreased from {seen.term} to {term}")
        if commit < seen.commit:
            raise Violation(self.name, f"the commit index of {host.id} decreased from {seen.commit} to {commit}")
        if applied < seen.applied:
            raise Violation(self.name, f"the applied index of {host.id} decreased from {seen.applied} to {applied}")
        seen.role_changed = (role, term) != (seen.role, seen.term)
        seen.role, seen.term = role, term
        seen.commit_before, seen.commit = seen.commit, commit
        seen.applied_before, seen.applied = seen.applied, applied
        state = host.peer.machine
        seen.restored, seen.state = state is not seen.state, state

    def end(self) -> None:
        """Do nothing. This checker needs no final check."""
