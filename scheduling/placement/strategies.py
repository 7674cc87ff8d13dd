"""Strategies: in which order peers should be offered a task.

Law: a strategy is a pure function of the task and the candidates, all from the replicated state; it says who comes
first, never who may. Two peers with different strategies are harmless, because the claim is a compare-and-set. Wishes
(`prefer`) come before any strategy: who meets more of them comes first.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from quorate.scheduling.placement.affinity import affinity
from quorate.scheduling.placement.candidate import Candidate, PlacementRequest
from quorate.scheduling.placement.constraints import REGION
from quorate.scheduling.placement.score import Weights, preferences_met, score_candidates

SPREAD: Final = "spread"
GEOGRAPHIC: Final = "geographic"

Strategy = Callable[[PlacementRequest, Sequence[Candidate], Weights], Iterable[str]]
"""The ids of the candidates, best first. Those it does not name come after those it does."""


class PlacementPolicy(msgspec.Struct, frozen=True):
    """How a peer places tasks: the strategy of those that name none, the weights of the score, and all strategies it
    knows by name."""

    default: str = SPREAD
    weights: Weights = Weights()
    plugins: dict[str, Strategy] = {}
    """From plug-ins, beside the built-in ones."""

    def has_strategy(self, strategy: str) -> bool:
        return strategy in self.plugins or strategy in BUILT_IN

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(sorted(BUILT_IN.keys() | self.plugins.keys()))

    def rank(self, strategy: str, wanted: PlacementRequest, candidates: Sequence[Candidate]) -> tuple[str, ...]:
        """All of the candidates, best first. `strategy`: one that is known here."""
        if strategy in self.plugins:
            ordered = _rank_with_plugin(self.plugins[strategy], wanted, candidates, self.weights)
        else:
            ordered = list(BUILT_IN[strategy](wanted, candidates, self.weights))
        if not wanted.prefer:
            return tuple(ordered)
        met = {candidate.peer: preferences_met(wanted, candidate) for candidate in candidates}
        return tuple(sorted(ordered, key=lambda peer: -met[peer]))


def _rank_with_plugin(
    strategy: Strategy, wanted: PlacementRequest, candidates: Sequence[Candidate], weights: Weights
) -> list[str]:
    """Whatever foreign code says or raises: every candidate once."""
    peers = list(spread(wanted, candidates, weights))
    try:
        said = [peer for peer in dict.fromkeys(strategy(wanted, candidates, weights)) if peer in peers]
    except Exception:  # noqa: BLE001  # foreign code: its bug must not stop a peer, and placement is only advice
        return peers
    return [*said, *(peer for peer in peers if peer not in said)]


def spread(wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """Evenly by chance that all peers share: rendezvous hashing."""
    return _rank_by(wanted, candidates, lambda _: 0)


def round_robin(wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """In turn, by order of acceptance."""
    peers = sorted(candidate.peer for candidate in candidates)
    first = wanted.seq % len(peers) if peers else 0
    return peers[first:] + peers[:first]


def load(wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """The least busy: by the share of its places taken, and of its machine's processors."""

    def taken(candidate: Candidate) -> float:
        places = candidate.running / candidate.slots if candidate.slots else 1.0
        return places + candidate.load.cpu / 1000

    return _rank_by(wanted, candidates, taken)


def capability(wanted: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> Iterable[str]:
    """The best score, in which what the peer is capable of weighs most."""
    found = score_candidates(wanted, candidates, weights)
    return _rank_by(wanted, candidates, lambda candidate: -found[candidate.peer].total)


def geographic(wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """The nearest: of the region the task wishes or demands, else of the peer that took it in."""
    home = _target_region(wanted)
    return _rank_by(wanted, candidates, lambda candidate: -region_similarity(home, candidate.region))


def cost(wanted: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> Iterable[str]:
    """The cheapest; of equally cheap ones the best score."""
    found = score_candidates(wanted, candidates, weights)
    return _rank_by(wanted, candidates, lambda candidate: (candidate.cost, -found[candidate.peer].total))


def _target_region(wanted: PlacementRequest) -> str:
    for one in (*wanted.prefer, *wanted.where):
        if one.attribute == REGION and one.operator in ("=", "in"):
            return one.values[0]
    return wanted.origin


def region_similarity(one: str, other: str) -> float:
    """Of two regions, by the parts of their names: `eu-west-1` is nearer to `eu-west-2` than to `eu-north-1`, and that
    nearer than `us-east-1`. 1 for the same, 0 for nothing in common or no name."""
    if not one or not other:
        return 0.0
    ours, theirs = re.split(r"[-._]", one), re.split(r"[-._]", other)
    shared = 0
    for mine, its in zip(ours, theirs, strict=False):
        if mine != its:
            break
        shared += 1
    return shared / max(len(ours), len(theirs))


def _rank_by(
    wanted: PlacementRequest, candidates: Sequence[Candidate], key: Callable[[Candidate], object]
) -> list[str]:
    """By key, among equals by affinity: so equal peers share the tasks."""
    order = [((key(candidate), -affinity(wanted.id, candidate.peer), candidate.peer)) for candidate in candidates]
    return [peer for _, _, peer in sorted(order)]


BUILT_IN: Final[Mapping[str, Strategy]] = {
    SPREAD: spread,
    "round-robin": round_robin,
    "load": load,
    "capability": capability,
    GEOGRAPHIC: geographic,
    "cost": cost,
}
