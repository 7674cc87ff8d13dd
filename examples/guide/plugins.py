"""A placement strategy of one's own: `docs/guide/plugins.md` explains it.

Offered by a package so, in its pyproject.toml:

    [project.entry-points."quorate.strategies"]
    warm-cache = "examples.guide.plugins:warm_cache"
"""

from collections.abc import Iterable, Sequence

from quorate.scheduling.placement.candidate import Candidate, PlacementRequest
from quorate.scheduling.placement.score import Weights, score_candidates


def warm_cache(wanted: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> Iterable[str]:
    """Peers whose label `cache` names the task's queue first; among these, and among the others, the best score."""
    found = score_candidates(wanted, candidates, weights)

    def place(candidate: Candidate) -> tuple[bool, float, str]:
        is_warm = wanted.queue in candidate.labels.get("cache", "").split(",")
        return not is_warm, -found[candidate.peer].total, candidate.peer

    return [candidate.peer for candidate in sorted(candidates, key=place)]
