"""Tests for the peer's end of a channel: outcomes, access, overload, arbitrary input and shutdown."""

import asyncio
import json
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from structlog.testing import capture_logs

from quorate import AsyncClient, Client
from quorate.api import channel as api
from quorate.node.http import HttpSettings, channel
from quorate.node.http.settings import HttpLimits
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.task import TaskId
from tests.node.http.channel_client import RawChannel, open_channel
from tests.node.http.conftest import OpenSite, Site
from tests.polling import wait_until

NOOP = {"handler": "builtin.noop"}
TOKEN = {"Authorization": "Bearer secret"}
EMPTY_TEXT, PING, PONG = (bytes([0x80 | opcode, 0x80, 0, 0, 0, 0]) for opcode in (1, 9, 10))
Connect = Callable[..., Awaitable[RawChannel]]


@pytest.fixture
async def connect() -> AsyncIterator[Connect]:
    opened: list[RawChannel] = []

    async def connect_to(site: Site, **headers: str) -> RawChannel:
        opened.append(await open_channel(site, headers))
        return opened[-1]

    yield connect_to
    for each in opened:
        await each.socket.close()


def count(site: Site, operation: str, status: int) -> float:
    labels = {"operation": operation, "status": str(status)}
    return site.registry.get_sample_value("quorate_http_requests_total", labels) or 0


def count_watches(site: Site) -> tuple[int, int]:
    return site.server._service.channel_watches, site.peer.reactor.waiters.waiting


async def submit_watched(client: RawChannel, **fields: object) -> TaskId:
    response = await client.request("POST", "/v1/tasks", NOOP | fields, watch=True)
    assert response["watching"] == response["body"]["id"]
    return TaskId(response["watching"])


# --- Outcomes


@pytest.mark.parametrize(
    ("body", "headers"),
    [
        (NOOP, {"Idempotency-Key": "k"}),
        (NOOP, {"Idempotency-Key": " k\t"}),
        ({"tasks": [NOOP | {"key": "a"}, NOOP | {"key": "b"}]}, {}),
        (NOOP | {"priority": "high"}, {}),
        (NOOP | {"key": "k", "args": ["x" * 3_000]}, {}),
        ({"handler": "unknown"}, {}),
        (NOOP, {"Quorate-Timeout": "never"}),
        (NOOP, {"Quorate-Shard": "north"}),
    ],
)
async def test_submission_has_the_same_response_and_metrics_as_over_http(
    open_site: OpenSite, connect: Connect, body: object, headers: dict[str, str]
) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=2_000)))
    response = await (await connect(site)).request("POST", "/v1/tasks", body, headers=headers)
    assert (response["status"], response["body"]) == await site.post("/v1/tasks", body, **headers)
    assert count(site, "submit", response["status"]) == 2


def test_header_names_from_another_shard_get_their_documented_case() -> None:
    response = channel.build_response(web.Response(headers={"quorate-shard": "north"}))
    assert response.headers == {"Quorate-Shard": "north"}


async def test_signal_is_audited_and_submission_continues_its_trace(site: Site, connect: Connect) -> None:
    client, trace = await connect(site), "4bf92f3577b34da6a3ce929d0e0e4736"
    headers = {"traceparent": f"00-{trace}-00f067aa0ba902b7-01"}
    assert (await client.request("POST", "/v1/tasks", NOOP, headers=headers))["body"]["trace_id"] == trace
    path = f"/v1/tasks/{site.peer.put(held=True)}/signals/go"
    with capture_logs() as events:
        await client.request("POST", path, {"value": 1})
        await site.post(path, {"value": 1})
    first, second = [event for event in events if event["event"] == "audit"]
    assert first == second


