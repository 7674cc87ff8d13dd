"""A custom placement strategy.

A package registers it as an entry point in its pyproject.toml:

    [project.entry-points."quorate.strategies"]
    warm-cache = "examples.guide.plugins:warm_cache"
"""

from collections.abc import Iterable, Sequence

from quorate.plugins import Candidate, PlacementRequest, Weights, score_candidates


def warm_cache(request: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> Iterable[str]:
    """Prefer peers whose `cache` label lists the task's queue, and break ties by the built-in placement score."""
    scores = score_candidates(request, candidates, weights)

    def sort_key(candidate: Candidate) -> tuple[bool, float, str]:
        is_warm = request.queue in candidate.labels.get("cache", "").split(",")
        return not is_warm, -scores[candidate.peer].total, candidate.peer

    return [candidate.peer for candidate in sorted(candidates, key=sort_key)]
