"""Compare the built-in placement strategies with reference models."""

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.placement.score import Candidate, PeerLoad, PlacementRequest, Weights, score_candidates
from quorate.scheduling.placement.strategies import BUILT_IN, PlacementPolicy, by_affinity, region_similarity

LOADS = st.builds(
    PeerLoad, cpu=st.integers(0, 1000), failed=st.integers(0, 1000), mean_ms=st.sampled_from([0, 10, 200])
)
REGIONS = ["", "eu-west-1", "eu-west-2", "us-east-1"]
AMOUNTS = st.dictionaries(st.sampled_from(["cpu", "gpu"]), st.sampled_from([1000, 4000]))


@st.composite
def candidates(draw: st.DrawFn) -> list[Candidate]:
    found = []
    for peer in draw(st.lists(st.sampled_from("abcdef"), min_size=1, unique=True)):
        resources = draw(AMOUNTS)
        found.append(
            Candidate(
                peer=peer,
                region=draw(st.sampled_from(REGIONS)),
                capabilities=tuple(draw(st.sets(st.sampled_from(["disk", "gpu", "net"])))),
                labels={},
                resources=resources,
                free={name: draw(st.integers(-1000, amount)) for name, amount in resources.items()},
                cost=draw(st.sampled_from([0, 1000, 2500])),
                slots=draw(st.integers(0, 8)),
                running=draw(st.integers(0, 8)),
                load=draw(LOADS),
            )
        )
    return found


REQUESTS = st.builds(
    PlacementRequest,
    id=st.builds(ulid.make, st.integers(0, 1 << 40), st.integers(0, 1 << 79)),
    seq=st.integers(1, 1_000),
    handler=st.just("h"),
    namespace=st.just("default"),
    queue=st.just("default"),
    priority=st.just(0),
    requires=AMOUNTS,
    where=st.just((Constraint("capability", "=", ("disk",)),)),
    prefer=st.lists(
        st.sampled_from([Constraint("region", "=", ("eu-west-1",)), Constraint("capability", "=", ("gpu",))]),
        unique=True,
    ).map(tuple),
    origin=st.sampled_from(REGIONS),
)
WEIGHTS = st.builds(Weights, *[st.sampled_from([0.1, 0.5, 3.0])] * 3)


def naive_score(request: PlacementRequest, candidate: Candidate, peers: Sequence[Candidate], weights: Weights) -> float:
    """Compute the score directly from the documented formula."""
    satisfied = [
        candidate.region == "eu-west-1" if preference.attribute == "region" else "gpu" in candidate.capabilities
        for preference in request.prefer
    ]
    requested = {"disk"} | {"gpu" for preference in request.prefer if preference.attribute == "capability"}
    unused = [name for name in candidate.capabilities if name not in requested]
    unused += ["resource gpu"] if "gpu" in candidate.resources and "gpu" not in request.requires else []
    capability = 0.8 * (sum(satisfied) / len(satisfied) if satisfied else 1) + 0.2 / (1 + len(unused))
    fastest = min([item.load.mean_ms for item in peers if item.load.mean_ms], default=0)
    speed = fastest / candidate.load.mean_ms if candidate.load.mean_ms else 1
    performance = (1 - candidate.load.failed / 1000) / 2 + speed / 2
    shares = [(candidate.slots - candidate.running) / candidate.slots if candidate.slots else 0]
    whole = candidate.resources
    shares += [candidate.free[name] / whole[name] if name in whole else 0 for name in request.requires]
    availability = max(0, min(shares))
    weighted = weights.capability * capability + weights.performance * performance + weights.availability * availability
    return weighted / (weights.capability + weights.performance + weights.availability)


@given(REQUESTS, candidates(), WEIGHTS)
def test_score_matches_documented_formula(request: PlacementRequest, peers: list[Candidate], weights: Weights) -> None:
    found = score_candidates(request, peers, weights)
    for candidate in peers:
        score = found[candidate.peer]
        assert score.total == pytest.approx(naive_score(request, candidate, peers, weights))
        assert all(0 <= part <= 1 for part in msgspec.structs.astuple(score))


@given(REQUESTS, candidates(), st.sampled_from(sorted(BUILT_IN)))
def test_ranking_is_complete_and_independent_of_input_order(
    request: PlacementRequest, peers: list[Candidate], strategy: str
) -> None:
    ranked = PlacementPolicy().rank(strategy, request, peers)
    assert sorted(ranked) == sorted(candidate.peer for candidate in peers)
    assert PlacementPolicy().rank(strategy, request, peers[::-1]) == ranked


