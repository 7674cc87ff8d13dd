"""The simulated releases of Quorate that the `version` and `faulty_release` faults install."""

from msgspec import msgpack
from msgspec.structs import replace

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import LogEntry

CURRENT_RELEASE = 1
NEXT_RELEASE = 2
"""Another build with the same rules."""
FAULTY_RELEASE = 3


class FaultyPeer(Peer):
    """A release with an undeclared change of a rule: from some log index on, it ignores all operations."""

    faulty_from = 0
    diverged_at = 0
    """The first index at which this process has ignored an operation, or 0."""

    def apply(self, index: int, term: int, entry: bytes) -> None:
        if index >= self.faulty_from:
            decoded = msgpack.decode(entry, type=LogEntry)
            if decoded.ops:
                self.diverged_at = self.diverged_at or index
                entry = msgpack.encode(replace(decoded, ops=[], stamp=decoded.stamp + 1))
        super().apply(index, term, entry)
