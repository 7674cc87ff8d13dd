"""The state hashes that acknowledgements carry, put side by side at the leader.

Law: hashes of one log index only are compared, and nothing is said before a majority has reported.
"""

from collections.abc import Callable, Mapping

from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.roster import Roster

MAX_INDEXES = 8
"""Indexes remembered: followers may be a few behind each other."""

StateHash = Callable[[], tuple[int, bytes]]


class StateHashCollector:
    def __init__(self, roster: Roster, own: StateHash, told: Callable[[int, Mapping[PeerId, bytes]], None]) -> None:
        self._me = roster.me
        self._roster = roster
        self._own = own
        self._on_majority = told
        self._seen: dict[int, dict[PeerId, bytes]] = {}

    def record(self, peer: PeerId, index: int, state_hash: bytes) -> None:
        if not index or peer not in self._roster.others:
            return
        own_index, own_hash = self._own()
        if own_index:
            self._seen.setdefault(own_index, {})[self._me] = own_hash
        hashes = self._seen.setdefault(index, {})
        if hashes.get(peer) == state_hash:
            return
        hashes[peer] = state_hash
        while len(self._seen) > MAX_INDEXES:
            del self._seen[min(self._seen)]
        if len(hashes) >= self._roster.majority and self._me in hashes:
            self._on_majority(index, dict(hashes))

    def clear(self) -> None:
        """A new term: what the last leader was told is his."""
        self._seen.clear()
