"""Placement options in task requests, and the endpoint that explains placement."""

from typing import Any

import pytest

from quorate.consensus.protocol.commands import CloseSession, UpdateSession
from quorate.node.http import HttpSettings
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.placement.score import PeerLoad
from quorate.scheduling.placement.strategies import PlacementPolicy
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.fake_peer import ME
from tests.node.http.tasks.test_explain import open_session

TASK = {"handler": "shop.charge"}


async def test_placement_options_are_stored_and_returned(site: Site) -> None:
    payload = {
        "requires": {"cpu": 1.5, "memory": "2GiB", "gpu": 0},
        "where": {"region": "eu-west", "capability": ["disk"], "label:zone": {"not in": ["c"]}},
        "prefer": {"label:rack": "r1"},
        "strategy": "cost",
    }
    status, data = await site.post("/v1/tasks", TASK | payload)
    assert status == 201, data
    ((task,),) = site.peer.submitted
    assert task.options == TaskOptions(
        requires={"cpu": 1_500, "memory": 2 * 1024**3 * 1_000},
        where=(
            Constraint("capability", "=", ("disk",)),
            Constraint("label:zone", "not in", ("c",)),
            Constraint("region", "=", ("eu-west",)),
        ),
        prefer=(Constraint("label:rack", "=", ("r1",)),),
        strategy="cost",
    )
    assert data["requires"] == {"cpu": 1.5, "memory": 2 * 1024**3}
    assert {name: data[name] for name in ("where", "prefer", "strategy")} == {
        name: payload[name] for name in ("where", "prefer", "strategy")
    }


async def test_empty_placement_options_are_omitted(site: Site) -> None:
    _, data = await site.post("/v1/tasks", TASK | {"requires": {"gpu": 0}, "where": {}})
    ((task,),) = site.peer.submitted
    assert task.options is None
    assert not data.keys() & {"requires", "where", "prefer", "strategy"}


async def test_task_records_region_of_submission_only_with_geographic_placement_strategy(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(request_timeout_s=2.0, region="eu-west"))
    await site.post("/v1/tasks", TASK | {"strategy": "geographic"})
    await site.post("/v1/tasks", TASK | {"strategy": "load"})
    assert [task.options for (task,) in site.peer.submitted] == [
        TaskOptions(strategy="geographic", origin="eu-west"),
        TaskOptions(strategy="load"),
    ]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("payload", "field"),
    [
        ({"requires": {"cpu": -1}}, "requires.cpu"),
        ({"requires": {"cpu": "2GiB"}}, "requires.cpu"),
        ({"requires": {"cpu": 0.0001}}, "requires.cpu"),
        ({"requires": {"memory": "9999999TiB"}}, "requires.memory"),
        ({"requires": {"cpu": None}}, "requires"),
        ({"requires": {"CPU": 1}}, "requires"),
        ({"requires": [1]}, "requires"),
        ({"requires": {f"r{n}": 1 for n in range(17)}}, "requires"),
        ({"where": {"zone": "a"}}, "where.zone"),
        ({"where": {"region": {"near": "a"}}}, "where.region.near"),
        ({"where": {"label:gb": {">": "much"}}}, "where.label:gb.>"),
        ({"where": {"capability": [f"c{n}" for n in range(33)]}}, "where"),
        ({"where": "eu"}, "where"),
        ({"prefer": {"peer": 7}}, "prefer.peer"),
        ({"strategy": "Best"}, "strategy"),
        ({"strategy": "missing-strategy"}, "strategy"),
    ],
)
async def test_invalid_placement_option_is_rejected_without_writing_to_raft_log(
    site: Site, payload: dict[str, Any], field: str
) -> None:
    status, data = await site.post("/v1/tasks", TASK | payload)
    assert status == 400, data
    assert data["field"].startswith(field), data
    assert data["outcome"] == "refused"
    assert site.peer.submitted == []
    status, data = await site.post("/v1/tasks", {"tasks": [TASK, TASK | payload]})
    assert (status, data["field"].startswith(f"tasks[1].{field}")) == (400, True), data
    assert site.peer.submitted == []


async def test_task_may_use_placement_strategy_that_is_installed_only_on_another_live_peer(site: Site) -> None:
    open_session(site, "b", strategies=("nearest-cache",))
    status, _ = await site.post("/v1/tasks", TASK | {"strategy": "nearest-cache"})
    assert status == 201


