"""Detect whether a new wait would close a cycle in the wait-for graph.

A waiter needs either all holders of a resource to release it, or any one of them (semaphore permits). In the second
case a cycle is a deadlock only if every holder is blocked.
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
    waits = _reachable_waits(requester, request, waits_of)
    if (
        not any(requester in wait.holders for edges in waits.values() for wait in edges)
        and requester not in request.holders
    ):
        return []
    blocked = _blocked_by(requester, waits)
    first = _blocking_holder(request, blocked, requester)
    if first is None:
        return []
    cycle, party = [(requester, request.resource)], first
    while party != requester:
        resource, following = blocked[party]
        cycle.append((party, resource))
        party = following
    return cycle


def _reachable_waits(
    requester: P, request: WaitEdge[P], waits_of: Callable[[P], Iterable[WaitEdge[P]]]
) -> dict[P, list[WaitEdge[P]]]:
    """Collect the waits of every party that the requester would wait for, breadth first."""
    waits: dict[P, list[WaitEdge[P]]] = {}
    budget, following = SEARCH_LIMIT, list(request.holders)
    for party in following:  # The list grows during iteration.
        if party == requester or party in waits:
            continue
        waits[party] = list(waits_of(party))
        for wait in waits[party]:
            following.extend(wait.holders[:budget])
            budget -= min(budget, len(wait.holders))
    return waits


def _blocked_by(requester: P, waits: dict[P, list[WaitEdge[P]]]) -> dict[P, tuple[str, P]]:
    """Map each party that the requester blocks to its awaited resource and the next party in the chain."""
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
                    blocked[party], changed = (wait.resource, following), True
                    break
    return blocked


def _blocking_holder(wait: WaitEdge[P], blocked: dict[P, tuple[str, P]], requester: P) -> P | None:
    """Return a holder of the awaited resource that is the requester or is blocked by it, or None.

    Also return None if any one release would end the wait and some holder is not blocked.
    """
    stuck = [holder for holder in wait.holders if holder == requester or holder in blocked]
    if not stuck or (wait.any_release_suffices and len(stuck) < len(wait.holders)):
        return None
    return stuck[0]
