"""The OpenAPI document is true: every call is in it, and it accepts what is accepted."""

from typing import Any

import msgspec
import pytest

from quorate.node.http.router import ROUTES
from quorate.node.wire.model import TaskRequest
from tests.node.http.conftest import Site
from tests.node.http.tasks.test_submit import FULL
from tests.node.http.test_bad_requests import SOME_ID


async def test_every_call_is_described_and_nothing_else(site: Site) -> None:
    status, document = await site.get("/openapi.json")
    assert (status, document["openapi"]) == (200, "3.1.0")
    described = {(method.upper(), path) for path, item in document["paths"].items() for method in item}
    assert described == {(route.method, route.path) for route in ROUTES}
    names = [operation["operationId"] for item in document["paths"].values() for operation in item.values()]
    assert len(names) == len(set(names))


async def test_every_reference_has_its_schema(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    schemas = document["components"]["schemas"]
    references = set(_references(document))
    assert references
    assert {name.removeprefix("#/components/schemas/") for name in references} <= set(schemas)


NOTHING_THERE = {"restore", "value", "peer_pause", "peer_resume", "breaker_reset", "session", "session_renew"}
NOTHING_THERE |= {"barrier_release", "latch_release", "peer_remove", "peer_drain"}
NOTHING_THERE |= {"outbox_letter", "outbox_forget", "invitation_revoke", "authorities"}
NOTHING_THERE |= {"reconciliation", "conflict", "conflict_resolve"}


async def test_every_described_call_answers_what_is_described(site: Site) -> None:
    """Asked as described, each call answers with a described status; a call described as not built says so."""
    _, document = await site.get("/openapi.json")
    task = site.peer.put(held=True)
    bodies: dict[str, Any] = {"submit": {"handler": "shop.ship"}, "wait": {"ids": [task], "wait": 0}}
    bodies |= {"restore": {"checkpoint": 1}, "value_put": 1, "value_count": {"delta": 2}}
    bodies |= {"namespace_set": {"weight": 2}, "pause": {"kind": "cluster"}}
    _, invited = await site.post("/v1/cluster/invitations", {})
    newcomer = {"newcomer": "n" * 43, "raft": "127.0.0.1:7109", "http": "127.0.0.1:8109"}
    bodies |= {"peer_add": {"id": "d"}, "join": {"token": invited["token"], **newcomer}}
    bodies["breaker_reset"] = {"kind": "handler", "name": "x"}
    worker = {"handler": "shop.ship"}
    pool = {"mode": "worker_pool", "worker": worker, "open": True}
    _, group = await site.post("/v1/groups", pool)
    bodies |= {"group_submit": pool, "group_add": {"tasks": [worker]}, "group_items": {"items": [1]}}
    bodies |= {"config_put": {"retries": 1}, "rollout_set": {"new": "2"}, "conflict_resolve": {"keep": "cluster"}}
    await site.http.put("/v1/configs/x", json={})
    bodies["bulk"] = {"action": "forget", "all": True}
    bodies["schedule_set"] = {"rule": "30 2 * * *", "task": {"handler": "shop.ship"}}
    mine = {"owner": "me", "ttl": 10}
    bodies |= {"session_open": {"ttl": 10}, "lock_acquire": mine, "election_campaign": mine, "ring_take": mine}
    together = {"requests": [{"kind": "lock", "name": "x", "key": "k", "body": {}}], "wait": 0}
    bodies |= {"semaphore_acquire": {**mine, "limit": 2}, "membership_join": mine, "session_acquire": together}
    for kind in ("lock", "semaphore", "election", "membership", "ring"):
        bodies |= {f"{kind}_{verb}": {"owner": "me"} for verb in ("renew", "release", "resign", "leave", "pass")}
        bodies[f"{kind}_proclaim"] = {"owner": "me", "fence": 1, "value": 1}
    bodies["limiter_take"] = {"rate": 5}
    party = {"party": "me", "parties": 1}
    bodies |= {"barrier_arrive": {**party, "style": "double"}, "barrier_leave": {"party": "me"}}
    bodies |= {"latch_count_down": {"count": 1}, "latch_wait": {"count": 1}}
    bodies |= {"vote_propose": {"value": 1, "voters": {"a": 1}}, "vote_cast": {"voter": "a", "choice": "yes"}}
    bodies["election_proclaim"] = {"owner": "me", "fence": 1, "value": 1}
    for path, item in document["paths"].items():
        for method, operation in item.items():
            body = bodies.get(operation["operationId"])
            thing = group["id"] if path.startswith("/v1/groups") else task
            for dropped in ("schedule", "rollout"):  # each of these calls needs one, and one of them drops it
                if path.startswith(f"/v1/{dropped}s"):
                    await site.http.put(f"/v1/{dropped}s/x", json=bodies[f"{dropped}_set"])
            place = path.replace("{id}", thing).replace("{name}", "x").replace("{key}", "x").replace("{number}", "1")
            async with site.http.request(method, place, json=body) as answer:
                allowed = set(operation["responses"]) - {"default"}
                if operation["operationId"] in ("retry", "group_resolve"):
                    assert answer.status == 409, "it has not failed, and nothing waits for a person"
                elif operation["operationId"].endswith(("_break", "_proclaim")):
                    assert answer.status == 409, "it was released just before"
                elif operation["operationId"] in NOTHING_THERE:
                    assert answer.status == 404, "nothing is there"
                elif operation["operationId"] == "resume":
                    assert answer.status == 400, "it does not say what"
                else:
                    assert str(answer.status) in allowed, (method, path, answer.status)
                content = operation["responses"].get(str(answer.status), {}).get("content", {})
                if content:
                    assert answer.content_type in content


ELSEWHERE = {"config"}
"""Of the tests of configurations."""


async def test_the_described_task_is_the_accepted_task(site: Site) -> None:
    """Property by property, from the document alone: what the schema allows is accepted, what it forbids refused."""
    _, document = await site.get("/openapi.json")
    schema = document["components"]["schemas"]["TaskAsked"]
    assert (
        set(schema["properties"])
        == {field.name for field in msgspec.structs.fields(TaskRequest)}
        == set(FULL) | ELSEWHERE
    )
    assert schema["required"] == ["handler"]
    assert schema["additionalProperties"] is False
    wrong: dict[str, Any] = {"string": 7, "integer": "x", "number": "x", "boolean": "x", "array": 7, "object": 7}
    for name, described in schema["properties"].items():
        choices = described.get("anyOf", [described])
        kinds = {choice.get("type", "object") for choice in choices} | ({"string"} if "enum" in described else set())
        bad = next(value for kind, value in wrong.items() if kind in kinds)
        status, told = await site.post("/v1/tasks", {"handler": "shop.ship", name: bad})
        assert (status, told["field"]) == (400, name)
        if "default" in described:
            status, told = await site.post("/v1/tasks", {"handler": "shop.ship", name: described["default"]})
            assert status == 201, (name, told)


@pytest.mark.parametrize("kind", ["TaskTold", "PageTold", "TimelineTold", "WhyTold", "ClusterTold"])
async def test_answers_have_the_described_members(site: Site, kind: str) -> None:
    _, document = await site.get("/openapi.json")
    task = site.peer.put()
    path = {
        "TaskTold": f"/v1/tasks/{task}",
        "PageTold": "/v1/tasks",
        "TimelineTold": f"/v1/tasks/{task}/events",
        "WhyTold": f"/v1/tasks/{task}/why",
        "ClusterTold": "/v1/cluster",
    }[kind]
    _, told = await site.get(path)
    schema = document["components"]["schemas"][kind]
    assert set(schema["required"]) <= set(told) <= set(schema["properties"])


async def test_problems_have_the_described_members(site: Site) -> None:
    _, document = await site.get("/openapi.json")
    _, told = await site.get(f"/v1/tasks/{SOME_ID}")
    assert set(told) <= set(document["components"]["schemas"]["ProblemTold"]["properties"])


def _references(value: Any) -> list[str]:
    if isinstance(value, dict):
        own = [value["$ref"]] if "$ref" in value else []
        return own + [found for inner in value.values() for found in _references(inner)]
    if isinstance(value, list):
        return [found for inner in value for found in _references(inner)]
    return []
