"""Placement strategies, which rank the peers that can run a task.

Peers are ordered for each task by rendezvous hashing (Thaler and Ravishankar, 1998), so when a peer joins or leaves,
only its share of the tasks moves. The `spread` strategy uses consistent hashing with bounded loads (Mirrokni, Thorup
and Zadimoghaddam, 2018): a task goes to the first peer in its hash order whose load, the number of attempts per worker,
is below a common bound. Most tasks therefore keep their peer when the state changes a little, so peers that plan at
slightly different log positions still agree.

Invariants:
- A strategy is a pure function of replicated state, so all peers compute the same ranking without communicating.
- A ranking is only a preference. Peers can safely use different strategies, because a claim is a compare-and-set.
- The number of satisfied `prefer` constraints takes precedence over the strategy's order.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from heapq import heapify, heapreplace
from itertools import takewhile
from operator import eq
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.scheduling.model.task import TaskId
from quorate.scheduling.placement.constraints import REGION
from quorate.scheduling.placement.score import Candidate, PlacementRequest, Weights, preferences_met, score_candidates


def affinity(task: TaskId, peer: str) -> int:
    """Return the pseudo-random rendezvous weight of a peer for a task."""
    return xxh3_64_intdigest(f"{task}/{peer}".encode())


def by_affinity(task: TaskId, peers: Iterable[str]) -> tuple[str, ...]:
    """Sort peers by descending affinity for the task."""
    return tuple(sorted(peers, key=partial(affinity, task), reverse=True))


def load_bound(peers: Iterable[tuple[int, int]], tasks: int) -> float:
    """Return the highest load at which a peer still gets a task, if each task goes to the least loaded peer.

    Args:
        peers: The number of attempts and the number of workers of each peer.
        tasks: The number of tasks to distribute.
    """
    heap = [(running / workers, running, workers) for running, workers in peers if workers > 0]
    if not heap:
        return 0.0
    heapify(heap)
    for _ in range(tasks - 1):
        _, running, workers = heap[0]
        heapreplace(heap, ((running + 1) / workers, running + 1, workers))
    return heap[0][0]


SPREAD: Final = "spread"
GEOGRAPHIC: Final = "geographic"

Strategy = Callable[[PlacementRequest, Sequence[Candidate], Weights], Iterable[str]]
"""Returns peer IDs, best first. Omitted candidates are ranked last."""


class PlacementPolicy(msgspec.Struct, frozen=True):
    """A peer's placement settings: the default strategy, the score weights and the installed plugins."""

    default: str = SPREAD
    weights: Weights = Weights()
    plugins: dict[str, Strategy] = {}
    """Strategies loaded from plugins, by name."""

    def has_strategy(self, strategy: str) -> bool:
        return strategy in self.plugins or strategy in BUILT_IN

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(sorted(BUILT_IN.keys() | self.plugins.keys()))

    def rank(self, strategy: str, request: PlacementRequest, candidates: Sequence[Candidate]) -> tuple[str, ...]:
        """Return all candidates, best first. `strategy` must be available on this peer."""
        if strategy in self.plugins:
            ordered = _rank_with_plugin(self.plugins[strategy], request, candidates, self.weights)
        else:
            ordered = list(BUILT_IN[strategy](request, candidates, self.weights))
        if not request.prefer:
            return tuple(ordered)
        met = {candidate.peer: preferences_met(request, candidate) for candidate in candidates}
        return tuple(sorted(ordered, key=lambda peer: -met[peer]))


def _rank_with_plugin(
    strategy: Strategy, request: PlacementRequest, candidates: Sequence[Candidate], weights: Weights
) -> list[str]:
    """Rank the candidate peers with a plugin, and return each peer exactly once.

    Peers that the plugin omits come last. If the plugin raises an exception, the `spread` strategy is used instead.
    """
    peers = list(spread(request, candidates, weights))
    try:
        ranked = [peer for peer in dict.fromkeys(strategy(request, candidates, weights)) if peer in peers]
    except Exception:  # noqa: BLE001  # Placement is advisory, so a bug in a plugin must not stop the peer.
        return peers
    return [*ranked, *(peer for peer in peers if peer not in ranked)]


def spread(request: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """Distribute tasks evenly by rendezvous hashing."""
    return _rank_by(request, candidates, lambda _: 0)


def round_robin(request: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """Assign consecutively submitted tasks to the peers in turn."""
    peers = sorted(candidate.peer for candidate in candidates)
    first = request.seq % len(peers) if peers else 0
    return peers[first:] + peers[:first]


def load(request: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """Prefer the peer with the lowest combined slot and CPU utilization."""
    return _rank_by(
        request, candidates, lambda peer: (peer.running / peer.slots if peer.slots else 1.0) + peer.load.cpu / 1000
    )


def capability(request: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> Iterable[str]:
    """Prefer the peer with the highest placement score."""
    scores = score_candidates(request, candidates, weights)
    return _rank_by(request, candidates, lambda candidate: -scores[candidate.peer].total)


def geographic(request: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    """Prefer peers near the region that the task prefers or requires.

    If the task names no region, use the region of the peer that received the submission.
    """
    regions = [each for each in request.prefer + request.where if each.attribute == REGION]
    target = next((each.values[0] for each in regions if each.operator in ("=", "in")), request.origin)
    return _rank_by(request, candidates, lambda candidate: -region_similarity(target, candidate.region))


def cost(request: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> Iterable[str]:
    """Prefer the cheapest peer, and break ties by placement score."""
    scores = score_candidates(request, candidates, weights)
    return _rank_by(request, candidates, lambda candidate: (candidate.cost, -scores[candidate.peer].total))


def region_similarity(first: str, second: str) -> float:
    """Compare region names by their common prefix, from 0 (unrelated or empty) to 1 (equal).

    For example, `eu-west-1` is closer to `eu-west-2` than to `eu-north-1`.
    """
    if not first or not second:
        return 0.0
    first_parts = re.split(r"[-._]", first)
    second_parts = re.split(r"[-._]", second)
    shared = sum(takewhile(bool, map(eq, first_parts, second_parts)))
    return shared / max(len(first_parts), len(second_parts))


def _rank_by(
    request: PlacementRequest, candidates: Sequence[Candidate], key: Callable[[Candidate], object]
) -> list[str]:
    """Sort peers by `key`.

    Break ties with a hash of the task and peer IDs, to spread tasks over equally good peers.
    """
    order = [((key(candidate), -affinity(request.id, candidate.peer), candidate.peer)) for candidate in candidates]
    return [peer for _, _, peer in sorted(order)]


BUILT_IN: Final[Mapping[str, Strategy]] = {
    SPREAD: spread,
    "round-robin": round_robin,
    "load": load,
    "capability": capability,
    GEOGRAPHIC: geographic,
    "cost": cost,
}
