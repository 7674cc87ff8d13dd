"""The peer addresses that a client knows, in the order in which it tries them.

Invariants:
- The leader comes first if it is known, and otherwise the peer that responded last. A peer that fails moves to the end.
- Configured endpoints are never removed. Discovered endpoints are removed when they leave the cluster.
"""

from collections.abc import Iterable
from urllib.parse import urlsplit

MAX_DISCOVERED = 16
"""The maximum number of discovered peer addresses that a client keeps for failover."""


class EndpointPool:
    """The ordered endpoints shared by all requests of a client."""

    def __init__(self, configured: tuple[str, ...]) -> None:
        self._configured = configured
        self._discovered: tuple[str, ...] = ()
        self._order = configured
        self._preferred = ""
        self.direct: tuple[str, ...] = ()
        """If the pool is for one shard, the endpoints that belong to it. The others have to forward its requests."""
        self.discovery_enabled = len(configured) > 1 and not any(urlsplit(url).path for url in configured)
        """Whether to discover other members. One endpoint means only that peer, and a path prefix means a proxy."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The configured endpoints, followed by the discovered ones."""
        return self._configured + self._discovered

    def order(self) -> tuple[str, ...]:
        return self._order

    def mark_healthy(self, endpoint: str) -> None:
        if self._order[0] not in (endpoint, self._preferred) and endpoint in self._order:
            self._order = (endpoint, *(other for other in self._order if other != endpoint))

    def prefer(self, endpoint: str) -> None:
        """Try an endpoint first until it fails, even if other endpoints still answer earlier requests."""
        self._preferred = endpoint
        self.mark_healthy(endpoint)

    def mark_failed(self, endpoint: str) -> None:
        if endpoint == self._preferred:
            self._preferred = ""
        if endpoint in self._order:
            self._order = (*(other for other in self._order if other != endpoint), endpoint)

    def set_direct(self, endpoints: Iterable[str]) -> None:
        """Set the endpoints of the pool's shard. With none, the discovered ones are kept, because they may return."""
        self.direct = tuple(dict.fromkeys(endpoints))[:MAX_DISCOVERED]
        if self.direct:
            self.update_members(self.direct)

    def update_members(self, members: Iterable[str]) -> None:
        """Replace the discovered endpoints with the addresses of the current cluster members.

        The client continues to try its current peer first. Addresses that the user configured are never dropped, but
        are tried last if they do not belong to a member.
        """
        members = tuple(members)[:MAX_DISCOVERED]
        self._discovered = tuple(member for member in members if member not in self._configured)
        known = [endpoint for endpoint in self._order if endpoint in self._configured or endpoint in self._discovered]
        new = [member for member in self._discovered if member not in known]
        first, others = known[:1], known[1:]
        gone = [endpoint for endpoint in others if endpoint not in members]
        self._order = (*first, *(endpoint for endpoint in others if endpoint in members), *new, *gone)
