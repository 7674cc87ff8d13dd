"""Cluster-wide rate limiters, using the generic cell rate algorithm (ITU-T I.371).

Invariant: in any time interval, a limiter grants at most the permits that its rate allows for that interval, plus its
burst size. A limiter's only state is the time at which it will be fully refilled, and its record is deleted then.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.records.locks import LimiterRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, reject
from quorate.consensus.protocol.commands.rate_limiters import ReservePermits

MAX_LIMITERS = 100_000
US_PER_MS = 1_000
"""Limiters count in microseconds, because the interval between permits may be a fraction of a millisecond."""


def reserve_permits(store: Store, command: ReservePermits) -> Applied:
    """Reserve permits, and return the cluster monotonic time (ms) at which the caller may use them."""
    address = (command.namespace, command.name)
    known = store.limiters.records.get(address)
    if known is None and len(store.limiters.records) >= MAX_LIMITERS:
        return reject("too_many_limiters", limit=MAX_LIMITERS)
    if command.count > command.burst:
        return reject("too_many_permits.limiter", field="count", count=command.count, burst=command.burst)
    interval = -(-command.per_ms * US_PER_MS // command.rate)
    now = store.now.elapsed * US_PER_MS
    busy_until = max(now, 0 if known is None else known.busy_until) + command.count * interval
    wait = max(0, busy_until - command.burst * interval - now)
    wait_ms = -(-wait // US_PER_MS)
    if wait_ms > command.wait_ms:
        return reject("rate_limited", field="wait", name=command.name, wait_ms=wait_ms)
    if known is not None:
        store.limiters.drop(address)
        store.limiter_expiry.discard((known.busy_until, address))
    store.limiters.put(address, LimiterRecord(*address, busy_until))
    store.limiter_expiry.add((busy_until, address))
    return Done([str(store.now.elapsed + wait_ms)])


def expire_one(store: Store) -> bool:
    """Delete one rate limiter that has been idle long enough to refill completely. Return False if there is none."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    first = store.limiter_expiry.head[0]
    store.limiter_expiry.discard(first)
    store.limiters.drop(first[1])
    return True


def next_expiry(store: Store) -> int | None:
    """Return the cluster monotonic time (ms) at which the next rate limiter is fully refilled, or None."""
    expiry = store.limiter_expiry.head
    return -(-expiry[0][0] // US_PER_MS) if expiry else None


APPLY: dict[type, Callable[[Store, Any], Applied]] = {ReservePermits: reserve_permits}
