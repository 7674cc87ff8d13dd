"""Count the slots of each peer separately for sync and async handlers, which have separate concurrency limits.

Invariant: the counts are derived from the running attempts and only guide placement. A claim is checked against the
peer's total number of slots, and the peer enforces the two limits itself.
"""

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from quorate.consensus.fsm.records.core import PeerSession
    from quorate.consensus.fsm.store.store import Store


class SlotUsage(NamedTuple):
    """The slots of one peer for either sync or async handlers."""

    running: int
    free: int
    """The number of further attempts that the peer can hold, including those that it would prefetch."""
    workers: int
    """The number of attempts that the peer can execute at the same time."""

    @property
    def total(self) -> int:
        return max(0, self.running + self.free)


def is_async(store: "Store", handler: str, peer: str) -> bool:
    """Return whether attempts of a handler use a peer's async slots. With process isolation, they do not."""
    record = store.handlers.records.get(handler)
    declaration = None if record is None else record.declaration_on(peer)
    return declaration is not None and declaration.is_async and declaration.isolation != "process"


def slot_usage(store: "Store", session: "PeerSession", for_async: bool) -> SlotUsage:
    """Return a peer's slots for async handlers or for sync handlers.

    If the peer advertises no separate async limit, both kinds share all of its slots.
    """
    info, running, limit = session.info, session.running, session.slots
    if info.async_slots:
        attempts = store.resource_usage.attempts.items()
        running_async = sum([n for (peer, name), n in attempts if peer == session.peer and is_async(store, name, peer)])
        async_limit = min(info.async_slots, limit)
        running, limit = (running_async, async_limit) if for_async else (running - running_async, limit - async_limit)
    workers = min(info.threads, limit) if info.threads and not for_async else limit
    return SlotUsage(running, min(limit - running, session.slots - session.running), workers)


def slot_usage_for(store: "Store", session: "PeerSession", handler: str) -> SlotUsage:
    """Return the slots of a peer that attempts of `handler` use."""
    return slot_usage(store, session, is_async(store, handler, session.peer))
