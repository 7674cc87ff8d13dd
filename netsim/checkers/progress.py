"""Nothing goes back: not the term, not the commit index, not the state of a peer.

Law: each change of a peer is looked at once, here; other checkers ask what this one saw. So it stands first among them.
"""

from collections import defaultdict

from quorate.consensus.machine import Machine as State
from quorate.consensus.peer import Peer
from quorate.netsim.checkers.checker import Looks
from quorate.netsim.machine import Machine
from quorate.netsim.violation import Violation


class Seen:
    """A machine as it was last seen. `*_before`: in the step before, of the same life. `restored`: its state came from
    a snapshot in this step, or from a restart. `stands_anew`: its role or term changed.
    """

    __slots__ = (
        "applied",
        "applied_before",
        "commit",
        "commit_before",
        "life",
        "new_life",
        "peer",
        "restored",
        "role",
        "stands_anew",
        "state",
        "term",
    )

    def __init__(self) -> None:
        self.peer: Peer | None = None
        self.state: State | None = None
        self.life = -1
        self.new_life = self.restored = self.stands_anew = False
        self.role = ""
        self.term = self.commit = self.commit_before = self.applied = self.applied_before = 0


class Progress:
    name = "never_back"
    looks = Looks.CHANGES

    def __init__(self) -> None:
        self._machines: defaultdict[str, Seen] = defaultdict(Seen)
        self.now = Seen()
        """Of the machine whose step is looked at."""

    def step(self, machine: Machine) -> None:
        seen = self.now = self._machines[machine.id]
        seen.new_life = seen.life != machine.life
        if seen.new_life:
            self._begin(seen, machine)
        if machine.changed:
            self._change(seen, machine)
        else:
            seen.stands_anew = seen.restored = False
            seen.commit_before, seen.applied_before = seen.commit, seen.applied

    @staticmethod
    def _begin(seen: Seen, machine: Machine) -> None:
        """A new process remembers what was durable, and no more."""
        seen.life, seen.peer, seen.role = machine.life, machine.peer, ""
        seen.term = seen.commit = seen.applied = 0

    def _change(self, seen: Seen, machine: Machine) -> None:
        assert machine.peer is not None
        role, term, commit, applied, _ = machine.seen
        if term < seen.term:
            raise Violation(self.name, f"{machine.id} went back from term {seen.term} to {term}")
        if commit < seen.commit:
            raise Violation(self.name, f"{machine.id} went back from commit index {seen.commit} to {commit}")
        if applied < seen.applied:
            raise Violation(self.name, f"{machine.id} went back from the state at {seen.applied} to that at {applied}")
        seen.stands_anew = (role, term) != (seen.role, seen.term)
        seen.role, seen.term = role, term
        seen.commit_before, seen.commit = seen.commit, commit
        seen.applied_before, seen.applied = seen.applied, applied
        state = machine.peer.machine
        seen.restored, seen.state = state is not seen.state, state

    def end(self) -> None:
        """Every step has been judged."""
