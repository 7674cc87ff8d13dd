"""Collect the state hashes that followers send with their acknowledgements.

Invariant: hashes are grouped by log index and passed on only after a majority has reported.
"""

from collections.abc import Callable, Mapping

from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.state import Roster

MAX_INDEXES = 8
"""The number of log indexes for which state hashes are kept, so that reports from slower followers still count."""

StateHash = Callable[[], tuple[int, bytes]]


class StateHashCollector:
    def __init__(
        self, roster: Roster, own: StateHash, on_majority: Callable[[int, Mapping[PeerId, bytes]], None]
    ) -> None:
        self._me = roster.me
        self._roster = roster
        self._own = own
        self._on_majority = on_majority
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
        """Discard the hashes of earlier terms."""
        self._seen.clear()
