"""Check that the OpenAPI document matches the behaviour of the server."""

import importlib
import pkgutil
from collections.abc import Iterator
from typing import Any

import jsonschema_rs
import msgspec
import pytest

from quorate import api
from quorate.api.endpoint import JSON, Endpoint
from quorate.api.tasks import TaskRequest
from quorate.conversion.blobs import identify
from quorate.node.http.route import ROUTES
from tests.node.http.conftest import Site
from tests.node.http.tasks.test_submit import FULL
from tests.node.http.test_bad_requests import SOME_ID


def declared_endpoints() -> Iterator[Endpoint[Any]]:
    """Yield every endpoint in `quorate.api`, in declaration order."""
    for module in pkgutil.iter_modules(api.__path__, "quorate.api."):
        for value in vars(importlib.import_module(module.name)).values():
            candidates = value.values() if isinstance(value, dict) else [value]
            yield from (candidate for candidate in candidates if isinstance(candidate, Endpoint))


async def test_openapi_lists_exactly_the_served_routes(site: Site) -> None:
    status, document = await site.get("/openapi.json")
    assert (status, document["openapi"]) == (200, "3.1.0")
    described = {(method.upper(), path) for path, item in document["paths"].items() for method in item}
    assert described == {(endpoint.method, endpoint.path) for endpoint in declared_endpoints()}
    assert len(ROUTES) == len(described), "each endpoint has exactly one handler"
    names = [operation["operationId"] for item in document["paths"].values() for operation in item.values()]
    assert len(names) == len(set(names))


