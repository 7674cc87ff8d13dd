"""The peers a client knows, in the order it asks them in.

Laws:
- The one that worked last comes first, one that has failed comes last.
- Peers that were named stay for good. What the cluster tells of its members comes on top, at most `MOST` addresses, and
  goes when it tells otherwise.
"""

from collections.abc import Iterable

MAX_DISCOVERED = 16
"""Members that are remembered: enough for all that can fail at once, also where many follow without a vote."""


class EndpointPool:
    """Shared by all calls of a client."""

    def __init__(self, named: tuple[str, ...]) -> None:
        self._configured = named
        self._discovered: tuple[str, ...] = ()
        self._order = named

    @property
    def discovery_enabled(self) -> bool:
        """Whether the members of the cluster are of interest. Who names one peer alone means that one."""
        return len(self._configured) > 1

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All of them, those that were named first."""
        return self._configured + self._discovered

    def order(self) -> tuple[str, ...]:
        return self._order

    def mark_healthy(self, endpoint: str) -> None:
        if self._order[0] != endpoint and endpoint in self._order:
            self._order = (endpoint, *(other for other in self._order if other != endpoint))

    def mark_failed(self, endpoint: str) -> None:
        if endpoint in self._order:
            self._order = (*(other for other in self._order if other != endpoint), endpoint)

    def update_members(self, members: Iterable[str]) -> None:
        """Where the members are now. Before the next one is needed, they come before what was named and is none."""
        members = tuple(members)[:MAX_DISCOVERED]
        self._discovered = tuple(member for member in members if member not in self._configured)
        known = [endpoint for endpoint in self._order if endpoint in self._configured or endpoint in self._discovered]
        new = [member for member in self._discovered if member not in known]
        first, others = known[:1], known[1:]
        gone = [endpoint for endpoint in others if endpoint not in members]
        self._order = (*first, *(endpoint for endpoint in others if endpoint in members), *new, *gone)
