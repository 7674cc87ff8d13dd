"""The key-value store and task checkpoints, through HTTP, the clients and the CLI."""

import asyncio
from typing import Any

import pytest
from yarl import URL

from quorate.cli import main
from quorate.client.aio import AsyncClient
from quorate.client.sync import Client
from quorate.consensus.protocol.commands import Finish, SaveCheckpoint, SetResult
from quorate.errors import ConflictError, NotFoundError, RequestRejectedError
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, checksum_of
from quorate.scheduling.model.task import Retry, TaskId
from tests.node.http.conftest import OpenSite, Site


async def put(site: Site, key: str, value: Any, **headers: str) -> tuple[int, Any, str]:
    header_map = {name.replace("_", "-"): text for name, text in headers.items()}
    async with site.http.put(f"/v1/kv/{key}", json=value, headers=header_map) as response:
        return response.status, await response.json(content_type=None), response.headers.get("ETag", "")


async def test_kv_put_and_get_return_version_as_etag(site: Site) -> None:
    status, data, tag = await put(site, "rate", {"limit": 5})
    assert (status, data["version"], tag) == (200, 1, '"1"')
    async with site.http.get("/v1/kv/rate") as response:
        assert response.headers["ETag"] == '"1"'
        data = await response.json()
    assert (data["value"], data["key"], data["namespace"], data["task"]) == ({"limit": 5}, "rate", "default", None)
    assert data["principal"] == "anonymous"


async def test_kv_key_can_be_percent_encoded(site: Site) -> None:
    """Many HTTP clients percent-encode `:` in a path, so the server must decode keys (RFC 3986, section 2.4).

    A key that decodes to invalid UTF-8 or to control characters is rejected.
    """
    await put(site, "shop:rate", 5)
    for path in ("shop%3Arate", "shop%3arate", "%73hop:rate"):
        async with site.http.get(URL(f"http://127.0.0.1:{site.port}/v1/kv/{path}", encoded=True)) as response:
            assert (response.status, (await response.json())["key"]) == (200, "shop:rate")
    for path in ("a%FF", "a%0D%0AX:1", "a%2"):
        async with site.http.get(URL(f"http://127.0.0.1:{site.port}/v1/kv/{path}", encoded=True)) as response:
            assert (response.status, (await response.json())["field"]) == (400, "key")


async def test_kv_put_honours_version_preconditions(site: Site) -> None:
    await put(site, "k", 1)
    status, data, _ = await put(site, "k", 2, If_Match='"9"')
    assert (status, data["field"], data["outcome"]) == (412, "If-Match", "refused")
    assert site.peer.machine.kv.value("default", "k").version == 1  # type: ignore[union-attr]
    assert (await put(site, "k", 2, If_Match='"1"'))[0] == 200
    assert (await put(site, "k", 3, If_None_Match="*"))[0] == 412
    assert (await put(site, "new", 3, If_None_Match="*"))[0] == 200


async def test_kv_delete_is_idempotent_without_precondition(site: Site) -> None:
    await put(site, "k", 1)
    for _ in range(2):
        async with site.http.delete("/v1/kv/k") as response:
            assert response.status == 204
    async with site.http.delete("/v1/kv/k", headers={"If-Match": '"1"'}) as response:
        assert response.status == 412
    assert (await site.get("/v1/kv/k"))[0] == 404


@pytest.mark.parametrize(
    ("path", "headers", "body", "status", "field"),
    [
        ("/v1/kv/.hidden", {}, b"1", 400, "key"),
        (f"/v1/kv/{'k' * 201}", {}, b"1", 400, "key"),
        ("/v1/kv/k?namespace=no%20spaces", {}, b"1", 400, "namespace"),
        ("/v1/kv/k?nomspace=x", {}, b"1", 400, "nomspace"),
        ("/v1/kv/k", {"If-Match": "*"}, b"1", 400, "If-Match"),
        ("/v1/kv/k", {"If-Match": 'W/"1"'}, b"1", 400, "If-Match"),
        ("/v1/kv/k", {"If-None-Match": '"1"'}, b"1", 400, "If-None-Match"),
        ("/v1/kv/k", {"If-None-Match": "*", "If-Match": '"1"'}, b"1", 400, "If-None-Match"),
        ("/v1/kv/k", {}, b"{", 400, "value"),
        ("/v1/kv/k", {}, b"[" * 80 + b"]" * 80, 400, "value"),
        ("/v1/kv/k", {}, b'"' + b"x" * 262_144 + b'"', 413, "value"),
    ],
)
async def test_invalid_kv_request_is_rejected_without_writing_to_raft_log(
    site: Site, path: str, headers: dict[str, str], body: bytes, status: int, field: str
) -> None:
    headers = {"Content-Type": "application/json", **headers}
    async with site.http.put(path, data=body, headers=headers) as response:
        data = await response.json(content_type=None)
    assert (response.status, data.get("field")) == (status, field)
    assert site.peer.called == []


