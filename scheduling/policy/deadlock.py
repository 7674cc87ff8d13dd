"""Detect whether waiting for a lock or semaphore would cause a deadlock, by searching the wait-for graph.

A lock waiter needs all holders to release the lock, so any cycle is a deadlock. A semaphore waiter needs only one
holder to release a permit, so a cycle is a deadlock only if every holder is blocked.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Generic, NamedTuple, TypeVar

P = TypeVar("P", bound=Hashable)
SEARCH_LIMIT = 1_000
"""Maximum number of holders examined per search and per resource. Cycles beyond this limit are not detected."""


class WaitEdge(NamedTuple, Generic[P]):
    resource: str
    holders: Sequence[P]
    """At most `SEARCH_LIMIT` holders of the resource."""
    any_release_suffices: bool
    """Whether the wait ends as soon as any one holder releases the resource."""


def find_deadlock(
    requester: P, request: WaitEdge[P], waits_of: Callable[[P], Iterable[WaitEdge[P]]]
) -> list[tuple[P, str]]:
    """Return the cycle that `request` would create, or an empty list.

    Each element is a party and the resource that it waits for, starting with `requester`.
    """
    blocked = _blocked_by(requester, _reachable_waits(requester, request, waits_of))
    if (party := _blocking_holder(request, blocked, requester)) is None:
        return []
    cycle = [(requester, request.resource)]
    while party != requester:
        resource, following = blocked[party]
        cycle.append((party, resource))
        party = following
    return cycle


def _reachable_waits(
    requester: P, request: WaitEdge[P], waits_of: Callable[[P], Iterable[WaitEdge[P]]]
) -> dict[P, list[WaitEdge[P]]]:
    """Find the lock owners that the requester would wait for, directly or indirectly, and what each is waiting for."""
    waits: dict[P, list[WaitEdge[P]]] = {}
    budget = SEARCH_LIMIT
    following = list(request.holders)
    for party in following:  # The list grows during iteration.
        if party == requester or party in waits:
            continue
        waits[party] = list(waits_of(party))
        for wait in waits[party]:
            following.extend(wait.holders[:budget])
            budget -= min(budget, len(wait.holders))
    return waits


def _blocked_by(requester: P, waits: dict[P, list[WaitEdge[P]]]) -> dict[P, tuple[str, P]]:
    """Find the lock owners that are waiting for the requester, directly or indirectly.

    Map each of them to the resource that it waits for and to the holder of that resource that blocks it.
    """
    blocked: dict[P, tuple[str, P]] = {}
    changed = True
    while changed:
        changed = False
        for party in reversed(waits):
            if party in blocked:
                continue
            for wait in waits[party]:
                following = _blocking_holder(wait, blocked, requester)
                if following is not None:
                    blocked[party] = (wait.resource, following)
                    changed = True
                    break
    return blocked


def _blocking_holder(wait: WaitEdge[P], blocked: dict[P, tuple[str, P]], requester: P) -> P | None:
    """Return a holder that keeps `wait` from ending for as long as the requester is blocked, or None.

    Such a holder is the requester itself or an owner that waits for the requester. For a semaphore, one release is
    enough to end the wait, so a holder is returned only if all holders are stuck in this way.
    """
    stuck = [holder for holder in wait.holders if holder == requester or holder in blocked]
    if not stuck or (wait.any_release_suffices and len(stuck) < len(wait.holders)):
        return None
    return stuck[0]