@pytest.mark.parametrize(("args", "has_args"), [([1], True), (["x" * 2_000], False)])
async def test_success_is_pushed_without_large_arguments(
    site: Site, connect: Connect, args: list[object], has_args: bool
) -> None:
    client = await connect(site)
    task = await submit_watched(client, args=args)
    site.peer.succeed(task, b"42")
    pushed = await client.socket.receive_json()
    assert (pushed["type"], pushed["id"], pushed["task"]["result"]) == ("result", task, 42)
    assert ("args" in pushed["task"], count_watches(site)) == (has_args, (0, 0))


async def test_result_is_pushed_after_a_signal_that_was_accepted(site: Site, connect: Connect) -> None:
    client, task = await connect(site), site.peer.put()
    path = f"/v1/tasks/{task}/signals/go"
    assert "watching" not in await client.request("POST", path, {"value": 1})
    assert "watching" not in await client.request("POST", path, {"unknown": 1}, watch=True)
    for _ in range(2):
        assert (await client.request("POST", path, {"value": 1}, watch=True))["watching"] == task
    assert count_watches(site) == (1, 1)
    site.peer.succeed(task, b"42")
    assert (await client.socket.receive_json())["task"]["result"] == 42


async def test_failure_is_not_pushed_because_the_task_may_have_been_retried(site: Site, connect: Connect) -> None:
    client = await connect(site)
    site.peer.fail(task := await submit_watched(client))
    assert await client.socket.receive_json() == {"type": "result", "id": task}


async def test_success_is_not_pushed_by_a_peer_that_has_lost_the_leader(
    site: Site, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await connect(site)
    task = await submit_watched(client)
    monkeypatch.setattr(site.peer.replica, "is_current", lambda: False)
    site.peer.succeed(task, b"42")
    assert await client.socket.receive_json() == {"type": "result", "id": task}


async def test_success_is_not_pushed_if_an_island_may_have_another_result(site: Site, connect: Connect) -> None:
    client = await connect(site)
    site.peer.succeed(task := await submit_watched(client, partition={"on_partition": "continue"}), b"42")
    assert await client.socket.receive_json() == {"type": "result", "id": task}


# --- Access. `test_access_matrix.py` also sends each operation through a channel.


@pytest.mark.parametrize(
    ("headers", "status"),
    [({}, 401), (TOKEN | {"Origin": "https://evil.example"}, 403), (TOKEN | {"Host": "evil.example"}, 421)],
)
async def test_handshake_needs_credentials_and_a_trusted_origin(
    open_site: OpenSite, headers: dict[str, str], status: int
) -> None:
    site = await open_site(HttpSettings(requires_auth=True, tokens={hash_token("secret"): "app"}))
    with pytest.raises(aiohttp.WSServerHandshakeError) as raised:
        await open_channel(site, headers)
    assert raised.value.status == status


async def test_result_is_not_pushed_to_a_caller_that_may_not_read_it(open_site: OpenSite, connect: Connect) -> None:
    principals = {"app": Permissions(None, frozenset(["submit"]))}
    site = await open_site(HttpSettings(tokens={hash_token("secret"): "app"}, principals=principals))
    client = await connect(site, **TOKEN)
    site.peer.succeed(task := await submit_watched(client), b'"confidential"')
    assert await client.socket.receive_json() == {"type": "result", "id": task}


async def test_revoked_token_ends_an_idle_channel(open_site: OpenSite, connect: Connect) -> None:
    tokens = {hash_token("secret"): "app"}
    site = await open_site(HttpSettings(requires_auth=True, tokens=tokens))
    client = await connect(site, **TOKEN)
    await submit_watched(client)
    tokens.clear()
    site.server._sweep()
    assert await client.is_closed()
    await wait_until(lambda: count_watches(site) == (0, 0))


@pytest.mark.parametrize(
    ("message", "field"),
    [
        ({"method": "GET", "target": "/v1/cluster"}, "target"),
        ({"method": "GET", "target": "/v1/channel"}, "target"),
        ({"headers": {"Authorization": "Bearer other"}}, "headers"),
        ({"headers": {"Quorate-Principal": "{}"}}, "headers"),
        ({"headers": {"Quorate-Blobs": "include"}}, "headers"),
        ({"headers": {"Prefer": "wait=1\r\nX: y"}}, "Prefer"),
        ({"unknown": 1}, ""),
    ],
)
async def test_unsupported_message_is_rejected(site: Site, connect: Connect, message: Any, field: str) -> None:
    client = await connect(site)
    response = await client.send(json.dumps({"method": "POST", "target": "/v1/tasks", "body": NOOP} | message))
    assert (response["status"], response["body"].get("field", ""), site.peer.submitted) == (400, field, [])


# --- Overload


async def test_only_requests_count_against_the_request_limit(open_site: OpenSite, connect: Connect) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(requests=1)))
    waiting, other = await connect(site), await connect(site)
    task = site.peer.put()
    poll = asyncio.create_task(waiting.request("GET", f"/v1/tasks/{task}?wait=60"))
    await wait_until(lambda: site.peer.reactor.waiters.waiting == 1)
    response = await other.request("POST", "/v1/tasks", NOOP)
    assert (response["status"], response["headers"]["Retry-After"], site.peer.submitted) == (429, "1", [])
    site.peer.succeed(task, b"1")
    assert (await poll)["status"] == 200
    assert (await other.request("POST", "/v1/tasks", NOOP))["status"] == 201


