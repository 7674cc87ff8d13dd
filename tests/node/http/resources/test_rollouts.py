"""HTTP endpoints for rollouts."""

from typing import Any

import pytest

from tests.node.http.conftest import Site


async def put(site: Site, name: str, body: dict[str, Any]) -> tuple[int, Any]:
    async with site.http.put(f"/v1/rollouts/{name}", json=body) as response:
        return response.status, await response.json(content_type=None)


async def test_rollout_starts_from_currently_active_version_by_default(site: Site) -> None:
    async def old_and_new(body: dict[str, Any]) -> tuple[str, str]:
        status, data = await put(site, "shop.ship", body)
        assert status == 200, data
        return data["old"], data["new"]

    assert await old_and_new({"new": "2"}) == ("1", "2")
    assert await old_and_new({"new": "2", "percent": 50}) == ("1", "2")
    assert await old_and_new({"new": "3"}) == ("1", "3"), "2 was never promoted"
    assert (await site.post("/v1/rollouts/shop.ship/promote", {}))[0] == 200
    assert await old_and_new({"new": "3", "percent": 20}) == ("1", "3"), "the same rollout continues"
    assert (await site.post("/v1/rollouts/shop.ship/promote", {}))[0] == 200
    assert await old_and_new({"new": "4"}) == ("3", "4")
    assert (await site.post("/v1/rollouts/shop.ship/rollback", {}))[0] == 200
    assert await old_and_new({"new": "5"}) == ("3", "5")
    assert await old_and_new({"new": "5", "old": "4"}) == ("4", "5")


async def test_omitted_versions_get_defaults_in_rollout_of_feature_flag_or_placement_strategy(site: Site) -> None:
    status, data = await put(site, "new-tax", {"kind": "flag", "percent": 0.5, "peers": ["a"]})
    assert (status, data["old"], data["new"], data["percent"]) == (200, "off", "on", 0.5)
    status, data = await put(site, "cheap", {"kind": "strategy", "new": "cost"})
    assert (status, data["old"], data["new"]) == (200, "", "cost")


async def test_rollout_reports_versions_that_no_peer_has(site: Site) -> None:
    """A rollout may start before its handler version is deployed.

    The server therefore accepts a version that no peer has, but reports it in case it is a typo.
    """

    async def missing_versions(name: str, **body: Any) -> list[str]:
        status, data = await put(site, name, body)
        assert status == 200, data
        return list(data["missing_versions"])

    assert await missing_versions("shop.ship", new="2") == ["2"]
    assert await missing_versions("shop.ship", new="2", percent=0) == []
    assert (await site.post("/v1/rollouts/shop.ship/promote", {}))[1]["missing_versions"] == ["2"]
    assert (await site.post("/v1/rollouts/shop.ship/rollback", {}))[1]["missing_versions"] == []
    assert await missing_versions("shop.charge", new="1", old="0") == ["0"]
    assert await missing_versions("shop.charge", new="1", old="0", percent=100) == []
    assert await missing_versions("shop.charge", new="1", old="0", peers=["b"]) == ["0", "1"]
    assert await missing_versions("shop.chrage", new="2") == ["1", "2"], "misspelled handler name"
    assert await missing_versions("new-tax", kind="flag") == []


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
        ({"new": "2", "auto_rollback": {"percent": 0}}, "auto_rollback.percent"),
    ],
)
async def test_invalid_rollout_is_rejected(site: Site, body: dict[str, Any], field: str) -> None:
    status, data = await put(site, "shop.ship", body)
    assert (status, data["field"]) == (400, field), data
    assert not site.peer.machine.rollouts
