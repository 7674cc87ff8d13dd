"""Who is in the cluster now, and how many of them are a majority.

Law: it is what the newest configuration in our log says, at any moment; whoever keeps something for each peer is told
of a change before anything else happens.
"""

from collections.abc import Callable

from quorate.consensus.protocol.members import RaftConfig, majority_of
from quorate.consensus.protocol.ports import PeerId


class Roster:
    """`me` and `disk`: this peer, and the disk it has now."""

    def __init__(self, me: PeerId, disk: str, config: RaftConfig) -> None:
        self.me = me
        self._disk = disk
        self._listeners: list[Callable[[], object]] = []
        self._load(config)

    def _load(self, config: RaftConfig) -> None:
        self.config = config
        self.voters = config.voters
        """The disk of each; looked at in every step, so made once."""
        self.is_voter = config.is_voter(self.me, self._disk)
        """We are a voter ourselves, and count in every majority."""
        self.others = tuple(peer for peer in sorted(config.voters) if peer != self.me)
        """The other voters."""
        self.majority = majority_of(config.voters)
        self.followers = tuple(peer for peer in sorted(config.members) if peer != self.me)
        """All other members, voting or not."""

    def adopt(self, config: RaftConfig) -> None:
        self._load(config)
        for tell in self._listeners:
            tell()

    def when_changed(self, tell: Callable[[], object]) -> None:
        self._listeners.append(tell)

    def is_nonvoter(self, peer: PeerId) -> bool:
        """It never will vote, unless somebody wants it to."""
        member = self.config.members.get(peer)
        return member is None or member.role == "nonvoter"