@pytest.mark.parametrize("field", ["requires", "where", "prefer", "strategy"])
async def test_idempotency_key_reuse_with_different_placement_options_is_rejected(site: Site, field: str) -> None:
    values = {"requires": {"cpu": 1}, "where": {"region": "a"}, "prefer": {"region": "a"}, "strategy": "load"}
    payload = TASK | {"key": "k"}
    assert (await site.post("/v1/tasks", payload | {field: values[field]}))[0] == 201
    assert (await site.post("/v1/tasks", payload | {field: values[field]}))[0] == 201
    status, data = await site.post("/v1/tasks", payload)
    assert status == 422, data


async def test_placement_lists_unmet_requirements_until_suitable_peer_joins(site: Site) -> None:
    open_session(site, resources={"gpu": 500}, region="us")
    _, data = await site.post("/v1/tasks", TASK | {"requires": {"gpu": 1}, "where": {"region": "eu"}})
    assert (data["state"], data["reason"]) == ("ready", "no_suitable_peer")
    status, placement = await site.get(f"/v1/tasks/{data['id']}/placement")
    assert status == 200, placement
    assert placement["recommended"] == []
    assert placement["unsuitable"] == [{"peer": ME, "missing": ["region = eu", "gpu 1: the peer has 0.5"]}]
    assert (placement["reason"], placement["expected_start"]) == ("no_suitable_peer", None)
    text = (await site.http.get("/metrics")).text()
    assert 'quorate_waiting_tasks{reason="no_suitable_peer"} 1.0' in await text

    open_session(site, "b", resources={"gpu": 2_000}, region="eu")
    _, data = await site.get(f"/v1/tasks/{data['id']}")
    assert data["reason"] is None
    _, placement = await site.get(f"/v1/tasks/{data['id']}/placement")
    (best,) = placement["recommended"]
    assert (best["peer"], best["region"], best["blocked_by"]) == ("b", "eu", None)
    assert best["score"] == pytest.approx(
        sum(
            weight * best["score_components"][name]
            for name, weight in {"capability": 0.5, "performance": 0.3, "availability": 0.2}.items()
        ),
        abs=0.001,
    )
    assert placement["requires"] == {"gpu": 1}
    assert placement["where"] == {"region": "eu"}
    assert placement["expected_start"] is not None


async def test_placement_report_lists_no_peers_when_none_is_live(site: Site) -> None:
    site.peer._apply(CloseSession(ME, 1))
    _, data = await site.post("/v1/tasks", TASK)
    status, placement = await site.get(f"/v1/tasks/{data['id']}/placement")
    assert (status, placement["recommended"], placement["unsuitable"]) == (200, [], [])


async def test_placement_report_uses_default_strategy_of_the_peer_that_handles_the_request(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(request_timeout_s=2.0, placement=PlacementPolicy("cost")))
    open_session(site, cost=5_000)
    open_session(site, "b", cost=1_000)
    _, data = await site.post("/v1/tasks", TASK)
    _, placement = await site.get(f"/v1/tasks/{data['id']}/placement")
    assert placement["strategy"] == "cost"
    assert [item["peer"] for item in placement["recommended"]] == ["b", ME]


async def test_placement_of_unknown_task_returns_404(site: Site) -> None:
    status, data = await site.get("/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV/placement")
    assert (status, data["outcome"]) == (404, "refused")


async def test_metrics_report_resources_and_load_of_every_peer(site: Site) -> None:
    open_session(site, "b", resources={"gpu": 2_500})
    site.peer._apply(UpdateSession("b", 1, 1))
    site.peer.peer_loads["b"] = PeerLoad(cpu=300, per_minute=60, failed=100, mean_ms=12)
    async with site.http.get("/metrics") as response:
        lines = (await response.text()).splitlines()
    for line in (
        'quorate_resource{peer="b",resource="gpu"} 2.5',
        'quorate_resource_held{peer="b",resource="gpu"} 0.0',
        'quorate_peer_cpu{peer="b"} 0.3',
        'quorate_peer_attempts_per_minute{peer="b"} 60.0',
        'quorate_peer_failed_ratio{peer="b"} 0.1',
        'quorate_peer_mean_run_seconds{peer="b"} 0.012',
    ):
        assert line in lines, line
