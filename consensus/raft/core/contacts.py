"""Decide which peers this peer communicates with.

Invariants:

- Members of the latest configuration are accepted. A removed member stays connected briefly, so that it learns of its
  removal.
- A peer whose configuration is newer than the local commit index is accepted. It may be a new member that needs this
  peer's vote (Raft thesis, section 4.1).
- A peer that is not a member accepts all peers of its cluster, because it cannot know the membership.
- All other peers are rejected with a reason, so they cannot disrupt the cluster.
"""

from collections import deque
from collections.abc import Callable

from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.state import RaftState

MAX_REMOVED = 64


class Contacts:
    """The set of peers to connect to. The peers `listed` in the cluster file are used until this peer is a member."""

    def __init__(self, state: RaftState, roster: Roster, listed: tuple[PeerId, ...], linger_s: float) -> None:
        self._state = state
        self._roster = roster
        self._listed = frozenset(listed)
        self._linger_s = linger_s
        self._guests: dict[PeerId, int] = {}
        """The non-members that may connect because they know a newer Raft configuration, with its log index."""
        self.leaving: dict[PeerId, float] = {}
        """The time until which each removed member stays connected."""
        self._removed: deque[PeerId] = deque(maxlen=MAX_REMOVED)
        """Members removed since startup, used to explain why they are rejected."""
        self._members = frozenset(roster.config.members)
        self._bootstrapped = False
        self.peers: frozenset[PeerId] = frozenset()
        self.version = 0
        """A counter that increases when a peer is added, removed or changes its address."""
        self._when_changed: list[Callable[[], object]] = []
        roster.when_changed(self._on_config_change)

    def when_changed(self, listener: Callable[[], object]) -> None:
        self._when_changed.append(listener)

    def begin(self, *, bootstrapped: bool) -> None:
        """Compute the initial set of peers to connect to. Call this after registering all listeners."""
        self._bootstrapped = bootstrapped
        self._recompute()

    def _on_config_change(self) -> None:
        before, self._members = self._members, frozenset(self._roster.config.members)
        self._bootstrapped = True
        for removed in before - self._members:
            self.leaving[removed] = float("inf")
            self._state.busy = True
            self._removed.append(removed)
        for readded in self._members & self.leaving.keys():
            del self.leaving[readded]
        self._recompute()

    def _recompute(self) -> None:
        peers = self._members | self._guests.keys() | self.leaving.keys()
        if not self._bootstrapped or self._roster.me not in self._members:
            peers |= self._listed
        peers -= {self._roster.me}
        if peers != self.peers:
            self.peers = peers
            self.version += 1
            for listener in self._when_changed:
                listener()

    def on_commit(self, commit_index: int, now: float) -> None:
        """Update the set of peers to connect to after the commit index advances.

        Members whose removal is now committed are disconnected after a delay. An unknown peer that was accepted because
        it reported a newer configuration loses that exemption once the commit index reaches that configuration.
        """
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
        """Return the reason to reject a connection, or None to accept it."""
        peer = hello.peer
        if peer == self._roster.me:
            return f"the remote peer also has the ID {peer!r}; give every peer a unique ID"
        if peer in self.peers:
            return None
        outside = not self._bootstrapped or self._roster.me not in self._members
        if outside and not hello.bootstrap_id:
            return f"{peer!r} is not listed in this peer's cluster file"
        if outside or hello.config > commit_index:
            self._guests[peer] = hello.config
            self._recompute()
            return None
        if hello.member or peer in self._removed:
            return f"{peer!r} was removed from this cluster; to add it again, run: quorate member add {peer}"
        return f"{peer!r} is not a member of this cluster; to add it, run: quorate member add {peer}"
