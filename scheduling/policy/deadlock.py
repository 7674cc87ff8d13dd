"""Finding the circle that a new wait would close.

Law: parties are known by what they hold and wait for, nothing else. Whoever waits for one thing with several holders
needs all of them gone, or only one (permits of a semaphore): a circle through some of the latter is none, because the
others may still let go.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Generic, NamedTuple, TypeVar

P = TypeVar("P", bound=Hashable)
SEARCH_LIMIT = 1_000
"""Holders looked at for one new wait, and of any one thing; a circle that lies beyond is not seen."""


class WaitEdge(NamedTuple, Generic[P]):
    resource: str
    holders: Sequence[P]
    """No more than `REACH` of them."""
    any_release_suffices: bool
    """Whether one holder that lets go is enough."""


def find_deadlock(
    asking: P, wanted: WaitEdge[P], waits_of: Callable[[P], Iterable[WaitEdge[P]]]
) -> list[tuple[P, str]]:
    """The parties that would wait for each other if `asking` waited for `wanted`, each with what it waits for, `asking`
    first; [] if there is no such circle."""
    waits = _reachable_waits(asking, wanted, waits_of)
    if not any(asking in wait.holders for each in waits.values() for wait in each) and asking not in wanted.holders:
        return []
    towards = _blocked_by(asking, waits)
    first = _blocking_holder(wanted, towards, asking)
    if first is None:
        return []
    found, party = [(asking, wanted.resource)], first
    while party != asking:
        what, following = towards[party]
        found.append((party, what))
        party = following
    return found


def _reachable_waits(
    asking: P, wanted: WaitEdge[P], waits_of: Callable[[P], Iterable[WaitEdge[P]]]
) -> dict[P, list[WaitEdge[P]]]:
    """What everybody waits for that `asking` would wait for, near ones first."""
    waits: dict[P, list[WaitEdge[P]]] = {}
    left, following = SEARCH_LIMIT, list(wanted.holders)
    for party in following:  # grows while it is gone through
        if party == asking or party in waits:
            continue
        waits[party] = list(waits_of(party))
        for wait in waits[party]:
            following.extend(wait.holders[:left])
            left -= min(left, len(wait.holders))
    return waits


def _blocked_by(asking: P, waits: dict[P, list[WaitEdge[P]]]) -> dict[P, tuple[str, P]]:
    """Those that cannot go on before `asking` does: what each waits for, and the next on the way to `asking`."""
    towards: dict[P, tuple[str, P]] = {}
    changed = True
    while changed:
        changed = False
        for party in reversed(waits):
            if party in towards:
                continue
            for wait in waits[party]:
                following = _blocking_holder(wait, towards, asking)
                if following is not None:
                    towards[party], changed = (wait.resource, following), True
                    break
    return towards


def _blocking_holder(wait: WaitEdge[P], towards: dict[P, tuple[str, P]], asking: P) -> P | None:
    """A holder through which `wait` leads to `asking`, if nobody else can end it."""
    stuck = [holder for holder in wait.holders if holder == asking or holder in towards]
    if not stuck or (wait.any_release_suffices and len(stuck) < len(wait.holders)):
        return None
    return stuck[0]