async def test_kv_list_is_paginated_in_key_order(site: Site) -> None:
    for key in ("b.2", "a.1", "b.1", "b.3"):
        await put(site, key, key)
    status, first = await site.get("/v1/kv?prefix=b.&limit=2")
    assert (status, [value["key"] for value in first["values"]]) == (200, ["b.1", "b.2"])
    _, second = await site.get(f"/v1/kv?prefix=b.&limit=2&cursor={first['cursor']}")
    assert ([value["key"] for value in second["values"]], second["cursor"]) == (["b.3"], None)
    status, data = await site.get("/v1/kv?cursor=nonsense")
    assert (status, data["field"]) == (400, "cursor")
    status, data = await site.get("/v1/kv?prefix=%2F")
    assert (status, data["field"]) == (400, "prefix")


def save(site: Site, task: TaskId, state: bytes) -> None:
    fence = site.peer.machine.tasks[task].fence
    site.peer._apply(SaveCheckpoint(task, fence, Checkpoint(state, checksum_of(state))))


async def test_checkpoints_can_be_listed_and_restored(site: Site) -> None:
    task = site.peer.put(retry=Retry(max=3))
    site.peer.start(task)
    for state in (b'{"n":1}', b'{"n":2}'):
        save(site, task, state)
    status, data = await site.get(f"/v1/tasks/{task}/checkpoints")
    assert status == 200
    assert [(item["checkpoint"], item["state"], item["valid"]) for item in data["checkpoints"]] == [
        (2, {"n": 2}, True),
        (1, {"n": 1}, True),
    ]
    assert data["resumes_from"] == 2
    status, data = await site.post(f"/v1/tasks/{task}/restore", {"checkpoint": 1})
    assert (status, data["resumes_from"], data["checkpoints"][1]["selected"]) == (200, 1, True)
    kinds = [event["kind"] for event in (await site.get(f"/v1/tasks/{task}/events"))[1]["events"]]
    assert kinds[-1] == "restoring"


async def test_unknown_checkpoint_error_lists_available_checkpoints(site: Site) -> None:
    task = site.peer.put()
    site.peer.start(task)
    save(site, task, b"1")
    status, data = await site.post(f"/v1/tasks/{task}/restore", {"checkpoint": 7})
    assert (status, data["field"]) == (404, "checkpoint")
    assert "available: [1]" in data["detail"]
    for body, field in (({}, "checkpoint"), ({"checkpoint": 0}, "checkpoint"), ({"chekpoint": 1}, "chekpoint")):
        status, data = await site.post(f"/v1/tasks/{task}/restore", body)
        assert (status, data["field"]) == (400, field)


async def test_custom_events_appear_in_timeline_and_event_stream(site: Site) -> None:
    task = site.peer.put()
    fence = site.peer.start(task)
    site.peer._apply(Finish(task, fence, (CustomEvent("paid", '{"cents":5}'), CustomEvent("done"), SetResult(b"1"))))
    _, data = await site.get(f"/v1/tasks/{task}/events")
    own = [(item["detail"], item.get("data")) for item in data["events"] if item["kind"] == "event"]
    assert own == [("paid", {"cents": 5}), ("done", None)]
    assert data["events"][-1]["kind"] == "succeeded"
    async with site.http.get("/v1/events?after=0.0") as stream:
        seen = b""
        while b"succeeded" not in seen:
            seen += await stream.content.readany()
    assert b'"kind":"event"' in seen
    assert b'"detail":"paid","data":{"cents":5}' in seen


