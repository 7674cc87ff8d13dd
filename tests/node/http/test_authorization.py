"""Authorization of principals by permission and namespace."""

import hashlib
from typing import Any

import msgspec
import pytest

from quorate.node.http import HttpSettings
from quorate.node.security.authorization import Permissions
from tests.node.http.conftest import OpenSite, Site

NAMES = ("ann", "shop", "reader", "unlisted")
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


async def request_as(site: Site, principal: str, method: str, path: str, body: Any = None) -> tuple[int, Any]:
    headers = {"Authorization": f"Bearer {principal}"}
    async with site.http.request(method, path, json=body, headers=headers) as response:
        return response.status, await response.json(content_type=None) if response.content_length else None


TASK = {"handler": "shop.charge"}


async def test_unlisted_principal_has_access_only_through_the_wildcard_or_without_principals(
    open_site: OpenSite,
) -> None:
    for principals, status in [(PRINCIPALS, 403), ({**PRINCIPALS, "*": Permissions()}, 201), ({}, 201)]:
        site = await open_site(msgspec.structs.replace(SETTINGS, principals=principals))
        assert (await request_as(site, "unlisted", "POST", "/v1/tasks", TASK))[0] == status


async def test_any_authenticated_principal_can_list_peer_addresses(open_site: OpenSite) -> None:
    """Every client needs the current peer addresses, so that it can still connect after the peers move to new hosts."""
    site = await open_site(
        msgspec.structs.replace(SETTINGS, principals={"*": Permissions(frozenset(["shop"]), frozenset())})
    )
    assert (await request_as(site, "shop", "GET", "/v1/cluster/peers"))[0] == 200
    assert (await request_as(site, "shop", "GET", "/v1/cluster"))[0] == 403
    assert (await request_as(site, "missing", "GET", "/v1/cluster/peers"))[0] == 401


@pytest.mark.parametrize(
    ("method", "path", "body", "permission"),
    [
        ("POST", "/v1/tasks", TASK, "submit"),
        ("PUT", "/v1/kv/k", 1, "submit"),
        ("DELETE", "/v1/kv/k", None, "submit"),
        ("POST", "/v1/tasks/{id}/cancel", {}, "operate"),
        ("POST", "/v1/tasks/{id}/retry", {}, "operate"),
        ("POST", "/v1/tasks/{id}/restore", {"checkpoint": 1}, "operate"),
    ],
)
async def test_read_only_principal_cannot_write(site: Site, method: str, path: str, body: Any, permission: str) -> None:
    task = site.peer.put()
    status, data = await request_as(site, "reader", method, path.replace("{id}", task), body)
    assert (status, data["field"]) == (403, "principal")
    assert f"needs '{permission}'" in data["detail"]
    assert (site.peer.submitted, site.peer.called) == ([], [])
    assert (await request_as(site, "reader", "GET", f"/v1/tasks/{task}"))[0] == 200


async def test_unique_key_requires_the_read_permission(open_site: OpenSite) -> None:
    """A duplicate returns the arguments and the result of a task that another principal may have submitted."""
    site = await open_site(
        msgspec.structs.replace(SETTINGS, principals={"ann": Permissions(None, frozenset(["submit"]))})
    )
    assert (await request_as(site, "ann", "POST", "/v1/tasks", TASK))[0] == 201
    status, problem = await request_as(site, "ann", "POST", "/v1/tasks", {**TASK, "unique_key": "order-1"})
    assert (status, problem["field"]) == (403, "unique_key")


async def test_namespace_scoped_principal_cannot_access_other_namespaces(site: Site) -> None:
    own, other = site.peer.put(namespace="shop"), site.peer.put()
    forbidden: list[RequestSpec] = [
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
        ("GET", "/v1/kv/k", None),
        ("PUT", "/v1/kv/k", 1),
        ("GET", "/metrics", None),
    ]
    for method, path, body in forbidden:
        status, data = await request_as(site, "shop", method, path, body)
        assert (status, data["outcome"]) == (403, "refused"), (method, path)
        assert "'shop'" in data["detail"]
    assert (site.peer.submitted, site.peer.called) == ([], [])
    allowed: list[RequestSpec] = [
        ("POST", "/v1/tasks", {**TASK, "namespace": "shop"}),
        ("GET", "/v1/tasks?namespace=shop", None),
        ("GET", f"/v1/tasks/{own}", None),
        ("PUT", "/v1/kv/k?namespace=shop", 1),
        ("GET", "/v1/kv?namespace=shop", None),
        ("POST", f"/v1/tasks/{own}/cancel", {}),
        ("GET", "/v1/cluster", None),
    ]
    for method, path, body in allowed:
        status, _ = await request_as(site, "shop", method, path, body)
        assert status in (200, 201), (method, path)


async def test_each_ndjson_line_is_authorized(site: Site) -> None:
    body = b'{"handler":"shop.charge","namespace":"shop"}\n{"handler":"shop.charge"}\n'
    headers = {"Authorization": "Bearer shop", "Content-Type": "application/x-ndjson"}
    async with site.http.post("/v1/tasks", data=body, headers=headers) as response:
        lines = (await response.text()).splitlines()
    assert ['"status":201' in line for line in lines] == [True, False]
    assert '"status":403' in lines[1]
    assert '"field":"namespace"' in lines[1]


@pytest.mark.parametrize(
    ("permissions", "may_see"),
    [
        (Permissions(), True),
        (Permissions(frozenset(["default"])), False),
        (Permissions(None, frozenset(["submit"])), False),
    ],
)
async def test_handler_is_suggested_only_to_a_reader_of_the_whole_cluster(
    open_site: OpenSite, permissions: Permissions, may_see: bool
) -> None:
    site = await open_site(msgspec.structs.replace(SETTINGS, principals={"ann": permissions}))
    status, problem = await request_as(site, "ann", "POST", "/v1/tasks", {"handler": "shop.chrage"})
    assert (status, "shop.charge" in problem["detail"]) == (400, may_see)
