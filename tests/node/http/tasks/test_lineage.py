"""The fields and filters `parent` and `root` of the task API."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.node.security.authorization import Permissions
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.test_authorization import SETTINGS, request_as


async def list_all(site: Site, query: str) -> list[str]:
    found: list[str] = []
    cursor = ""
    while True:
        status, page = await site.get(f"/v1/tasks?{query}{cursor}")
        assert status == 200
        found += [task["id"] for task in page["tasks"]]
        if page["cursor"] is None:
            return found
        cursor = f"&cursor={page['cursor']}"


async def test_listing_pages_through_live_and_finished_children(site: Site) -> None:
    root = site.peer.put()
    children = site.peer.stage(root, 1_200)
    grandchildren = site.peer.stage(children[600], 2)
    site.peer.stage(site.peer.put(), 1)
    site.peer.expire_tombstones()
    assert await list_all(site, f"parent={root}&limit=500") == children[::-1]
    assert await list_all(site, f"root={root}&limit=500") == (children + grandchildren)[::-1]
    assert await list_all(site, f"parent={root}&state=succeeded") == [children[600]]
    _, info = await site.get(f"/v1/tasks/{grandchildren[0]}")
    assert (info["parent"], info["root"]) == (children[600], root)
    assert not {"parent", "root"} & set((await site.get(f"/v1/tasks/{root}"))[1])


@pytest.mark.parametrize("name", ["parent", "root"])
async def test_link_cannot_be_submitted_and_filter_is_validated(site: Site, name: str) -> None:
    status, problem = await site.post("/v1/tasks", {"handler": "shop.charge", name: site.peer.put()})
    assert (status, problem["field"]) == (400, name)
    status, problem = await site.get(f"/v1/tasks?{name}=oops")
    assert (status, problem["field"]) == (400, name)


async def test_links_to_other_namespaces_are_hidden_from_scoped_principal(open_site: OpenSite) -> None:
    site = await open_site(replace(SETTINGS, principals={**SETTINGS.principals, "ann": Permissions()}))
    foreign = site.peer.put(namespace="bank")
    (child,) = site.peer.stage(foreign, 1, namespace="shop")
    (grandchild,) = site.peer.stage(child, 1, namespace="shop")

    async def links(principal: str, query: str = "") -> list[tuple[Any, Any]]:
        _, page = await request_as(site, principal, "GET", f"/v1/tasks?namespace=shop{query}")
        return [(task["parent"], task["root"]) for task in page["tasks"]]

    async def count(principal: str, **selection: str) -> Any:
        body = {"action": "cancel", "dry_run": True, "filter": {"namespace": "shop", **selection}}
        return (await request_as(site, principal, "POST", "/v1/tasks/bulk", body))[1]["matched"]

    assert await links("ann", f"&root={foreign}") == [(child, foreign), (foreign, foreign)]
    assert await links("shop") == [(child, None), (None, None)]
    assert await links("shop", f"&root={foreign}") == await links("shop", f"&parent={foreign}") == []
    assert (await count("ann", root=foreign), await count("shop", root=foreign)) == (1, 0)
    assert (await count("shop", parent=child), await count("shop", parent=grandchild)) == (1, 0)
