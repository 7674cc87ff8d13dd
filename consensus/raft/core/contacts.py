"""With whom this peer talks.

Laws:
- With the members, by the newest configuration in our log, and for a little while with whoever a committed one has just
  left out, so that it hears of that.
- Whoever knows a newer configuration than all we know to be committed is heard: it may have come while we were away,
  and the cluster may need our vote to go on (Ongaro's thesis, section 4.1: nobody consults its own configuration before
  it answers).
- Whoever is no member hears everybody of its cluster: it knows least of all who is one.
- Anybody else is turned away, with the reason. It can disturb nobody.
"""

from collections import deque
from collections.abc import Callable

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.state import RaftState

MAX_REMOVED = 64


class Contacts:
    """`listed`: the peers of the cluster file, who are asked until there is a cluster, and by whoever is in none."""

    def __init__(self, state: RaftState, roster: Roster, listed: tuple[PeerId, ...], linger_s: float) -> None:
        self._state = state
        self._roster = roster
        self._listed = frozenset(listed)
        self._linger_s = linger_s
        self._guests: dict[PeerId, int] = {}
        """Index of the configuration they know."""
        self.leaving: dict[PeerId, float] = {}
        """Until when they are still talked to."""
        self._removed: deque[PeerId] = deque(maxlen=MAX_REMOVED)
        """Those that this life of ours has seen go. They may not know themselves that they ever were members."""
        self._members = frozenset(roster.config.members)
        self._bootstrapped = False
        self.peers: frozenset[PeerId] = frozenset()
        self.version = 0
        """Rises when somebody comes, goes or moves."""
        self._when_changed: list[Callable[[], object]] = []
        roster.when_changed(self._on_config_change)

    def when_changed(self, tell: Callable[[], object]) -> None:
        self._when_changed.append(tell)

    def begin(self, *, bootstrapped: bool) -> None:
        """Everybody who wants to know is there."""
        self._bootstrapped = bootstrapped
        self._recompute()

    def _on_config_change(self) -> None:
        before, self._members = self._members, frozenset(self._roster.config.members)
        self._bootstrapped = True
        for gone in before - self._members:
            self.leaving[gone] = float("inf")
            self._state.busy = True
            self._removed.append(gone)
        for back in self._members & self.leaving.keys():
            del self.leaving[back]
        self._recompute()

    def _recompute(self) -> None:
        found = self._members | self._guests.keys() | self.leaving.keys()
        if not self._bootstrapped or self._roster.me not in self._members:
            found |= self._listed
        found -= {self._roster.me}
        if found != self.peers:
            self.peers = found
            self.version += 1
            for tell in self._when_changed:
                tell()

    def on_commit(self, commit_index: int, now: float) -> None:
        """More is committed: whoever it left out may go soon, and we may have caught up with a guest."""
        if self._roster.config.index <= commit_index:
            for peer, until in self.leaving.items():
                if until == float("inf"):
                    self.leaving[peer] = now + self._linger_s
        if self._guests and self._roster.me in self._members:
            self._guests = {peer: known for peer, known in self._guests.items() if known > commit_index}
            self._recompute()

    def step(self, now: float) -> None:
        if self.leaving and min(self.leaving.values()) < now:
            self.leaving = {peer: until for peer, until in self.leaving.items() if until >= now}
            self._recompute()

    def check_hello(self, hello: Hello, commit_index: int) -> str | None:
        """Why not to talk to the sender; None: talk to it."""
        peer = hello.peer
        if peer == self._roster.me:
            return f"it calls itself {peer!r}, as this peer does; give every peer an id of its own"
        if peer in self.peers:
            return None
        outside = not self._bootstrapped or self._roster.me not in self._members
        if outside and not hello.bootstrap_id:
            return f"{peer!r} is not among the other peers of this cluster"
        if outside or hello.config > commit_index:
            self._guests[peer] = hello.config
            self._recompute()
            return None
        if hello.member or peer in self._removed:
            return f"{peer!r} was removed from this cluster; to take it back: quorate members add {peer}"
        return f"{peer!r} is not a member of this cluster; to make it one: quorate members add {peer}"
