"""Namespaces, pauses and throttles over HTTP: what is asked is what is kept, and bad input never reaches the log."""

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


async def put(site: Site, path: str, body: object) -> tuple[int, Any]:
    async with site.http.put(path, json=body) as answer:
        return answer.status, await answer.json(content_type=None)


async def delete(site: Site, path: str) -> int:
    async with site.http.delete(path) as answer:
        return answer.status


async def test_a_namespace_has_what_it_was_given_last_and_nothing_else(site: Site) -> None:
    status, told = await put(site, "/v1/namespaces/shop", FULL)
    assert status == 200
    assert told["queues"] == {"vip": 10}
    assert (told["weight"], told["live"], told["running"], told["rate"], told["burst"]) == (3, 10, 2, 5, 7)
    assert told["retry"]["max"] == 2
    assert (await site.get("/v1/namespaces/shop"))[1] == told
    status, told = await put(site, "/v1/namespaces/shop", {"closed": True})
    assert (told["weight"], told["live"], told["rate"], told["retry"], told["closed"]) == (1, None, None, None, True)


async def test_a_namespace_without_its_settings_is_as_if_it_was_never_set(site: Site) -> None:
    """Taken away by DELETE, twice if need be, or by putting nothing; its tasks stay."""
    plain = (await site.get("/v1/namespaces/shop"))[1]
    await put(site, "/v1/namespaces/shop", FULL)
    for _ in range(2):
        assert await delete(site, "/v1/namespaces/shop") == 204
        assert (await site.get("/v1/namespaces/shop"))[1] == plain
        assert (await site.get("/v1/namespaces"))[1]["namespaces"] == []
    await put(site, "/v1/namespaces/shop", FULL)
    await site.post("/v1/tasks", {"handler": "builtin.noop", "namespace": "shop"})
    assert (await put(site, "/v1/namespaces/shop", {}))[0] == 200
    (shop,) = (await site.get("/v1/namespaces"))[1]["namespaces"]
    assert shop == {**plain, "live_now": 1}
    assert await delete(site, "/v1/namespaces/-x") == 400


async def test_a_namespace_that_nobody_set_has_no_limits_and_is_listed_while_it_has_tasks(site: Site) -> None:
    assert (await site.get("/v1/namespaces"))[1] == {"namespaces": [], "cursor": None}
    await site.post("/v1/tasks", {"handler": "builtin.noop", "namespace": "guest"})
    status, told = await site.get("/v1/namespaces")
    assert status == 200
    (guest,) = told["namespaces"]
    assert (guest["name"], guest["weight"], guest["live"], guest["live_now"]) == ("guest", 1, None, 1)


async def test_namespaces_are_listed_page_by_page(site: Site) -> None:
    for name in "cab":
        await put(site, f"/v1/namespaces/{name}", {"weight": 2})
    _, first = await site.get("/v1/namespaces?limit=2")
    _, second = await site.get(f"/v1/namespaces?limit=2&cursor={first['cursor']}")
    assert [one["name"] for one in first["namespaces"] + second["namespaces"]] == ["a", "b", "c"]
    assert second["cursor"] is None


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
async def test_settings_that_make_no_sense_are_refused_by_field(site: Site, body: dict[str, Any], field: str) -> None:
    status, told = await put(site, "/v1/namespaces/shop", body)
    assert status == 400
    assert field in told["field"] + told["detail"]
    assert not [command for command in site.peer.called if isinstance(command, SetNamespace)]


async def test_a_name_that_cannot_be_one_is_refused(site: Site) -> None:
    status, told = await put(site, "/v1/namespaces/-x", {})
    assert (status, told["field"]) == (400, "name")


@pytest.mark.parametrize(
    ("settings", "status", "kind"),
    [
        ({"live": 2}, 413, "quota_burst"),
        ({"rate": 2}, 413, "quota_burst"),
        ({"closed": True}, 409, "namespace_closed"),
    ],
)
async def test_what_a_namespace_does_not_take_is_refused_whole_and_by_name(
    site: Site, settings: dict[str, Any], status: int, kind: str
) -> None:
    await put(site, "/v1/namespaces/shop", settings)
    task = {"handler": "builtin.noop", "namespace": "shop"}
    got, told = await site.post("/v1/tasks", {"tasks": [task] * 3})
    assert (got, told["type"].split(":")[-1], told["outcome"]) == (status, kind, "refused")
    assert (await site.get("/v1/namespaces/shop"))[1]["live_now"] == 0


