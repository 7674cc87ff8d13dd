"""Limits the number of HTTP connections and chooses which to evict.

A connection is pending until it completes a request, authenticates, or has to wait for the peer to replay its log.
Pending connections have a short deadline and a per-address limit.

Invariants:
- A new connection evicts the oldest pending or idle connection, never an active one. Clients that only hold connections
  open therefore cannot starve other clients.
- No connection keeps a file descriptor that `FileBudget` reserves for the rest of the peer.
"""

from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address
from itertools import islice, takewhile
from typing import Final

from quorate.node.admission.errors import ProblemError
from quorate.node.http.settings import HttpLimits
from quorate.node.system.open_files import open_file_limit


@dataclass(eq=False, slots=True)
class ConnectionSlot:
    """The limiter's record of one connection. `close` is the callback that the limiter uses to disconnect it."""

    address: str
    close: Callable[[ProblemError], object] = lambda _problem: None


class ConnectionLimiter:
    """Tracks open connections. Each one is in exactly one state: pending, reading, idle or busy."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        # These dicts are ordered, oldest first. A number is the time at which the deadline began.
        self._pending: dict[ConnectionSlot, float] = {}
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

    def admit(self, address: str, now: float, descriptor: int = 0) -> ConnectionSlot:
        """Register a new pending connection. Raise `ProblemError` if the server is full and none can be evicted."""
        if self.is_reserved(descriptor):
            self.rejected += 1
            raise TOO_MANY_FILES.with_traceback(None)
        group = address_group(address)
        same_address = self._by_address.get(group, {})
        if len(same_address) >= self._limits.connections_per_address:
            self._evict(next(iter(same_address)), TOO_MANY_PENDING)
        if len(self) >= self._limits.connections:
            oldest = self._oldest_evictable()
            if oldest is None:
                self.rejected += 1
                # This exception object is reused, so its traceback would otherwise grow with every rejection.
                raise TOO_MANY_CONNECTIONS.with_traceback(None)
            self._evict(oldest, TOO_MANY_CONNECTIONS)
        slot = ConnectionSlot(group)
        self._pending[slot] = now
        self._by_address.setdefault(group, {})[slot] = None
        return slot

    def is_reserved(self, descriptor: int) -> bool:
        """Return whether a descriptor number is reserved for purposes other than HTTP connections."""
        return descriptor >= self._limits.files.http_ceiling(open_file_limit())

    def free_descriptor(self) -> bool:
        """Evict the oldest pending or idle connection. Return False if there is none."""
        oldest = self._oldest_evictable()
        if oldest is not None:
            self._evict(oldest, TOO_MANY_FILES)
        return oldest is not None

    def _oldest_evictable(self) -> ConnectionSlot | None:
        return next(iter(self._pending), None) or next(iter(self._idle), None)

    def mark_established(self, slot: ConnectionSlot) -> None:
        """Exempt a connection from the stricter limits on pending connections."""
        if slot in self._pending:
            self.release(slot)
            self._busy.add(slot)

    def mark_reading(self, slot: ConnectionSlot, now: float) -> None:
        """Start the header deadline when an idle connection begins another request."""
        if slot in self._idle:
            del self._idle[slot]
            self._reading[slot] = now

    def mark_busy(self, slot: ConnectionSlot) -> None:
        """Record that a request's headers have arrived.

        The deadline for a new connection's first request keeps running until the body has arrived too.
        """
        if slot not in self._pending:
            self._idle.pop(slot, None)
            self._reading.pop(slot, None)
            self._busy.add(slot)

    def mark_idle(self, slot: ConnectionSlot) -> None:
        """Record that the response has been sent."""
        if slot in self._busy:
            self._busy.discard(slot)
            self._idle[slot] = None

    @property
    def has_deadlines(self) -> bool:
        return bool(self._pending or self._reading)

    def sweep(self, now: float) -> None:
        """Close the connections that have missed their deadline. The server calls this periodically."""
        pending = _find_expired(self._pending, now - self._limits.pre_auth_s)
        readers = _find_expired(self._reading, now - self._limits.head_s)
        for slot in (*pending, *readers):
            self.timed_out += 1
            self.release(slot)
            slot.close(REQUEST_TIMEOUT)

    def _evict(self, slot: ConnectionSlot, problem: ProblemError) -> None:
        self.evicted += 1
        self.release(slot)
        slot.close(problem)

    def release(self, slot: ConnectionSlot) -> None:
        if self._pending.pop(slot, None) is not None:
            same_address = self._by_address[slot.address]
            del same_address[slot]
            if not same_address:
                del self._by_address[slot.address]
        self._reading.pop(slot, None)
        self._idle.pop(slot, None)
        self._busy.discard(slot)


def _find_expired(started: dict[ConnectionSlot, float], before: float) -> list[ConnectionSlot]:
    """Return the connections whose start time is at or before `before`. The input must be sorted by start time.

    At most 256 are returned, so that closing them does not stall the event loop.
    """
    return list(takewhile(lambda slot: started[slot] <= before, islice(started, 256)))


def address_group(address: str) -> str:
    """Return the key for per-address limits: an IPv4 address, or the /64 network of an IPv6 address."""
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
    "too many connections from this address have not sent a request; the oldest one was closed",
    retry_after_s=1,
)
TOO_MANY_CONNECTIONS: Final = ProblemError(
    503, "too_many", "this peer has reached its connection limit; retry shortly or use another peer", retry_after_s=1
)
TOO_MANY_FILES: Final = ProblemError(
    503, "too_many", "this peer is close to its open-file limit; retry shortly or use another peer", retry_after_s=1
)
REQUEST_TIMEOUT: Final = ProblemError(
    408, "request_timeout", "timed out waiting for the complete request; send it without pauses"
)
