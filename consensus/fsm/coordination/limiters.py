"""Rate limiters: so many deeds in a span, for everybody together.

Law: between any two moments no more is let through than the rate gives for the time between them, and one burst. One
number per limiter is remembered (the generic cell rate algorithm, ITU-T I.371), and only while it matters.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.records.locks import LimiterRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused
from quorate.consensus.protocol.commands.rate_limiters import ReservePermits

MAX_LIMITERS = 100_000
US_PER_MS = 1_000
"""Of a millisecond: an interval between two deeds need not be a whole number of them."""


def reserve_permits(store: Store, command: ReservePermits) -> Applied:
    address = (command.namespace, command.name)
    known = store.limiters.records.get(address)
    if known is None and len(store.limiters.records) >= MAX_LIMITERS:
        return Refused("too_many_limiters", f"there are {MAX_LIMITERS:,} busy rate limiters already")
    if command.count > command.burst:
        detail = f"{command.count} at once never fit into a burst of {command.burst}; ask for fewer, or allow more"
        return Refused("too_much", detail, "count")
    interval = -(-command.per_ms * US_PER_MS // command.rate)
    now = store.now.elapsed * US_PER_MS
    busy_until = max(now, 0 if known is None else known.busy_until) + command.count * interval
    wait = max(0, busy_until - command.burst * interval - now)
    wait_ms = -(-wait // US_PER_MS)
    if wait_ms > command.wait_ms:
        return Refused("too_fast", str(wait_ms), "wait")
    if known is not None:
        store.limiters.drop(address)
        store.limiter_expiry.discard((known.busy_until, address))
    store.limiters.put(address, LimiterRecord(*address, busy_until))
    store.limiter_expiry.add((busy_until, address))
    return Done([str(store.now.elapsed + wait_ms)])


def expire_one(store: Store) -> bool:
    """One that everybody may use again as if nobody ever had."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    first = store.limiter_expiry.head[0]
    store.limiter_expiry.discard(first)
    store.limiters.drop(first[1])
    return True


def next_expiry(store: Store) -> int | None:
    """Elapsed ms."""
    limiting = store.limiter_expiry.head
    return -(-limiting[0][0] // US_PER_MS) if limiting else None


APPLY: dict[type, Callable[[Store, Any], Applied]] = {ReservePermits: reserve_permits}
