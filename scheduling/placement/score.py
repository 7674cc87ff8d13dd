"""Describe the peers that can run a task, and score how well each suits it, from 0 to 1.

The score uses only replicated state.

By default the score is 0.5 * capability + 0.3 * performance + 0.2 * availability. Each part is between 0 and 1.

Capability is 80% the share of satisfied `prefer` constraints. The other 20% favors peers with few features that the
task does not need, which keeps specialized peers free.

Performance is the mean of the peer's success rate and its speed relative to the fastest candidate.

Availability is the smallest free fraction among the peer's slots and the resources that the task requires.

Invariant: all inputs except the load come from replicated state and are the same on every peer. The leader passes on
each peer's load once per second, so peers can briefly disagree about it. A ranking is only advisory. The claim in the
Raft log decides which peer runs the task.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.types import Ms, TaskId
from quorate.scheduling.placement.constraints import CAPABILITY, satisfies
from quorate.scheduling.placement.resources import CPU, MEMORY

Permille = Annotated[int, msgspec.Meta(ge=0, le=1_000)]


class PeerLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The load that a peer reports every second. Attempt statistics cover roughly the last minute."""

    cpu: Permille = 0
    """CPU usage of the whole host, in thousandths."""
    memory: Permille = 0
    """Memory usage of the whole host, in thousandths."""
    per_minute: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)] = 0
    """Attempts finished per minute."""
    failed: Permille = 0
    """Share of finished attempts that raised a handler error, in thousandths."""
    mean_ms: Ms = 0
    """Mean run time of finished attempts, or 0 if there are none."""
    leader_rtt_ms: Ms = 0
    """The shortest recent round trip to the Raft leader, or 0 on the leader and before the first measurement."""


class PlacementRequest(msgspec.Struct, frozen=True):
    """The properties of a task that affect placement.

    Amounts in `requires` are in thousandths of a unit. `origin` is the region of the peer that accepted the task.
    """

    id: TaskId
    seq: int
    handler: str
    namespace: str
    queue: str
    priority: int
    requires: dict[str, int]
    where: tuple[Constraint, ...]
    prefer: tuple[Constraint, ...]
    origin: str


class Candidate(msgspec.Struct, frozen=True):
    """A peer that has the handler, satisfies the `where` constraints and has enough total resources for the task.

    The resources may currently be in use. Resource amounts and `cost` are in thousandths of a unit.
    """

    peer: str
    region: str
    capabilities: tuple[str, ...]
    labels: dict[str, str]
    resources: dict[str, int]
    free: dict[str, int]
    """Resources not held by running attempts."""
    cost: int
    slots: int
    running: int
    load: PeerLoad


PREFERENCE_WEIGHT = 0.8
COMMON_RESOURCES = frozenset({CPU, MEMORY})
"""Resources that every host has. They are ignored when the score tries to keep peers with rare resources free."""


Weight = Annotated[float, Meta(ge=0, le=1_000_000, description="a number from 0 to 1,000,000")]


class Weights(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Relative weights of the components of a peer's placement score."""

    capability: Weight = 0.5
    """Weight of how well the peer matches the task's preferences."""
    performance: Weight = 0.3
    """Weight of the peer's success rate and speed."""
    availability: Weight = 0.2
    """Weight of the peer's free capacity."""


class Score(msgspec.Struct, frozen=True):
    total: float
    capability: float
    performance: float
    availability: float


def score_candidates(request: PlacementRequest, candidates: Sequence[Candidate], weights: Weights) -> dict[str, Score]:
    """Return the score of each candidate by peer ID. The weights are normalized to sum to 1."""
    whole = weights.capability + weights.performance + weights.availability
    means = [candidate.load.mean_ms for candidate in candidates if candidate.load.mean_ms]
    fastest_ms = min(means, default=0)
    scores: dict[str, Score] = {}
    for candidate in candidates:
        capability = _capability(request, candidate)
        performance = _performance(candidate, fastest_ms)
        availability = _availability(request.requires, candidate)
        total = (
            weights.capability * capability + weights.performance * performance + weights.availability * availability
        ) / whole
        scores[candidate.peer] = Score(total, capability, performance, availability)
    return scores


def preferences_met(request: PlacementRequest, candidate: Candidate) -> int:
    return sum(satisfies(candidate.peer, candidate, preference) for preference in request.prefer)


def _capability(request: PlacementRequest, candidate: Candidate) -> float:
    share = preferences_met(request, candidate) / len(request.prefer) if request.prefer else 1.0
    constraints = request.where + request.prefer
    requested = {value for each in constraints if each.attribute == CAPABILITY for value in each.values}
    rare = {name for name, amount in candidate.resources.items() if amount and name not in COMMON_RESOURCES}
    unused = len(set(candidate.capabilities) - requested) + len(rare - request.requires.keys())
    return PREFERENCE_WEIGHT * share + (1.0 - PREFERENCE_WEIGHT) / (1 + unused)


def _performance(candidate: Candidate, fastest_ms: int) -> float:
    load = candidate.load
    speed = fastest_ms / load.mean_ms if load.mean_ms else 1.0
    return 0.5 * (1.0 - load.failed / 1000) + 0.5 * speed


def _availability(requires: Mapping[str, int], candidate: Candidate) -> float:
    shares = [_share(candidate.slots - candidate.running, candidate.slots)]
    shares += [_share(candidate.free.get(name, 0), candidate.resources.get(name, 0)) for name in requires]
    return min(shares)


def _share(free: int, whole: int) -> float:
    return max(0, free) / whole if whole > 0 else 0.0
