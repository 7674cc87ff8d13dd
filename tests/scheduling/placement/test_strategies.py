"""Who should run a task: the built-in strategies beside their naive models."""

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.model import ulid
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.placement.affinity import by_affinity
from quorate.scheduling.placement.candidate import Candidate, PeerLoad, PlacementRequest
from quorate.scheduling.placement.score import Weights, score_candidates
from quorate.scheduling.placement.strategies import BUILT_IN, PlacementPolicy, region_similarity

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


def naive_score(
    wanted: PlacementRequest, candidate: Candidate, everybody: Sequence[Candidate], weights: Weights
) -> float:
    """Straight from the words of the documentation."""
    wishes = [
        candidate.region == "eu-west-1" if wish.attribute == "region" else "gpu" in candidate.capabilities
        for wish in wanted.prefer
    ]
    asked = {"disk"} | {"gpu" for wish in wanted.prefer if wish.attribute == "capability"}
    unasked = [name for name in candidate.capabilities if name not in asked]
    unasked += ["resource gpu"] if "gpu" in candidate.resources and "gpu" not in wanted.requires else []
    capability = 0.8 * (sum(wishes) / len(wishes) if wishes else 1) + 0.2 / (1 + len(unasked))
    fastest = min([one.load.mean_ms for one in everybody if one.load.mean_ms], default=0)
    speed = fastest / candidate.load.mean_ms if candidate.load.mean_ms else 1
    performance = (1 - candidate.load.failed / 1000) / 2 + speed / 2
    shares = [(candidate.slots - candidate.running) / candidate.slots if candidate.slots else 0]
    whole = candidate.resources
    shares += [candidate.free[name] / whole[name] if name in whole else 0 for name in wanted.requires]
    availability = max(0, min(shares))
    weighted = weights.capability * capability + weights.performance * performance + weights.availability * availability
    return weighted / (weights.capability + weights.performance + weights.availability)


@given(REQUESTS, candidates(), WEIGHTS)
def test_the_score_is_what_the_documentation_says(
    wanted: PlacementRequest, peers: list[Candidate], weights: Weights
) -> None:
    found = score_candidates(wanted, peers, weights)
    for candidate in peers:
        score = found[candidate.peer]
        assert score.total == pytest.approx(naive_score(wanted, candidate, peers, weights))
        assert all(0 <= part <= 1 for part in msgspec.structs.astuple(score))


@given(REQUESTS, candidates(), st.sampled_from(sorted(BUILT_IN)))
def test_every_strategy_names_every_candidate_once_whatever_order_they_come_in(
    wanted: PlacementRequest, peers: list[Candidate], strategy: str
) -> None:
    ranked = PlacementPolicy().rank(strategy, wanted, peers)
    assert sorted(ranked) == sorted(candidate.peer for candidate in peers)
    assert PlacementPolicy().rank(strategy, wanted, peers[::-1]) == ranked


@given(REQUESTS, candidates(), WEIGHTS)
def test_nobody_comes_before_a_better_one(wanted: PlacementRequest, peers: list[Candidate], weights: Weights) -> None:
    """Brute force: for each strategy, what must not fall along its ranking."""
    wanted = msgspec.structs.replace(wanted, prefer=())
    by_id = {candidate.peer: candidate for candidate in peers}
    placing = PlacementPolicy(weights=weights)

    def along(strategy: str) -> list[Candidate]:
        return [by_id[peer] for peer in placing.rank(strategy, wanted, peers)]

    def busy(candidate: Candidate) -> float:
        return (candidate.running / candidate.slots if candidate.slots else 1) + candidate.load.cpu / 1000

    total = {peer: score.total for peer, score in score_candidates(wanted, peers, weights).items()}
    assert [busy(one) for one in along("load")] == sorted(busy(one) for one in peers)
    assert [one.cost for one in along("cost")] == sorted(one.cost for one in peers)
    assert [total[one.peer] for one in along("capability")] == sorted(total.values(), reverse=True)
    near = [region_similarity(wanted.origin, one.region) for one in along("geographic")]
    assert near == sorted(near, reverse=True)
    assert tuple(one.peer for one in along("spread")) == by_affinity(wanted.id, by_id)


