"""Rollouts over HTTP."""

from typing import Any

import pytest

from tests.node.http.conftest import Site


async def put(site: Site, name: str, body: dict[str, Any]) -> tuple[int, Any]:
    async with site.http.put(f"/v1/rollouts/{name}", json=body) as answer:
        return answer.status, await answer.json(content_type=None)


async def test_the_old_is_what_everybody_has_now(site: Site) -> None:
    async def old_and_new(body: dict[str, Any]) -> tuple[str, str]:
        status, told = await put(site, "shop.ship", body)
        assert status == 200, told
        return told["old"], told["new"]

    assert await old_and_new({"new": "2"}) == ("1", "2")
    assert await old_and_new({"new": "2", "percent": 50}) == ("1", "2")
    assert await old_and_new({"new": "3"}) == ("1", "3"), "2 was never promoted"
    assert (await site.post("/v1/rollouts/shop.ship/promote", {}))[0] == 200
    assert await old_and_new({"new": "3", "percent": 20}) == ("1", "3"), "the same one goes on"
    assert (await site.post("/v1/rollouts/shop.ship/promote", {}))[0] == 200
    assert await old_and_new({"new": "4"}) == ("3", "4")
    assert (await site.post("/v1/rollouts/shop.ship/rollback", {}))[0] == 200
    assert await old_and_new({"new": "5"}) == ("3", "5")
    assert await old_and_new({"new": "5", "old": "4"}) == ("4", "5")


async def test_a_flag_is_off_or_on_and_a_strategy_one_that_somebody_has(site: Site) -> None:
    status, told = await put(site, "new-tax", {"kind": "flag", "percent": 0.5, "peers": ["a"]})
    assert (status, told["old"], told["new"], told["percent"]) == (200, "off", "on", 0.5)
    status, told = await put(site, "cheap", {"kind": "strategy", "new": "cost"})
    assert (status, told["old"], told["new"]) == (200, "", "cost")


async def test_versions_that_tasks_get_and_no_peer_has_are_told(site: Site) -> None:
    """Beginning before the first peer has the new version is right; to be told of a slip is worth a field."""

    async def lacking(name: str, **body: Any) -> list[str]:
        status, told = await put(site, name, body)
        assert status == 200, told
        return list(told["lacking"])

    assert await lacking("shop.ship", new="2") == ["2"]
    assert await lacking("shop.ship", new="2", percent=0) == []
    assert (await site.post("/v1/rollouts/shop.ship/promote", {}))[1]["lacking"] == ["2"]
    assert (await site.post("/v1/rollouts/shop.ship/rollback", {}))[1]["lacking"] == []
    assert await lacking("shop.charge", new="1", old="0") == ["0"]
    assert await lacking("shop.charge", new="1", old="0", percent=100) == []
    assert await lacking("shop.charge", new="1", old="0", peers=["b"]) == ["0", "1"]
    assert await lacking("shop.chrage", new="2") == ["1", "2"], "a slip in the name"
    assert await lacking("new-tax", kind="flag") == []


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({}, "new"),
        ({"new": "2", "percent": 101}, "percent"),
        ({"new": "a b"}, "new"),
        ({"new": "1"}, "new"),
        ({"kind": "flag", "new": "on"}, "new"),
        ({"kind": "strategy", "new": "dearest"}, "new"),
        ({"kind": "strategy", "new": "cost", "peers": ["a"]}, "peers"),
        ({"new": "2", "roll_back": {"percent": 0}}, "roll_back.percent"),
    ],
)
async def test_what_cannot_be_is_refused_with_its_field(site: Site, body: dict[str, Any], field: str) -> None:
    status, told = await put(site, "shop.ship", body)
    assert (status, told["field"]) == (400, field), told
    assert not site.peer.machine.rollouts