async def test_body_counts_against_the_byte_limit(open_site: OpenSite, connect: Connect) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=60_000, bodies_bytes=60_000)))
    stuck, other, large = await connect(site), await connect(site), NOOP | {"args": ["x" * 40_000]}
    site.peer.silent = True
    await stuck.socket.send_json({"method": "POST", "target": "/v1/tasks", "body": large})
    await wait_until(lambda: len(site.peer.submitted) == 1)
    assert (await other.request("POST", "/v1/tasks", large))["status"] == 429


async def test_idle_channel_is_evicted_at_the_connection_limit(open_site: OpenSite, connect: Connect) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(connections=1)))
    client = await connect(site)
    await submit_watched(client)
    assert (await site.post("/v1/tasks", NOOP))[0] == 201
    assert await client.is_closed()


async def test_idle_channel_times_out(open_site: OpenSite, connect: Connect) -> None:
    assert await (await connect(await open_site(HttpSettings(limits=HttpLimits(idle_s=0.01))))).is_closed()


async def test_oversized_message_closes_the_channel(site: Site, connect: Connect) -> None:
    client = await connect(site)
    assert (await client.send(" " * api.MAX_REQUEST_BYTES))["status"] == 400
    await client.socket.send_str(" " * (api.MAX_REQUEST_BYTES + 2))
    assert await client.is_closed()


async def test_watches_are_limited_and_end_with_their_channel(
    open_site: OpenSite, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channel, "MAX_WATCHES", 2)
    site = await open_site(HttpSettings(limits=HttpLimits(waiters=3)))
    client, other = await connect(site), await connect(site)
    oldest, *_ = [await submit_watched(client) for _ in range(3)]
    assert await client.socket.receive_json() == {"type": "result", "id": oldest}
    await submit_watched(other)
    assert "watching" not in await other.request("POST", "/v1/tasks", NOOP, watch=True)
    assert site.server._service.waiters.waiting == 0, "watches must not displace callers that wait"
    await client.socket.close()
    await wait_until(lambda: count_watches(site) == (1, 1))


async def test_client_that_never_reads_is_disconnected(open_site: OpenSite, connect: Connect) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(write_stall_s=0.05)))
    client = await connect(site)
    await submit_watched(client)
    site.peer.succeed(task := site.peer.put(), json.dumps("x" * 60_000).encode())
    for _ in range(1_000):
        await client.socket.send_json({"method": "GET", "target": f"/v1/tasks/{task}"})
    await wait_until(lambda: count_watches(site) == (0, 0))
    assert count(site, "get", 200) < 1_000
    assert site.server._service.admission.requests == 0


