"""How good a place a peer is for a task: 0 (not at all) to 1.

Law: score = 0.5 capability + 0.3 performance + 0.2 availability, unless the cluster file weighs otherwise; each part is
from 0 to 1 and comes from replicated data only.
- capability: the share of the wishes (`prefer`) that it meets, for 0.8; for 0.2 how little it has that the task does
  not ask for, so that the peer with the rare thing stays free for those that need it.
- performance: half the share of its attempts that did not fail, half its speed: the least mean run time among the
  candidates over its own.
- availability: the least of its free places and free resources that the task asks for, as shares of what it has.
"""

from collections.abc import Mapping, Sequence

import msgspec

from quorate.scheduling.placement.candidate import Candidate, PlacementRequest
from quorate.scheduling.placement.constraints import CAPABILITY, satisfies
from quorate.scheduling.placement.resources import CPU, MEMORY

PREFERENCE_WEIGHT = 0.8
COMMON_RESOURCES = frozenset({CPU, MEMORY})
"""Every machine has these: they make no peer special."""


class Weights(msgspec.Struct, frozen=True):
    capability: float = 0.5
    performance: float = 0.3
    availability: float = 0.2


class Score(msgspec.Struct, frozen=True):
    total: float
    capability: float
    performance: float
    availability: float


def score_candidates(wanted: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> dict[str, Score]:
    """By peer. The weights count by their shares of their sum."""
    whole = weights.capability + weights.performance + weights.availability
    means = [candidate.load.mean_ms for candidate in candidates if candidate.load.mean_ms]
    least_mean_ms = min(means, default=0)
    found: dict[str, Score] = {}
    for candidate in candidates:
        capability = _capability(wanted, candidate)
        performance = _performance(candidate, least_mean_ms)
        availability = _availability(wanted.requires, candidate)
        total = (
            weights.capability * capability + weights.performance * performance + weights.availability * availability
        ) / whole
        found[candidate.peer] = Score(total, capability, performance, availability)
    return found


def preferences_met(wanted: PlacementRequest, candidate: Candidate) -> int:
    return sum(satisfies(candidate.peer, candidate, wish) for wish in wanted.prefer)


def _capability(wanted: PlacementRequest, candidate: Candidate) -> float:
    share = preferences_met(wanted, candidate) / len(wanted.prefer) if wanted.prefer else 1.0
    return PREFERENCE_WEIGHT * share + (1.0 - PREFERENCE_WEIGHT) / (1 + _count_unused_features(wanted, candidate))


def _count_unused_features(wanted: PlacementRequest, candidate: Candidate) -> int:
    """How many capabilities and rare resources of the peer the task says nothing of."""
    asked = {value for one in (*wanted.where, *wanted.prefer) if one.attribute == CAPABILITY for value in one.values}
    rare = {name for name, amount in candidate.resources.items() if amount and name not in COMMON_RESOURCES}
    return len(set(candidate.capabilities) - asked) + len(rare - wanted.requires.keys())


def _performance(candidate: Candidate, least_mean_ms: int) -> float:
    load = candidate.load
    speed = least_mean_ms / load.mean_ms if load.mean_ms else 1.0
    return 0.5 * (1.0 - load.failed / 1000) + 0.5 * speed


def _availability(requires: Mapping[str, int], candidate: Candidate) -> float:
    shares = [_share(candidate.slots - candidate.running, candidate.slots)]
    shares += [_share(candidate.free.get(name, 0), candidate.resources.get(name, 0)) for name in requires]
    return min(shares)


def _share(free: int, whole: int) -> float:
    return max(0, free) / whole if whole > 0 else 0.0
