"""The ancestry of a cluster, which tells a peer whether another cluster has replaced its own.

`quorate recover` and a restore each create a new cluster that descends from an existing one. Among the clusters that
descend from the same original cluster, the most recently created one has the highest fencing tokens and supersedes the
others.
"""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.bounds import Identifier
from quorate.scheduling.model.types import Ms

MAX_RECOVERIES = 8
"""The number of recoveries that a lineage remembers. It is small because a lineage must fit into a handshake."""


class ClusterRecovery(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The creation of a new cluster by `quorate recover` or by a restore. Later recoveries compare as greater."""

    at_ms: Ms
    peer: Identifier
    """The first voter of the new cluster."""
    disk: Identifier
    """The ID of the data directory that was recovered, or "" if a backup was restored."""


class Lineage(msgspec.Struct, frozen=True, array_like=True):
    root: Identifier = ""
    """The bootstrap ID of the original cluster, or "" before this peer has joined a cluster."""
    recoveries: Annotated[tuple[ClusterRecovery, ...], msgspec.Meta(max_length=MAX_RECOVERIES)] = ()
    """The recoveries that led from the original cluster to this one, oldest first."""
    superseded_by: ClusterRecovery | None = None
    """The recovery that is known to have replaced this cluster."""

    def descendant(self, wall_ms: int, peer: str, disk: str) -> "Lineage":
        """Return the lineage of a cluster that is created from this one.

        The new cluster is later than every recovery known here, even if the clock `wall_ms` is behind.
        """
        at_ms = max([wall_ms, *(known.at_ms + 1 for known in self._known_recoveries())])
        return Lineage(self.root, (*self.recoveries, ClusterRecovery(at_ms, peer, disk))[-MAX_RECOVERIES:])

    def successors_in(self, other: "Lineage") -> list[ClusterRecovery]:
        """Return the recoveries in a related lineage that are later than the creation of this cluster."""
        if not self.root or other.root != self.root:
            return []
        return [known for known in other._known_recoveries() if not self.recoveries or known > self.recoveries[-1]]

    def _known_recoveries(self) -> tuple[ClusterRecovery, ...]:
        return self.recoveries if self.superseded_by is None else (*self.recoveries, self.superseded_by)
