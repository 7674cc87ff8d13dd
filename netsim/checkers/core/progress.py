"""Nothing goes back: not the term, not the commit index, not the state of a peer.

Law: each change of a peer is looked at once, here; other checkers ask what this one saw. So it stands first among them.
"""

from collections import defaultdict

from quorate.consensus.fsm import StateMachine as State
from quorate.consensus.peer import Peer
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class HostProgress:
    """A machine as it was last seen. `*_before`: in the step before, of the same life. `restored`: its state came from
    a snapshot in this step, or from a restart. `stands_anew`: its role or term changed.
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
    name = "never_back"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self) -> None:
        self._hosts: defaultdict[str, HostProgress] = defaultdict(HostProgress)
        self.current = HostProgress()
        """Of the machine whose step is looked at."""

    def step(self, machine: SimHost) -> None:
        seen = self.current = self._hosts[machine.id]
        seen.restarted = seen.boot_id != machine.boot_id
        if seen.restarted:
            self._reset(seen, machine)
        if machine.changed:
            self._update(seen, machine)
        else:
            seen.role_changed = seen.restored = False
            seen.commit_before, seen.applied_before = seen.commit, seen.applied

    @staticmethod
    def _reset(seen: HostProgress, machine: SimHost) -> None:
        """A new process remembers what was durable, and no more."""
        seen.boot_id, seen.peer, seen.role = machine.boot_id, machine.peer, ""
        seen.term = seen.commit = seen.applied = 0

    def _update(self, seen: HostProgress, machine: SimHost) -> None:
        assert machine.peer is not None
        role, term, commit, applied, _ = machine.observed
        if term < seen.term:
            raise Violation(self.name, f"{machine.id} went back from term {seen.term} to {term}")
        if commit < seen.commit:
            raise Violation(self.name, f"{machine.id} went back from commit index {seen.commit} to {commit}")
        if applied < seen.applied:
            raise Violation(self.name, f"{machine.id} went back from the state at {seen.applied} to that at {applied}")
        seen.role_changed = (role, term) != (seen.role, seen.term)
        seen.role, seen.term = role, term
        seen.commit_before, seen.commit = seen.commit, commit
        seen.applied_before, seen.applied = seen.applied, applied
        state = machine.peer.machine
        seen.restored, seen.state = state is not seen.state, state

    def end(self) -> None:
        """Every step has been judged."""