async def test_oversized_response_closes_the_channel_and_is_streamed_over_http(site: Site, connect: Connect) -> None:
    client, batch = await connect(site), {"tasks": [NOOP | {"key": str(n)} for n in range(100)]}
    for task in (await client.request("POST", "/v1/tasks", batch))["body"]["tasks"]:
        site.peer.succeed(task["id"], json.dumps("x" * 60_000).encode())
    await client.socket.send_json({"method": "POST", "target": "/v1/tasks", "body": batch})
    assert (await client.socket.receive()).data == aiohttp.WSCloseCode.MESSAGE_TOO_BIG
    status, body = await site.post("/v1/tasks", batch)
    assert (status, len(body["tasks"]), site.server._service.admission.requests) == (201, 100, 0)


def find_connection(site: Site) -> Any:
    (connection,) = site.server._server.connections
    return connection


@pytest.mark.parametrize("frame", [EMPTY_TEXT, PING, PONG], ids=["text", "ping", "pong"])
async def test_flood_of_empty_frames_does_not_block_the_event_loop(site: Site, connect: Connect, frame: bytes) -> None:
    client, turns = await connect(site), 0
    message = json.dumps({"method": "POST", "target": "/v1/tasks", "body": NOOP}).encode()
    find_connection(site).data_received(frame * 200 + bytes([0x81, 0x80 | len(message), 0, 0, 0, 0]) + message)
    while not site.peer.submitted:
        turns += 1
        await asyncio.sleep(0)
    assert turns >= 200
    assert not await client.is_closed()


@pytest.mark.parametrize("frame", [EMPTY_TEXT, PING], ids=["text", "ping"])
async def test_flood_of_empty_frames_behind_a_request_is_not_buffered(
    site: Site, connect: Connect, frame: bytes
) -> None:
    client = await connect(site)
    await client.socket.send_json({"method": "GET", "target": f"/v1/tasks/{site.peer.put()}?wait=60"})
    await wait_until(lambda: site.peer.reactor.waiters.waiting == 1)
    connection = find_connection(site)
    connection.data_received(frame * 40_000)
    is_reading = connection.transport.is_reading()
    connection.abort()
    assert not is_reading


async def test_shutdown_closes_idle_channels_and_answers_waiting_ones(site: Site, connect: Connect) -> None:
    idle, waiting = await connect(site), await connect(site)
    poll = asyncio.create_task(waiting.request("GET", f"/v1/tasks/{site.peer.put()}?wait=600"))
    await wait_until(lambda: site.peer.reactor.waiters.waiting == 1)
    await asyncio.wait_for(site.server.stop(600.0), 30.0)
    assert (await poll)["body"]["state"] == "ready"
    assert (await idle.socket.receive()).data == aiohttp.WSCloseCode.GOING_AWAY
    assert await waiting.is_closed()


# --- Arbitrary input


@pytest.mark.parametrize(
    ("changed", "field"),
    [
        ({"Sec-WebSocket-Key": "schlüssel"}, "Upgrade"),
        ({"Sec-WebSocket-Version": "1"}, "Upgrade"),
        ({"Sec-WebSocket-Protocol": "chat"}, "Sec-WebSocket-Protocol"),
    ],
)
async def test_invalid_handshake_is_rejected(site: Site, changed: dict[str, str], field: str) -> None:
    headers = {"Upgrade": "websocket", "Connection": "upgrade", "Sec-WebSocket-Version": "13"}
    status, problem = await site.get("/v1/channel", **headers | {"Sec-WebSocket-Key": "A" * 22 + "=="} | changed)
    assert (status, problem["field"]) == (400, field)