@given(REQUESTS, candidates(), WEIGHTS)
def test_each_strategy_sorts_by_its_criterion(
    request: PlacementRequest, peers: list[Candidate], weights: Weights
) -> None:
    request = msgspec.structs.replace(request, prefer=())
    by_id = {candidate.peer: candidate for candidate in peers}
    policy = PlacementPolicy(weights=weights)

    def along(strategy: str) -> list[Candidate]:
        return [by_id[peer] for peer in policy.rank(strategy, request, peers)]

    def busy(candidate: Candidate) -> float:
        return (candidate.running / candidate.slots if candidate.slots else 1) + candidate.load.cpu / 1000

    total = {peer: score.total for peer, score in score_candidates(request, peers, weights).items()}
    assert [busy(item) for item in along("load")] == sorted(busy(item) for item in peers)
    assert [item.cost for item in along("cost")] == sorted(item.cost for item in peers)
    assert [total[item.peer] for item in along("capability")] == sorted(total.values(), reverse=True)
    near = [region_similarity(request.origin, item.region) for item in along("geographic")]
    assert near == sorted(near, reverse=True)
    assert tuple(item.peer for item in along("spread")) == by_affinity(request.id, by_id)


NAMES = st.lists(st.sampled_from(["eu", "us", "west", "north", "1", "2"]), max_size=4).map("-".join)


def naive_similarity(item: str, other: str) -> float:
    """Return the fraction of leading parts that two region names share, such as 2/3 for eu-west-1 and eu-west-2."""
    ours, theirs = item.split("-"), other.split("-")
    common = [n for n in range(1, 5) if ours[:n] == theirs[:n] and n <= min(len(ours), len(theirs))]
    return max(common, default=0) / max(len(ours), len(theirs)) if item and other else 0


@given(REQUESTS, st.lists(NAMES, min_size=1, max_size=6), NAMES, NAMES, NAMES)
def test_geographic_strategy_ranks_peers_by_closeness_to_target_region_of_task(
    request: PlacementRequest, regions: list[str], preferred: str, required: str, origin: str
) -> None:
    """The target is the task's preferred region, or else its required region, or else the region it came from."""
    peers = [Candidate(str(n), region, (), {}, {}, {}, 0, 1, 0, PeerLoad()) for n, region in enumerate(regions)]
    request = msgspec.structs.replace(
        request,
        prefer=(Constraint("region", "in", (preferred, "elsewhere")),) if preferred else (),
        where=(Constraint("region", "!=", ("us",)), *([Constraint("region", "=", (required,))] if required else [])),
        origin=origin,
    )
    ranked = list(BUILT_IN["geographic"](request, peers, Weights()))
    near = {peer.peer: naive_similarity(preferred or required or origin, peer.region) for peer in peers}
    assert [near[peer] for peer in ranked] == sorted(near.values(), reverse=True)


@given(REQUESTS, candidates(), st.sampled_from(sorted(BUILT_IN)))
def test_peers_matching_more_task_preferences_rank_first_under_every_strategy(
    request: PlacementRequest, peers: list[Candidate], strategy: str
) -> None:
    by_id = {candidate.peer: candidate for candidate in peers}
    met = []
    for peer in PlacementPolicy().rank(strategy, request, peers):
        item = by_id[peer]
        met.append(
            sum(
                item.region == "eu-west-1" if w.attribute == "region" else "gpu" in item.capabilities
                for w in request.prefer
            )
        )
    assert met == sorted(met, reverse=True)


def test_round_robin_rotates_through_peers() -> None:
    peers = [Candidate(peer, "", (), {}, {}, {}, 0, 1, 0, PeerLoad()) for peer in "abc"]
    request = [PlacementRequest(ulid.make(n, n), n, "h", "default", "default", 0, {}, (), (), "") for n in range(30)]
    firsts = [PlacementPolicy().rank("round-robin", item, peers)[0] for item in request]
    assert firsts[:4] == ["a", "b", "c", "a"]
    assert Counter(firsts) == {"a": 10, "b": 10, "c": 10}


def test_region_similarity_uses_common_prefix() -> None:
    assert region_similarity("eu-west-1", "eu-west-1") == 1
    assert (
        region_similarity("eu-west-1", "eu-west-2")
        > region_similarity("eu-west-1", "eu-north-1")
        > region_similarity("eu-west-1", "us-east-1")
    )
    assert region_similarity("", "") == 0


@given(REQUESTS, candidates(), st.lists(st.sampled_from(["a", "b", "zz", 7])))
def test_each_peer_is_ranked_exactly_once_even_if_strategy_plugin_is_faulty(
    request: PlacementRequest, peers: list[Candidate], returned: list[str]
) -> None:
    request = msgspec.structs.replace(request, prefer=())

    def odd(_request: PlacementRequest, _candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
        return returned

    def broken(_request: PlacementRequest, _candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
        raise KeyError("plugin bug")

    ranked = PlacementPolicy(plugins={"odd": odd}).rank("odd", request, peers)
    assert sorted(ranked) == sorted(item.peer for item in peers)
    named = [peer for peer in dict.fromkeys(returned) if peer in ranked]
    assert list(ranked[: len(named)]) == named
    assert PlacementPolicy(plugins={"x": broken}).rank("x", request, peers) == PlacementPolicy().rank(
        "spread", request, peers
    )
