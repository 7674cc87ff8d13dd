"""Who may stay connected: the places of an HTTP server and who gives way when they run out.

Law: whoever has not yet made a complete request is a stranger, with one deadline and few places per address; a
newcomer takes the place of the
oldest stranger, never of somebody at work. So connections that are only held open cost the healthy ones nothing.
"""

from collections.abc import Callable, Iterable
from ipaddress import IPv6Address, ip_address
from itertools import islice
from typing import Final

from quorate.node.admission.errors import ProblemError
from quorate.node.http.settings import HttpLimits

CloseCallback = Callable[[ProblemError], None]


class ConnectionSlot:
    """One connection. `close` ends it with words; who holds the transport sets it."""

    __slots__ = ("address", "close", "since")

    def __init__(self, address: str, since: float, close: CloseCallback) -> None:
        self.address = address
        self.since = since
        self.close = close


class ConnectionLimiter:
    """Invariant: every visitor inside stands in exactly one of: strangers, reading, idle, busy."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        # Dicts as ordered sets: the first of each has been in it longest.
        self._pending: dict[ConnectionSlot, None] = {}
        self._by_address: dict[str, dict[ConnectionSlot, None]] = {}
        self._reading: dict[ConnectionSlot, float] = {}
        self._idle: dict[ConnectionSlot, None] = {}
        self._busy: set[ConnectionSlot] = set()
        self.evicted = 0
        self.rejected = 0
        self.timed_out = 0

    def __len__(self) -> int:
        return len(self._pending) + len(self._reading) + len(self._idle) + len(self._busy)

    @property
    def pending(self) -> int:
        return len(self._pending)

    def admit(self, address: str, now: float) -> ConnectionSlot:
        """A new connection, as a stranger. Raises Problem when every place is taken by somebody at work."""
        group = address_group(address)
        neighbours = self._by_address.get(group, {})
        if len(neighbours) >= self._limits.pending_per_address:
            self._evict(next(iter(neighbours)), TOO_MANY_PENDING)
        if len(self) >= self._limits.connections:
            longest = next(iter(self._pending), None) or next(iter(self._idle), None)
            if longest is None:
                self.rejected += 1
                raise TOO_MANY_CONNECTIONS
            self._evict(longest, TOO_MANY_CONNECTIONS)
        visitor = ConnectionSlot(group, now, _ignore_close)
        self._pending[visitor] = None
        self._by_address.setdefault(group, {})[visitor] = None
        return visitor

    def release(self, visitor: ConnectionSlot) -> None:
        self._remove(visitor)

    def mark_established(self, visitor: ConnectionSlot) -> None:
        """It has made a complete request, and is being served."""
        if visitor in self._pending:
            self._remove(visitor)
            self._busy.add(visitor)

    def mark_reading(self, visitor: ConnectionSlot, now: float) -> None:
        """The first bytes of a further request have come."""
        if visitor in self._idle:
            del self._idle[visitor]
            self._reading[visitor] = now

    def mark_busy(self, visitor: ConnectionSlot) -> None:
        """A head is complete. A stranger stays one until the whole request is."""
        if visitor not in self._pending:
            self._idle.pop(visitor, None)
            self._reading.pop(visitor, None)
            self._busy.add(visitor)

    def mark_idle(self, visitor: ConnectionSlot) -> None:
        """An answer has been given."""
        if visitor in self._busy:
            self._busy.discard(visitor)
            self._idle[visitor] = None

    def sweep(self, now: float) -> None:
        """End what has had its time. Called every fraction of the deadlines."""
        strangers = _find_expired(((v, v.since) for v in self._pending), now - self._limits.pre_auth_s)
        readers = _find_expired(self._reading.items(), now - self._limits.head_s)
        for visitor in (*strangers, *readers):
            self.timed_out += 1
            self._remove(visitor)
            visitor.close(REQUEST_TIMEOUT)

    def _evict(self, visitor: ConnectionSlot, why: ProblemError) -> None:
        self.evicted += 1
        self._remove(visitor)
        visitor.close(why)

    def _remove(self, visitor: ConnectionSlot) -> None:
        if self._pending.pop(visitor, _ABSENT) is None:
            neighbours = self._by_address[visitor.address]
            del neighbours[visitor]
            if not neighbours:
                del self._by_address[visitor.address]
        self._reading.pop(visitor, None)
        self._idle.pop(visitor, None)
        self._busy.discard(visitor)


_ABSENT: Final = object()


def _find_expired(visitors: Iterable[tuple[ConnectionSlot, float]], before: float) -> list[ConnectionSlot]:
    """Those that began before, of visitors in order of beginning; at most 256, so that a crowd stalls nobody."""
    due = []
    for visitor, since in islice(visitors, 256):
        if since > before:
            break
        due.append(visitor)
    return due


def _ignore_close(_why: ProblemError) -> None:
    """Until the connection is made there is nobody to tell."""


def address_group(address: str) -> str:
    """What counts as one address: an IPv4 address, or the /64 network an IPv6 host can move in freely."""
    try:
        parsed = ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(parsed, IPv6Address):
        if parsed.ipv4_mapped:
            return str(parsed.ipv4_mapped)
        if not parsed.is_loopback:
            return parsed.packed[:8].hex()
    return str(parsed)


TOO_MANY_PENDING: Final = ProblemError(
    429,
    "too_many",
    "too many connections of this address have not made a request; the oldest give way to new ones",
    retry_after_s=1,
)
TOO_MANY_CONNECTIONS: Final = ProblemError(
    503, "too_many", "every place for connections is taken; ask another peer, or again shortly", retry_after_s=1
)
REQUEST_TIMEOUT: Final = ProblemError(408, "late", "the request did not arrive completely in time; send it in one go")
