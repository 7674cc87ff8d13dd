"""The current members and quorum size.

Invariant: the roster always reflects the latest configuration in the log, and listeners are notified synchronously.
"""

from collections.abc import Callable

from quorate.consensus.protocol.members import RaftConfig, majority_of
from quorate.consensus.protocol.ports import PeerId


class Roster:
    """The active configuration from the perspective of peer `me` with disk ID `disk`."""

    def __init__(self, me: PeerId, disk: str, config: RaftConfig) -> None:
        self.me = me
        self._disk = disk
        self._listeners: list[Callable[[], object]] = []
        self._load(config)

    def _load(self, config: RaftConfig) -> None:
        self.config = config
        self.voters = config.voters
        """The disk ID of each voter, cached because every step reads it."""
        self.is_voter = config.is_voter(self.me, self._disk)
        """Whether this peer is a voter with its current disk."""
        self.others = tuple(peer for peer in sorted(config.voters) if peer != self.me)
        """The other voters."""
        self.majority = majority_of(config.voters)

    def adopt(self, config: RaftConfig) -> None:
        self._load(config)
        for listener in self._listeners:
            listener()

    def change_disk(self, disk: str) -> None:
        self._disk = disk
        self.adopt(self.config)

    def when_changed(self, listener: Callable[[], object]) -> None:
        self._listeners.append(listener)

    def is_nonvoter(self, peer: PeerId) -> bool:
        """Return whether a peer is a permanent nonvoter, as opposed to a voter or a learner awaiting promotion."""
        member = self.config.members.get(peer)
        return member is None or member.role == "nonvoter"
