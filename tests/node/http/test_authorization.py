"""What a principal may do: refused by the name of the right, wherever it asks."""

import hashlib
from typing import Any

import msgspec
import pytest

from quorate.node.http import HttpSettings
from quorate.node.security.authorization import UNRESTRICTED, Permissions, permissions_for
from tests.node.http.conftest import OpenSite, Site

NAMES = ("ann", "shop", "reader", "stranger")
PRINCIPALS = {
    "shop": Permissions(frozenset(["shop"])),
    "reader": Permissions(None, frozenset(["read"])),
}
SETTINGS = HttpSettings(
    request_timeout_s=2.0,
    requires_auth=True,
    tokens={hashlib.sha256(name.encode()).hexdigest(): name for name in NAMES},
    principals=PRINCIPALS,
)

RequestSpec = tuple[str, str, Any]


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    return await open_site(SETTINGS)


async def request_as(site: Site, who: str, method: str, path: str, body: Any = None) -> tuple[int, Any]:
    headers = {"Authorization": f"Bearer {who}"}
    async with site.http.request(method, path, json=body, headers=headers) as answer:
        return answer.status, await answer.json(content_type=None) if answer.content_length else None


TASK = {"handler": "shop.charge"}


async def test_who_is_not_named_may_do_everything(site: Site) -> None:
    assert (await request_as(site, "ann", "POST", "/v1/tasks", TASK))[0] == 201
    assert (await request_as(site, "stranger", "GET", "/v1/tasks"))[0] == 200
    assert permissions_for({}, "ann") is UNRESTRICTED
    assert not permissions_for({"*": Permissions(None, frozenset())}, "ann").granted


async def test_whoever_may_ask_at_all_is_told_where_the_members_are(open_site: OpenSite) -> None:
    """Else he would lose the cluster when its machines are replaced."""
    site = await open_site(
        msgspec.structs.replace(SETTINGS, principals={"*": Permissions(frozenset(["shop"]), frozenset())})
    )
    assert (await request_as(site, "shop", "GET", "/v1/cluster/peers"))[0] == 200
    assert (await request_as(site, "shop", "GET", "/v1/cluster"))[0] == 403
    assert (await request_as(site, "nobody", "GET", "/v1/cluster/peers"))[0] == 401


@pytest.mark.parametrize(
    ("method", "path", "body", "verb"),
    [
        ("POST", "/v1/tasks", TASK, "submit"),
        ("PUT", "/v1/values/k", 1, "submit"),
        ("DELETE", "/v1/values/k", None, "submit"),
        ("POST", "/v1/tasks/{id}/cancel", {}, "operate"),
        ("POST", "/v1/tasks/{id}/retry", {}, "operate"),
        ("POST", "/v1/tasks/{id}/restore", {"checkpoint": 1}, "operate"),
    ],
)
async def test_who_may_only_read_changes_nothing(site: Site, method: str, path: str, body: Any, verb: str) -> None:
    task = site.peer.put()
    status, told = await request_as(site, "reader", method, path.replace("{id}", task), body)
    assert (status, told["field"]) == (403, "principal")
    assert f"`{verb}`" in told["detail"]
    assert (site.peer.submitted, site.peer.called) == ([], [])
    assert (await request_as(site, "reader", "GET", f"/v1/tasks/{task}"))[0] == 200


async def test_a_namespace_that_is_none_of_ones_own_is_refused_for_every_call(site: Site) -> None:
    own, other = site.peer.put(namespace="shop"), site.peer.put()
    refused: list[RequestSpec] = [
        ("POST", "/v1/tasks", TASK),
        ("POST", "/v1/tasks", {"tasks": [{**TASK, "namespace": "shop"}, TASK]}),
        ("GET", "/v1/tasks", None),
        ("GET", "/v1/tasks?namespace=default", None),
        ("GET", f"/v1/tasks/{other}", None),
        ("GET", f"/v1/tasks/{other}/events", None),
        ("GET", f"/v1/tasks/{other}/why", None),
        ("GET", f"/v1/tasks/{other}/checkpoints", None),
        ("GET", f"/v1/tasks/{other}/placement", None),
        ("POST", f"/v1/tasks/{other}/cancel", {}),
        ("POST", f"/v1/tasks/{other}/ready", {}),
        ("POST", f"/v1/tasks/{other}/retry", {}),
        ("POST", f"/v1/tasks/{other}/restore", {"checkpoint": 1}),
        ("POST", "/v1/tasks/wait", {"ids": [own, other], "wait": 0}),
        ("GET", "/v1/events", None),
        ("GET", "/v1/values/k", None),
        ("PUT", "/v1/values/k", 1),
        ("GET", "/metrics", None),
    ]
    for method, path, body in refused:
        status, told = await request_as(site, "shop", method, path, body)
        assert (status, told["outcome"]) == (403, "refused"), (method, path)
        assert "'shop'" in told["detail"]
    assert (site.peer.submitted, site.peer.called) == ([], [])
    allowed: list[RequestSpec] = [
        ("POST", "/v1/tasks", {**TASK, "namespace": "shop"}),
        ("GET", "/v1/tasks?namespace=shop", None),
        ("GET", f"/v1/tasks/{own}", None),
        ("PUT", "/v1/values/k?namespace=shop", 1),
        ("GET", "/v1/values?namespace=shop", None),
        ("POST", f"/v1/tasks/{own}/cancel", {}),
        ("GET", "/v1/cluster", None),
    ]
    for method, path, body in allowed:
        status, _ = await request_as(site, "shop", method, path, body)
        assert status in (200, 201), (method, path)


async def test_every_line_of_a_stream_is_looked_at(site: Site) -> None:
    body = b'{"handler":"shop.charge","namespace":"shop"}\n{"handler":"shop.charge"}\n'
    headers = {"Authorization": "Bearer shop", "Content-Type": "application/x-ndjson"}
    async with site.http.post("/v1/tasks", data=body, headers=headers) as answer:
        lines = (await answer.text()).splitlines()
    assert ['"status":201' in line for line in lines] == [True, False]
    assert '"status":403' in lines[1]
    assert '"field":"namespace"' in lines[1]
