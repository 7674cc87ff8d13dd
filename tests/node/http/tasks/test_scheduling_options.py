"""HTTP endpoints for namespaces, pauses and throttles."""

from typing import Any

import pytest

from quorate.consensus.protocol.commands import Pause, Resume, SetNamespace
from tests.node.http.conftest import Site

FULL = {
    "weight": 3,
    "live": 10,
    "running": 2,
    "rate": 5,
    "burst": 7,
    "closed": False,
    "queues": {"vip": 10},
    "retry": {"max": 2, "schedule": [1.0]},
}


async def delete(site: Site, path: str) -> int:
    async with site.http.delete(path) as response:
        return response.status


async def test_namespace_put_replaces_all_settings(site: Site) -> None:
    status, data = await site.put("/v1/namespaces/shop", FULL)
    assert status == 200
    assert data["queues"] == {"vip": 10}
    assert (data["weight"], data["live"], data["running"], data["rate"], data["burst"]) == (3, 10, 2, 5, 7)
    assert data["retry"]["max"] == 2
    assert (await site.get("/v1/namespaces/shop"))[1] == data
    status, data = await site.put("/v1/namespaces/shop", {"closed": True})
    assert (data["weight"], data["live"], data["rate"], data["retry"], data["closed"]) == (1, None, None, None, True)


async def test_namespace_delete_resets_settings_and_keeps_tasks(site: Site) -> None:
    plain = (await site.get("/v1/namespaces/shop"))[1]
    await site.put("/v1/namespaces/shop", FULL)
    for _ in range(2):
        assert await delete(site, "/v1/namespaces/shop") == 204
        assert (await site.get("/v1/namespaces/shop"))[1] == plain
        assert (await site.get("/v1/namespaces"))[1]["namespaces"] == []
    await site.put("/v1/namespaces/shop", FULL)
    await site.post("/v1/tasks", {"handler": "builtin.noop", "namespace": "shop"})
    assert (await site.put("/v1/namespaces/shop", {}))[0] == 200
    (shop,) = (await site.get("/v1/namespaces"))[1]["namespaces"]
    assert shop == {**plain, "live_now": 1}
    assert await delete(site, "/v1/namespaces/-x") == 400


async def test_unconfigured_namespace_is_listed_while_it_has_tasks(site: Site) -> None:
    assert (await site.get("/v1/namespaces"))[1] == {"namespaces": [], "cursor": None}
    await site.post("/v1/tasks", {"handler": "builtin.noop", "namespace": "guest"})
    status, data = await site.get("/v1/namespaces")
    assert status == 200
    (guest,) = data["namespaces"]
    assert (guest["name"], guest["weight"], guest["live"], guest["live_now"]) == ("guest", 1, None, 1)


async def test_namespace_list_is_paginated(site: Site) -> None:
    for name in "cab":
        await site.put(f"/v1/namespaces/{name}", {"weight": 2})
    _, first = await site.get("/v1/namespaces?limit=2")
    _, second = await site.get(f"/v1/namespaces?limit=2&cursor={first['cursor']}")
    assert [item["name"] for item in first["namespaces"] + second["namespaces"]] == ["a", "b", "c"]
    assert second["cursor"] is None


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"weight": 0}, "weight"),
        ({"weight": 1_001}, "weight"),
        ({"live": 0}, "live"),
        ({"running": -1}, "running"),
        ({"rate": 0}, "rate"),
        ({"burst": 5}, "burst"),
        ({"queues": {"vip": 0}}, "queues"),
        ({"queues": {"a b": 1}}, "queues"),
        ({"closed": "yes"}, "closed"),
        ({"colour": "red"}, "colour"),
    ],
)
async def test_invalid_namespace_settings_are_rejected(site: Site, body: dict[str, Any], field: str) -> None:
    status, data = await site.put("/v1/namespaces/shop", body)
    assert status == 400
    assert field in data["field"] + data["detail"]
    assert not [command for command in site.peer.called if isinstance(command, SetNamespace)]


async def test_invalid_namespace_name_is_rejected(site: Site) -> None:
    status, data = await site.put("/v1/namespaces/-x", {})
    assert (status, data["field"]) == (400, "name")


@pytest.mark.parametrize(
    ("settings", "status", "kind"),
    [
        ({"live": 2}, 413, "quota_burst"),
        ({"rate": 2}, 413, "quota_burst"),
        ({"closed": True}, 409, "namespace_closed"),
    ],
)
async def test_whole_batch_is_rejected_if_it_exceeds_a_namespace_limit(
    site: Site, settings: dict[str, Any], status: int, kind: str
) -> None:
    await site.put("/v1/namespaces/shop", settings)
    task = {"handler": "builtin.noop", "namespace": "shop"}
    actual_status, data = await site.post("/v1/tasks", {"tasks": [task] * 3})
    assert (actual_status, data["type"].split(":")[-1], data["outcome"]) == (status, kind, "refused")
    assert (await site.get("/v1/namespaces/shop"))[1]["live_now"] == 0


