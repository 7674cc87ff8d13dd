"""Every operation that can name a namespace or an ID is routed by it."""

from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from quorate.api.endpoint import Endpoint
from quorate.conversion.blobs import identify
from quorate.node.http.cross_shard.subjects import Subjects, find_subjects, find_wait_s
from quorate.node.http.route import ROUTES

ENDPOINTS = {route.endpoint.name: route.endpoint for route in ROUTES}
PER_SHARD = {
    *("cluster", "config", "configs", "conflict", "conflict_resolve", "namespaces", "openapi"),
    *("outbox", "outbox_delete", "outbox_entry"),
}
"""The operations that a namespace-scoped principal may call, but that name no namespace, task or session."""


async def subjects_of(name: str, body: object = None, /, **query: str) -> Subjects | None:
    async def read_body() -> bytes:
        return body if isinstance(body, bytes) else msgspec.json.encode(body or {})

    identifier = identify("n", b"content") if name == "blob_download" else "0" * 26
    request = SimpleNamespace(query=query, path_param=identifier, address=None, body=read_body)
    return await find_subjects(ENDPOINTS[name], cast(Any, request))


@pytest.mark.exhaustive(fast=8)
@pytest.mark.parametrize("name", [name for name, endpoint in ENDPOINTS.items() if endpoint.namespaced])
async def test_namespaced_operation_is_routed_or_known_to_be_per_shard(name: str) -> None:
    endpoint: Endpoint[Any] = ENDPOINTS[name]
    body = {"namespace": "n", "filter": {"namespace": "n"}, "kind": "namespace", "name": "n", "ids": ["p"]}
    query = {key: value for key, value in body.items() if endpoint.has_parameter(key) and isinstance(value, str)}
    subjects = await subjects_of(name, body, **query)
    assert (subjects == Subjects()) == (name in PER_SHARD)
    assert subjects is not None
    if endpoint.has_parameter("namespace"):
        assert subjects.namespaces == ("n",)


@pytest.mark.parametrize(
    ("name", "body", "query", "expected"),
    [
        ("submit", {"tasks": [{"namespace": "a"}, {}, {"namespace": "a"}]}, {}, Subjects(("a", "default"))),
        ("submit", b'{"name\\u0073pace": "a"}', {}, Subjects(("a",))),
        ("submit", b"{", {}, None),
        ("kv_put", {"namespace": "a", "session": "s"}, {}, Subjects(("default",))),
        ("kv_put", 1, {"namespace": "a", "session": "s"}, Subjects(("a",), ("s",))),
        ("lock_acquire", {"session": "s"}, {"namespace": "a"}, Subjects(("a",), ("s",))),
        ("locks", None, {}, Subjects(("default",))),
        ("locks", None, {"all_namespaces": ""}, Subjects()),
        ("list", None, {}, Subjects()),
        ("list", None, {"parent": "g"}, Subjects(ids=("g",))),
        ("list", None, {"parent": "p"}, Subjects(ids=("p",))),
        ("bulk", {"filter": {"root": "r"}}, {}, Subjects(ids=("r",))),
        ("bulk", {"filter": {"schedule": "a/nightly"}}, {}, Subjects(("a",))),
        ("pause", {"kind": "queue", "name": "a/slow"}, {}, Subjects(("a",))),
        ("pause", {"kind": "handler", "name": "a"}, {}, Subjects()),
    ],
)
async def test_subjects_are_found(name: str, body: object, query: dict[str, str], expected: Subjects | None) -> None:
    assert await subjects_of(name, body, **query) == expected


@pytest.mark.parametrize(
    ("name", "body", "expected_s"),
    [("lock_acquire", b"{}", 0), ("lock_acquire", b'{"wait": 7}', 7), ("wait", b"{}", 30), ("wait", b'{"wait": 0}', 0)],
)
def test_wait_defaults_to_that_of_the_operation(name: str, body: bytes, expected_s: float) -> None:
    request = SimpleNamespace(query={}, preferred_wait_s=lambda: 0.0)
    assert find_wait_s(ENDPOINTS[name], cast(Any, request), body) == expected_s