async def test_every_schema_reference_resolves(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    defined = {f"#/components/{kind}/{name}" for kind, named in document["components"].items() for name in named}
    references = set(_references(document))
    assert references
    assert references <= defined


MISSING_RESOURCE_OPERATIONS = {
    "restore",
    "kv_get",
    "peer_pause",
    "peer_resume",
    "breaker_reset",
    "session",
    "session_renew",
}
MISSING_RESOURCE_OPERATIONS |= {"barrier_release", "peer_remove", "peer_drain", "peer_reload"}
MISSING_RESOURCE_OPERATIONS |= {"outbox_entry", "outbox_delete", "join_token_revoke", "authorities"}
MISSING_RESOURCE_OPERATIONS |= {"reconciliation", "conflict", "conflict_resolve", "revocation_delete"}


def coordination_bodies() -> dict[str, Any]:
    """Return a valid request body for each coordination operation, by operation name."""
    bodies: dict[str, Any] = {}
    owner_body = {"owner": "me", "ttl": 10}
    bodies |= {
        "session_open": {"ttl": 10},
        "lock_acquire": owner_body,
        "election_campaign": owner_body,
    }
    batch = {"requests": [{"kind": "lock", "name": "x", "key": "k", "body": {}}], "wait": 0}
    bodies |= {"session_acquire": batch}
    for kind in ("lock", "election"):
        bodies |= {f"{kind}_{verb}": {"owner": "me"} for verb in ("renew", "release", "resign")}
        bodies[f"{kind}_proclaim"] = {"owner": "me", "fence": 1, "value": 1}
    party = {"party": "me", "parties": 1}
    bodies |= {"barrier_arrive": {**party, "style": "double"}, "barrier_leave": {"party": "me"}}
    bodies |= {"vote_propose": {"value": 1, "voters": {"a": 1}}, "vote_cast": {"voter": "a", "choice": "yes"}}
    bodies["election_proclaim"] = {"owner": "me", "fence": 1, "value": 1}
    return bodies


async def test_every_operation_returns_documented_status_and_content_type(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    task = site.peer.put(held=True)
    bodies: dict[str, Any] = {"submit": {"handler": "shop.ship"}, "wait": {"ids": [task], "wait": 0}}
    bodies |= {"restore": {"checkpoint": 1}, "kv_put": 1, "blob_upload": [1], "kv_increment": {"delta": 2}}
    bodies |= {"namespace_set": {"weight": 2}, "pause": {"kind": "cluster"}}
    _, join_token = await site.post("/v1/cluster/join-tokens", {})
    joining_peer = {"peer_secret": "n" * 43, "raft": "127.0.0.1:7109", "http": "127.0.0.1:8109"}
    bodies |= {"peer_add": {"id": "d"}, "join": {"token": join_token["token"], **joining_peer}}
    _, worker_token = await site.post("/v1/cluster/join-tokens", {"role": "worker"})
    bodies["join_worker"] = {"token": worker_token["token"]}
    bodies["revoke"] = {"certificates": ["5f3a"]}
    bodies["breaker_reset"] = {"kind": "handler", "name": "x"}
    bodies |= {"config_put": {"retries": 1}, "rollout_set": {"new": "2"}, "conflict_resolve": {"keep": "cluster"}}
    await site.http.put("/v1/configs/x", json={})
    bodies["bulk"] = {"action": "purge", "all": True}
    bodies["schedule_set"] = {"rule": "30 2 * * *", "task": {"handler": "shop.ship"}}
    bodies |= coordination_bodies()
    for endpoint in declared_endpoints():
        method, path = endpoint.method, endpoint.path
        operation = document["paths"][path][method.lower()]
        body = bodies.get(operation["operationId"])
        for dropped in ("schedule", "rollout"):  # Recreate the resource, because one operation deletes it.
            if path.startswith(f"/v1/{dropped}s"):
                await site.http.put(f"/v1/{dropped}s/x", json=bodies[f"{dropped}_set"])
        identifier = identify("default", b"[1]") if path.startswith("/v1/blobs") else task
        url = path.replace("{id}", identifier).replace("{name}", "x").replace("{key}", "x").replace("{number}", "1")
        async with site.http.request(method, url, json=body) as response:
            allowed = {status for status in operation["responses"] if status.startswith("2")}
            if operation["operationId"] == "retry":
                assert response.status == 409, "there is no failure to retry"
            elif operation["operationId"] in ("signal", "update"):
                assert response.status == 409, "the task has been cancelled"
            elif operation["operationId"].endswith(("_force_release", "_proclaim")):
                assert response.status == 409, "it was released just before"
            elif operation["operationId"] in MISSING_RESOURCE_OPERATIONS:
                assert response.status == 404, "the resource does not exist"
            elif operation["operationId"] == "revocation_exchange":
                assert response.status == 403, "the caller is not a peer"
            elif operation["operationId"] in ("resume", "reply", "channel", "worker_link"):
                assert response.status == 400, "the request names no pause or key, or is no WebSocket handshake"
            else:
                assert str(response.status) in allowed, (method, path, response.status)
            content = operation["responses"].get(str(response.status), {}).get("content", {})
            if content:
                assert response.content_type in content
            if response.ok and response.content_type == JSON:
                endpoint.decode(await response.read())


ELSEWHERE = {"debounce", "debounce_max", "config", "signal", "update"}
"""Task fields that this module skips because other tests cover them."""


async def test_task_schema_matches_server_validation(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    schema = document["components"]["schemas"]["TaskRequest"]
    assert (
        set(schema["properties"])
        == {field.name for field in msgspec.structs.fields(TaskRequest)}
        == set(FULL) | ELSEWHERE
    )
    assert schema["required"] == ["handler"]
    assert schema["additionalProperties"] is False
    wrong: dict[str, Any] = {"string": True, "integer": "x", "number": "x", "boolean": "x", "array": 7, "object": 7}
    for name, described in schema["properties"].items():
        choices = [inner for choice in described.get("anyOf", [described]) for inner in choice.get("anyOf", [choice])]
        kinds = {choice.get("type", "object") for choice in choices} | ({"string"} if "enum" in described else set())
        bad = next(value for kind, value in wrong.items() if kind in kinds)
        status, data = await site.post("/v1/tasks", {"handler": "shop.ship", name: bad})
        assert (status, data["field"]) == (400, name)
        if "default" in described:
            status, data = await site.post("/v1/tasks", {"handler": "shop.ship", name: described["default"]})
            assert status == 201, (name, data)


@pytest.mark.parametrize("kind", ["TaskInfo", "TaskListInfo", "TimelineInfo", "ExplanationInfo", "ClusterInfo"])
async def test_responses_match_documented_properties(site: Site, kind: str) -> None:
    _, document = await site.get("/openapi.json")
    task = site.peer.put()
    path = {
        "TaskInfo": f"/v1/tasks/{task}",
        "TaskListInfo": "/v1/tasks",
        "TimelineInfo": f"/v1/tasks/{task}/events",
        "ExplanationInfo": f"/v1/tasks/{task}/why",
        "ClusterInfo": "/v1/cluster",
    }[kind]
    _, data = await site.get(path)
    schema = document["components"]["schemas"][kind]
    assert set(schema["required"]) <= set(data) <= set(schema["properties"])


async def test_error_response_matches_documented_properties(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    _, data = await site.get(f"/v1/tasks/{SOME_ID}")
    assert set(data) <= set(document["components"]["schemas"]["ProblemInfo"]["properties"])


def _references(value: Any) -> list[str]:
    if isinstance(value, dict):
        own = [value["$ref"]] if "$ref" in value else []
        return own + [found for inner in value.values() for found in _references(inner)]
    if isinstance(value, list):
        return [found for inner in value for found in _references(inner)]
    return []


@pytest.mark.parametrize(
    ("path", "schema"),
    [
        ("/v1/tasks", "OutboxEntryInfo"),
        ("/v1/locks/{name}/acquire", "GrantInfo"),
    ],
)
async def test_openapi_describes_202_responses(site: Site, path: str, schema: str) -> None:
    _, document = await site.get("/openapi.json")
    response = document["paths"][path]["post"]["responses"]["202"]
    assert list(_references(response["content"])) == [f"#/components/schemas/{schema}"]


@pytest.mark.slow
async def test_every_schema_is_valid_json_schema(site: Site) -> None:
    """Python accepts patterns that other languages do not, such as those that end in a backslash and `Z`."""
    _, document = await site.get("/openapi.json")
    for name in document["components"]["schemas"]:
        jsonschema_rs.Draft202012Validator(
            {"$ref": f"#/components/schemas/{name}", "components": document["components"]}
        )


async def test_empty_response_has_no_media_type(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    assert "content" not in document["paths"]["/v1/kv/{key}"]["delete"]["responses"]["204"]
    async with site.http.delete("/v1/kv/x") as response:
        assert (response.status, response.headers.get("Content-Type")) == (204, None)