async def test_full_namespace_accepts_tasks_again_after_one_ends(site: Site) -> None:
    await site.put("/v1/namespaces/shop", {"live": 1})
    task = {"handler": "builtin.noop", "namespace": "shop", "held": True}
    status, first = await site.post("/v1/tasks", task)
    assert status == 201
    status, data = await site.post("/v1/tasks", task)
    assert (status, data["type"].split(":")[-1], data["outcome"]) == (429, "quota", "refused")
    await site.post(f"/v1/tasks/{first['id']}/cancel", {})
    assert (await site.post("/v1/tasks", task))[0] == 201


async def test_rate_limited_submission_has_retry_after_header(site: Site) -> None:
    await site.put("/v1/namespaces/shop", {"rate": 1})
    task = {"handler": "builtin.noop", "namespace": "shop"}
    assert (await site.post("/v1/tasks", task))[0] == 201
    async with site.http.post("/v1/tasks", json=task) as response:
        assert response.status == 429
        assert int(response.headers["Retry-After"]) >= 1


@pytest.mark.parametrize(
    ("kind", "name"),
    [("cluster", ""), ("namespace", "shop"), ("queue", "shop/slow"), ("handler", "shop.charge"), ("peer", "a")],
)
async def test_pause_stays_in_list_of_pauses_until_resumed_and_resuming_twice_is_harmless(
    site: Site, kind: str, name: str
) -> None:
    status, data = await site.post("/v1/pauses", {"kind": kind, "name": name, "reason": "a look"})
    assert (status, data["kind"], data["name"], data["reason"]) == (200, kind, name, "a look")
    (shown,) = (await site.get("/v1/pauses"))[1]["pauses"]
    assert shown["since"] == data["since"]
    for _ in range(2):
        assert await delete(site, f"/v1/pauses?kind={kind}&name={name}") == 204
    assert (await site.get("/v1/pauses"))[1] == {"pauses": []}


async def test_peer_can_be_paused_and_resumed(site: Site) -> None:
    status, data = await site.post("/v1/peers/a/pause", {"reason": "disk"})
    assert (status, data["kind"], data["name"]) == (200, "peer", "a")
    async with site.http.post("/v1/peers/a/resume") as response:
        assert response.status == 204
    assert (await site.get("/v1/pauses"))[1] == {"pauses": []}
    assert (await site.post("/v1/peers/missing/pause", {}))[0] == 404


@pytest.mark.parametrize(
    "body",
    [
        {"kind": "task", "name": "x"},
        {"kind": "cluster", "name": "x"},
        {"kind": "namespace"},
        {"kind": "queue", "name": "slow"},
        {"kind": "queue", "name": "a/b/c"},
        {"kind": "handler", "name": "no blanks"},
        {"name": "x"},
        {"kind": "cluster", "reason": "x" * 501},
    ],
)
async def test_invalid_pause_request_is_rejected(site: Site, body: dict[str, str]) -> None:
    status, _ = await site.post("/v1/pauses", body)
    assert status == 400
    assert not [command for command in site.peer.called if isinstance(command, Pause | Resume)]


async def test_ready_task_reports_why_it_has_not_started(site: Site) -> None:
    await site.post("/v1/pauses", {"kind": "namespace", "name": "shop"})
    _, task = await site.post("/v1/tasks", {"handler": "builtin.noop", "namespace": "shop"})
    assert (task["state"], task["reason"]) == ("ready", "paused")


async def test_throttle_is_stored_and_returned_unchanged(site: Site) -> None:
    throttle = {"key": "gateway", "running": 1, "starts": 5, "per": 1.5}
    payload = {"handler": "builtin.noop", "throttle": throttle, "key": "k"}
    status, task = await site.post("/v1/tasks", payload)
    assert (status, task["throttle"]) == (201, throttle)
    _, other = await site.post("/v1/tasks", {"handler": "builtin.noop", "throttle": throttle})
    assert (task["reason"], other["reason"]) == (None, "throttled")
    status, data = await site.post("/v1/tasks", {**payload, "throttle": {"key": "gateway", "running": 2}})
    assert (status, data["type"].split(":")[-1]) == (422, "key_reused")


@pytest.mark.parametrize(
    ("throttle", "field"),
    [
        ({"key": "k"}, "throttle"),
        ({"key": "", "running": 1}, "throttle.key"),
        ({"key": "k", "running": 0}, "throttle.running"),
        ({"key": "k", "starts": 1}, "throttle.per"),
        ({"key": "k", "per": 1, "running": 1}, "throttle.per"),
        ({"key": "k", "starts": 1_001, "per": 1}, "throttle.starts"),
        ({"key": "k", "running": 1, "colour": 1}, "throttle"),
    ],
)
async def test_invalid_throttle_is_rejected(site: Site, throttle: dict[str, Any], field: str) -> None:
    status, data = await site.post("/v1/tasks", {"handler": "builtin.noop", "throttle": throttle})
    assert status == 400
    assert data["field"].startswith(field)
    assert not site.peer.submitted