NAMES = st.lists(st.sampled_from(["eu", "us", "west", "north", "1", "2"]), max_size=4).map("-".join)


def naive_similarity(one: str, other: str) -> float:
    """The longest beginning that both have in common, in whole parts, beside the longer name."""
    ours, theirs = one.split("-"), other.split("-")
    common = [n for n in range(1, 5) if ours[:n] == theirs[:n] and n <= min(len(ours), len(theirs))]
    return max(common, default=0) / max(len(ours), len(theirs)) if one and other else 0


@given(REQUESTS, st.lists(NAMES, min_size=1, max_size=6), NAMES, NAMES, NAMES)
def test_geographic_offers_a_task_to_the_nearest_of_what_it_wishes_demands_or_comes_from(
    wanted: PlacementRequest, regions: list[str], wished: str, demanded: str, origin: str
) -> None:
    peers = [Candidate(str(n), region, (), {}, {}, {}, 0, 1, 0, PeerLoad()) for n, region in enumerate(regions)]
    wanted = msgspec.structs.replace(
        wanted,
        prefer=(Constraint("region", "in", (wished, "elsewhere")),) if wished else (),
        where=(Constraint("region", "!=", ("us",)), *([Constraint("region", "=", (demanded,))] if demanded else [])),
        origin=origin,
    )
    ranked = list(BUILT_IN["geographic"](wanted, peers, Weights()))
    near = {peer.peer: naive_similarity(wished or demanded or origin, peer.region) for peer in peers}
    assert [near[peer] for peer in ranked] == sorted(near.values(), reverse=True)


@given(REQUESTS, candidates(), st.sampled_from(sorted(BUILT_IN)))
def test_wishes_come_before_any_strategy(wanted: PlacementRequest, peers: list[Candidate], strategy: str) -> None:
    by_id = {candidate.peer: candidate for candidate in peers}
    met = []
    for peer in PlacementPolicy().rank(strategy, wanted, peers):
        one = by_id[peer]
        met.append(
            sum(
                one.region == "eu-west-1" if w.attribute == "region" else "gpu" in one.capabilities
                for w in wanted.prefer
            )
        )
    assert met == sorted(met, reverse=True)


def test_round_robin_gives_each_peer_its_turn() -> None:
    peers = [Candidate(peer, "", (), {}, {}, {}, 0, 1, 0, PeerLoad()) for peer in "abc"]
    wanted = [PlacementRequest(ulid.make(n, n), n, "h", "default", "default", 0, {}, (), (), "") for n in range(30)]
    firsts = [PlacementPolicy().rank("round-robin", one, peers)[0] for one in wanted]
    assert firsts[:4] == ["a", "b", "c", "a"]
    assert Counter(firsts) == {"a": 10, "b": 10, "c": 10}


def test_regions_are_near_by_the_parts_of_their_names() -> None:
    assert region_similarity("eu-west-1", "eu-west-1") == 1
    assert (
        region_similarity("eu-west-1", "eu-west-2")
        > region_similarity("eu-west-1", "eu-north-1")
        > region_similarity("eu-west-1", "us-east-1")
    )
    assert region_similarity("", "") == 0


@given(REQUESTS, candidates(), st.lists(st.sampled_from(["a", "b", "zz", 7])))
def test_whatever_a_plug_in_says_every_candidate_stands_there_once(
    wanted: PlacementRequest, peers: list[Candidate], said: list[str]
) -> None:
    wanted = msgspec.structs.replace(wanted, prefer=())

    def odd(_wanted: PlacementRequest, _candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
        return said

    def broken(_wanted: PlacementRequest, _candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
        raise KeyError("a bug of theirs")

    ranked = PlacementPolicy(plugins={"odd": odd}).rank("odd", wanted, peers)
    assert sorted(ranked) == sorted(one.peer for one in peers)
    named = [peer for peer in dict.fromkeys(said) if peer in ranked]
    assert list(ranked[: len(named)]) == named
    assert PlacementPolicy(plugins={"x": broken}).rank("x", wanted, peers) == PlacementPolicy().rank(
        "spread", wanted, peers
    )