@pytest.mark.parametrize(
    ("query", "headers"), [("?" + "&" * 9_000, {}), ("", {"Prefer": "," * 9_000})], ids=["target", "header"]
)
async def test_target_and_headers_have_the_size_limit_of_http(
    site: Site, connect: Connect, query: str, headers: dict[str, str]
) -> None:
    response = await (await connect(site)).request("POST", f"/v1/tasks{query}", NOOP, headers=headers)
    assert (response["status"], site.peer.submitted) == (431, [])


async def test_mutated_messages_get_a_response_and_never_an_internal_error(site: Site, connect: Connect) -> None:
    client, rng, task = await connect(site), random.Random(0), site.peer.put(held=True)
    headers = {"Idempotency-Key": "k", "Quorate-Timeout": "1"}
    valid = [
        {"method": "POST", "target": "/v1/tasks", "headers": headers, "body": NOOP | {"args": [1]}, "watch": True},
        {"method": "GET", "target": f"/v1/tasks/{task}?consistency=stale"},
        {"method": "POST", "target": f"/v1/tasks/{task}/signals/go", "headers": headers, "body": {"value": 1}},
    ]
    pieces = [
        b"",
        b"\xff",
        b"\0",
        b'"',
        b"%",
        b"%ff",
        b"/",
        b"?",
        b"\\ud800",
        b"\\u0000",
        b"null",
        b"[" * 5_000,
        b"{id}",
    ]
    for _ in range(600):
        message = json.dumps(rng.choice(valid)).encode()
        start = rng.randrange(len(message))
        message = message[:start] + rng.choice(pieces) + message[start + rng.choice((0, 1, 5)) :]
        assert (await client.send(message))["status"] < 500, message
    assert (await client.request("POST", "/v1/tasks", NOOP))["status"] == 201


# --- The real clients


@pytest.mark.parametrize(("is_own", "reads"), [(True, 0), (False, 2)])
async def test_signal_of_the_submitter_renews_the_watch_that_ended_with_its_channel(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_own: bool, reads: int
) -> None:
    monkeypatch.setattr("quorate.client.transport.channels.MIN_HTTP_RESPONSES", 0)
    monkeypatch.setattr("quorate.client.transport.channels.PUSH_WAIT_S", 60.0)
    site.server.listen_on_socket(path := tmp_path / "socket", is_locked=True)
    with Client(f"unix:{path}") as blocking:
        async with AsyncClient(f"unix:{path}") as client:
            with monkeypatch.context() as patch:
                patch.setattr("quorate.client.transport.channels.IDLE_CONNECTION_S", 0.0)
                first = await asyncio.to_thread(blocking.submit, "builtin.echo")
                second = await client.submit("builtin.echo")
            if not is_own:
                first, second = blocking.task(first.id), client.task(second.id)
            await asyncio.to_thread(first.signal, "go")
            await second.signal("go")
            await wait_until(lambda: count(site, "channel", 101) == 4 and count_watches(site)[0] == 2 * is_own)
            for handle in (first, second):
                site.peer.succeed(TaskId(handle.id), b"7")
            assert (await asyncio.to_thread(first.result), await second.result()) == (7, 7)
            assert count(site, "get", 200) == reads


async def test_both_clients_receive_pushed_results_through_a_unix_socket(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.client.transport.channels.MIN_HTTP_RESPONSES", 0)
    monkeypatch.setattr("quorate.client.transport.channels.PUSH_WAIT_S", 60.0)
    site.server.listen_on_socket(path := tmp_path / "socket", is_locked=True)
    value = "x" * 2_000
    with Client(f"unix:{path}") as blocking:
        async with AsyncClient(f"unix:{path}") as client:
            first = await asyncio.to_thread(blocking.submit, "builtin.echo", value)
            second = await client.submit("builtin.echo", value)
            for handle in (first, second):
                site.peer.succeed(TaskId(handle.id), b"7")
            assert (await asyncio.to_thread(first.result), await second.result()) == (7, 7)
            assert (count(site, "channel", 101), count(site, "get", 200)) == (2, 0)
            assert (await asyncio.to_thread(first.info)).args == (await second.future()).args == [value]