async def test_sync_and_async_clients_support_kv_operations(site: Site) -> None:
    async with AsyncClient(f"http://127.0.0.1:{site.port}", timeout=5) as client:
        version = await client.kv.put("rate", [1, 2], expect=0)
        assert (await client.kv.get("rate")).value == [1, 2]
        with pytest.raises(ConflictError):
            await client.kv.put("rate", 3, expect=version + 1)
        assert [item.key async for item in client.kv.list("ra")] == ["rate"]
        await client.kv.delete("rate", expect=version)
        with pytest.raises(NotFoundError):
            await client.kv.get("rate")

    def sync() -> None:
        with Client(f"http://127.0.0.1:{site.port}", timeout=5) as client:
            client.kv.put("a", 1)
            client.kv.put("b", 2, namespace="shop")
            assert client.kv.get("b", namespace="shop").value == 2
            assert [item.key for item in client.kv.list()] == ["a"]
            with pytest.raises(RequestRejectedError) as refused:
                client.kv.put("no/slash", 1)
            assert refused.value.status in (400, 404)
            client.kv.delete("a")
            assert list(client.kv.list()) == []

    await asyncio.to_thread(sync)


async def test_cli_supports_kv_and_checkpoint_commands(
    site: Site, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"http://127.0.0.1:{site.port}")
    task = site.peer.put()
    site.peer.start(task)
    save(site, task, b'{"n":1}')

    async def run(*args: str) -> tuple[int, str]:
        code = await asyncio.to_thread(main, args)
        out, error = capsys.readouterr()
        return code, out + error

    assert (await run("kv", "put", "rate", "5"))[0] == 0
    assert (await run("kv", "put", "rate", "6", "--expect", "9"))[0] == 4
    code, out = await run("kv", "get", "rate", "-o", "json")
    assert (code, '"value":5' in out) == (0, True)
    assert (await run("kv", "get", "nothing"))[0] == 3
    code, out = await run("kv", "list", "ra", "-o", "json")
    assert (code, out.count('"key"')) == (0, 1)
    assert (await run("kv", "delete", "rate"))[0] == 0
    code, out = await run("task", "checkpoint", "list", task)
    assert (code, "CHECKPOINT" in out) == (0, True)
    assert (await run("task", "checkpoint", "restore", task, "1"))[0] == 0
    code, out = await run("task", "checkpoint", "restore", task, "8")
    assert (code, "available: [1]" in out) == (3, True)


async def test_kv_write_without_quorum_is_rejected(open_site: OpenSite) -> None:
    site = await open_site()
    site.peer.quorum = False
    status, data, _ = await put(site, "k", 1, Quorate_Timeout="0.1")
    assert (status, data["outcome"]) == (503, "refused")


async def test_kv_write_with_idempotency_key_applies_once(site: Site) -> None:
    for _ in range(2):
        status, data, _ = await put(site, "k", 1, If_None_Match="*", Idempotency_Key="one")
        assert (status, data["version"]) == (200, 1)
    status, data, _ = await put(site, "k", 2, Idempotency_Key="one")
    assert (status, data["field"]) == (422, "Idempotency-Key")
    for _ in range(2):
        async with site.http.post(
            "/v1/kv/n/increment", json={"delta": 5}, headers={"Idempotency-Key": "x"}
        ) as response:
            assert (await response.json())["value"] == 5


@pytest.mark.parametrize(
    ("query", "status", "field"),
    [
        ("ttl=-1", 400, "ttl"),
        ("ttl=nan", 400, "ttl"),
        ("session=gone", 404, "session"),
        ("session=01J.7", 400, "session"),
    ],
)
async def test_invalid_kv_retention_options_are_rejected(site: Site, query: str, status: int, field: str) -> None:
    async with site.http.put(f"/v1/kv/k?{query}", json=1) as response:
        assert (response.status, (await response.json())["field"]) == (status, field)
    assert site.peer.machine.kv.value("default", "k") is None


async def test_kv_client_supports_counters_and_watches(site: Site) -> None:
    async with AsyncClient(f"http://127.0.0.1:{site.port}", timeout=5) as client:
        assert [await client.kv.increment("n"), await client.kv.increment("n", 4)] == [1, 5]
        events = client.events("0.0", primitive="value", name="n")
        assert [(await anext(events)).data["value"] for _ in range(2)] == [1, 5]