async def test_a_full_namespace_says_so_and_takes_more_when_something_has_ended(site: Site) -> None:
    await put(site, "/v1/namespaces/shop", {"live": 1})
    task = {"handler": "builtin.noop", "namespace": "shop", "held": True}
    status, first = await site.post("/v1/tasks", task)
    assert status == 201
    status, told = await site.post("/v1/tasks", task)
    assert (status, told["type"].split(":")[-1], told["outcome"]) == (429, "quota", "refused")
    await site.post(f"/v1/tasks/{first['id']}/cancel", {})
    assert (await site.post("/v1/tasks", task))[0] == 201


async def test_a_rate_is_told_with_a_time_to_wait(site: Site) -> None:
    await put(site, "/v1/namespaces/shop", {"rate": 1})
    task = {"handler": "builtin.noop", "namespace": "shop"}
    assert (await site.post("/v1/tasks", task))[0] == 201
    async with site.http.post("/v1/tasks", json=task) as answer:
        assert answer.status == 429
        assert int(answer.headers["Retry-After"]) >= 1


@pytest.mark.parametrize(
    ("kind", "name"),
    [("cluster", ""), ("namespace", "shop"), ("queue", "shop/slow"), ("handler", "shop.charge"), ("peer", "a")],
)
async def test_a_pause_is_shown_until_it_is_ended_and_ending_it_again_is_no_error(
    site: Site, kind: str, name: str
) -> None:
    status, told = await site.post("/v1/pauses", {"kind": kind, "name": name, "why": "a look"})
    assert (status, told["kind"], told["name"], told["why"]) == (200, kind, name, "a look")
    (shown,) = (await site.get("/v1/pauses"))[1]["pauses"]
    assert shown["since"] == told["since"]
    for _ in range(2):
        assert await delete(site, f"/v1/pauses?kind={kind}&name={name}") == 204
    assert (await site.get("/v1/pauses"))[1] == {"pauses": []}


async def test_a_peer_is_paused_and_resumed_by_the_calls_of_the_contract(site: Site) -> None:
    status, told = await site.post("/v1/peers/a/pause", {"why": "disk"})
    assert (status, told["kind"], told["name"]) == (200, "peer", "a")
    async with site.http.post("/v1/peers/a/resume") as answer:
        assert answer.status == 204
    assert (await site.get("/v1/pauses"))[1] == {"pauses": []}
    assert (await site.post("/v1/peers/nobody/pause", {}))[0] == 404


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
        {"kind": "cluster", "why": "x" * 501},
    ],
)
async def test_a_pause_of_nothing_is_refused(site: Site, body: dict[str, str]) -> None:
    status, _ = await site.post("/v1/pauses", body)
    assert status == 400
    assert not [command for command in site.peer.called if isinstance(command, Pause | Resume)]


async def test_a_ready_task_says_what_keeps_it(site: Site) -> None:
    await site.post("/v1/pauses", {"kind": "namespace", "name": "shop"})
    _, task = await site.post("/v1/tasks", {"handler": "builtin.noop", "namespace": "shop"})
    assert (task["state"], task["reason"]) == ("ready", "paused")


async def test_a_throttle_is_kept_and_told_as_it_was_asked(site: Site) -> None:
    throttle = {"key": "gateway", "running": 1, "starts": 5, "per": 1.5}
    asked = {"handler": "builtin.noop", "throttle": throttle, "key": "k"}
    status, task = await site.post("/v1/tasks", asked)
    assert (status, task["throttle"]) == (201, throttle)
    _, other = await site.post("/v1/tasks", {"handler": "builtin.noop", "throttle": throttle})
    assert (task["reason"], other["reason"]) == (None, "throttled")
    status, told = await site.post("/v1/tasks", {**asked, "throttle": {"key": "gateway", "running": 2}})
    assert (status, told["type"].split(":")[-1]) == (422, "key_reused")


@pytest.mark.parametrize(
    ("throttle", "field"),
    [
        ({"key": "k"}, "throttle"),
        ({"key": "", "running": 1}, "throttle.key"),
        ({"key": "k", "running": 0}, "throttle.running"),
        ({"key": "k", "starts": 1}, "throttle.per"),
        ({"key": "k", "per": 1, "running": 1}, "throttle.per"),
        ({"key": "k", "starts": 1_001, "per": 1}, "throttle.starts"),
        ({"running": 1}, "throttle"),
        ({"key": "k", "running": 1, "colour": 1}, "throttle"),
    ],
)
async def test_a_throttle_that_makes_no_sense_is_refused_by_field(
    site: Site, throttle: dict[str, Any], field: str
) -> None:
    status, told = await site.post("/v1/tasks", {"handler": "builtin.noop", "throttle": throttle})
    assert status == 400
    assert told["field"].startswith(field)
    assert not site.peer.submitted
