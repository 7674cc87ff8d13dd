"""Streaming endpoints: NDJSON submission, waiting for many tasks, and the event stream."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Callable
from typing import Any, get_args

import aiohttp
import msgspec
import pytest
from aiohttp import web

from quorate.api.tasks import SHORT_STREAM_BYTES
from quorate.consensus.protocol.commands import PutConfig
from quorate.consensus.protocol.events import Event
from quorate.node.http import HttpLimits, HttpSettings
from quorate.node.http.event_info import encode_event
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.task import Retry
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.fake_peer import FakePeer
from tests.polling import eventually_async, wait_until

NDJSON = {"Content-Type": "application/x-ndjson"}


async def _stream(site: Site, *lines: object, **headers: str) -> tuple[int, list[dict[str, Any]]]:
    body = b"\n".join(line if isinstance(line, bytes) else json.dumps(line).encode() for line in lines)
    header_map = NDJSON | {name.replace("_", "-"): value for name, value in headers.items()}
    async with site.http.post("/v1/tasks", data=body, headers=header_map) as response:
        return response.status, [json.loads(line) for line in (await response.text()).splitlines()]


async def test_ndjson_returns_one_result_per_line_in_order(site: Site) -> None:
    status, lines = await _stream(
        site,
        {"handler": "shop.charge"},
        b"{not json",
        {"handler": "shop.missing"},
        b"",
        {"handler": "shop.ship", "priority": 1000},
        {"handler": "shop.ship"},
    )
    assert status == 200
    assert [line["line"] for line in lines] == [1, 2, 3, 4, 5]
    assert [line["status"] for line in lines] == [201, 400, 400, 400, 201]
    assert [line.get("field") for line in lines[1:4]] == [None, "handler", "priority"]
    assert [line["id"] for line in (lines[0], lines[4])] == list(site.peer.machine.tasks)


async def test_ndjson_derives_idempotency_key_per_line(site: Site) -> None:
    first = await _stream(site, {"handler": "shop.charge"}, {"handler": "shop.ship"}, Idempotency_Key="batch")
    again = await _stream(
        site, {"handler": "shop.charge"}, {"handler": "shop.ship"}, {"handler": "shop.ship"}, Idempotency_Key="batch"
    )
    assert [line["id"] for line in again[1][:2]] == [line["id"] for line in first[1]]
    assert [line["replayed"] for line in again[1]] == [True, True, False]
    assert [task.key for task in site.peer.machine.tasks.values()] == ["batch/1", "batch/2", "batch/3"]


async def test_rejected_ndjson_line_does_not_fail_its_batch(site: Site) -> None:
    await site.post("/v1/tasks", {"handler": "shop.charge", "key": "taken"})
    _, lines = await _stream(
        site, {"handler": "shop.ship"}, {"handler": "shop.ship", "key": "taken"}, {"handler": "shop.ship"}
    )
    assert [line["status"] for line in lines] == [201, 422, 201]


async def test_task_in_ndjson_submission_can_depend_on_earlier_lines_but_not_later_ones(site: Site) -> None:
    _, lines = await _stream(
        site,
        {"handler": "shop.charge", "ref": "c"},
        {"handler": "shop.ship", "after": ["c"]},
        {"handler": "shop.ship", "after": ["later"]},
        {"handler": "shop.ship", "ref": "c"},
    )
    assert [line["status"] for line in lines] == [201, 201, 400, 400]
    assert site.peer.machine.tasks[lines[1]["id"]].after == (lines[0]["id"],)


async def test_lagging_peer_catches_up_with_leader_before_rejecting_unknown_task_config(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = site.peer.read

    def catch_up_then_read(deadline: float, reply: Callable[[int | None], None]) -> None:
        site.peer._apply(PutConfig("new", TaskConfig(retries=2)))
        read(deadline, reply)

    monkeypatch.setattr(site.peer, "read", catch_up_then_read)
    _, lines = await _stream(
        site, {"handler": "shop.ship", "config": "new"}, {"handler": "shop.ship", "config": "in'valid"}
    )
    assert [(line["status"], line.get("field")) for line in lines] == [(201, None), (400, "config")]
    assert site.peer.machine.tasks[lines[0]["id"]].retry == Retry(max=2)


async def test_ndjson_lines_are_submitted_in_batches(site: Site) -> None:
    _, lines = await _stream(site, *[{"handler": "shop.ship"}] * 5_000)
    assert len({line["id"] for line in lines}) == 5_000
    assert len(site.peer.submitted) < 100


async def test_ndjson_results_arrive_before_request_ends(site: Site) -> None:
    more = asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        yield b'{"handler":"shop.ship"}\n'
        await more.wait()
        yield b'{"handler":"shop.ship"}'

    async with site.http.post("/v1/tasks", data=body(), headers=NDJSON) as response:
        first = json.loads(await asyncio.wait_for(response.content.readline(), 2.0))
        assert first["status"] == 201
        more.set()
        assert json.loads(await asyncio.wait_for(response.content.readline(), 2.0))["line"] == 2


async def test_ndjson_submission_with_prefer_wait_streams_each_task_as_it_finishes(site: Site) -> None:
    body = b'{"handler":"shop.ship"}\n' * 2
    async with site.http.post("/v1/tasks", data=body, headers=NDJSON | {"Prefer": "wait=60"}) as response:
        accepted = [json.loads(await response.content.readline())["id"] for _ in range(2)]
        for task in reversed(accepted):
            site.peer.succeed(task, b"7")
            info = json.loads(await response.content.readline())
            assert (info["id"], info["result"], "args" in info) == (task, 7, False)
        assert await response.read() == b""


async def test_ndjson_submission_with_a_rejected_line_does_not_wait(site: Site) -> None:
    _, lines = await _stream(site, {"handler": "shop.ship"}, {"handler": ""}, Prefer="wait=60")
    assert [line["status"] for line in lines] == [201, 400]


async def test_long_ndjson_submission_rejects_prefer_wait_header(site: Site) -> None:
    body = b'{"handler":"shop.ship"}'.ljust(SHORT_STREAM_BYTES + 1)
    async with site.http.post("/v1/tasks", data=body, headers=NDJSON | {"Prefer": "wait=5"}) as response:
        data = await response.json(content_type=None)
        assert (response.status, data["field"]) == (400, "Prefer")
        assert "/v1/tasks/wait" in data["detail"]
    assert not site.peer.submitted


async def test_empty_batches_succeed_without_a_quorum(site: Site) -> None:
    site.peer.quorum = False
    assert await _stream(site, b"\n\n") == await _stream(site) == (200, [])
    for path in ("/v1/tasks", "/v1/tasks?accept=local"):
        async with site.http.post(path, json={"tasks": []}) as response:
            assert (response.status, await response.json()) == (201, {"tasks": []})
    assert not site.peer.submitted


async def test_waiting_for_no_tasks_returns_at_once(site: Site) -> None:
    async with site.http.post("/v1/tasks/wait", json={"ids": [], "wait": 60}) as response:
        assert (response.status, await response.read()) == (200, b"")


async def test_ndjson_rejects_oversized_line(site: Site) -> None:
    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield b"x" * 100_000

    async with site.http.post("/v1/tasks", data=endless(), headers=NDJSON) as response:
        assert response.status == 413
    assert not site.peer.submitted


async def test_ndjson_reports_503_per_line_without_quorum(site: Site) -> None:
    site.peer.quorum = False
    status, lines = await _stream(site, {"handler": "shop.ship"}, {"handler": "shop.ship"}, Quorate_Timeout="0.05")
    assert (status, [line["status"] for line in lines]) == (200, [503, 503])
    assert {line["outcome"] for line in lines} == {"refused"}


# --- Waiting for tasks


async def test_wait_streams_each_task_as_it_finishes(site: Site) -> None:
    first, second, third = (site.peer.put() for _ in range(3))
    site.peer.succeed(second, b"2")
    body = {"ids": [first, second, third, "01J00000000000000000000000"], "wait": 60}
    async with site.http.post("/v1/tasks/wait", json=body) as response:
        assert response.status == 200
        lines = [json.loads(await response.content.readline()) for _ in range(2)]
        assert (lines[0]["id"], lines[0]["result"]) == (second, 2)
        assert (lines[1]["id"], lines[1]["status"]) == ("01J00000000000000000000000", 404)
        site.peer.fail(first)
        line = json.loads(await asyncio.wait_for(response.content.readline(), 30))
        assert (line["id"], line["state"]) == (first, "failed")
        site.peer.succeed(third)
        assert json.loads(await response.content.read())["id"] == third
    assert not site.peer.reactor.waiters.waiting


async def test_wait_returns_current_state_at_its_timeout(site: Site) -> None:
    task = site.peer.put()
    status, line = await site.post("/v1/tasks/wait", {"ids": [task], "wait": 0.05})
    assert (status, line["id"], line["state"]) == (200, task, "ready")
    assert not site.peer.reactor.waiters.waiting


async def test_wait_handles_thousands_of_tasks_on_one_connection(site: Site) -> None:
    tasks = [site.peer.put() for _ in range(2_000)]

    async def wait_for_all() -> list[dict[str, Any]]:
        async with site.http.post("/v1/tasks/wait", json={"ids": tasks, "wait": 20}) as response:
            return [json.loads(line) async for line in response.content]

    pending = asyncio.create_task(wait_for_all())
    await wait_until(lambda: site.peer.reactor.waiters.waiting == 2_000, 5.0)
    for task in tasks:
        site.peer.succeed(task)
    data = await pending
    assert sorted(line["id"] for line in data) == sorted(tasks)
    assert {line["state"] for line in data} == {"succeeded"}


# --- events ---------------------------------------------------------------------------------------


async def _events(response: aiohttp.ClientResponse, count: int) -> list[dict[str, str]]:
    """Read the next `count` server-sent events, skipping comments."""
    events: list[dict[str, str]] = []
    event: dict[str, str] = {}
    while len(events) < count:
        line = (await asyncio.wait_for(response.content.readline(), 2.0)).decode().rstrip("\n")
        name, _, value = line.partition(": ")
        if line and name:
            event[name] = value
        elif "data" in event:
            events.append(event)
            event = {}
        else:
            event = {}
    return events


async def test_event_stream_is_ordered_and_resumable(site: Site) -> None:
    async with site.http.get("/v1/events") as response:
        assert response.headers["Content-Type"] == "text/event-stream"
        task = site.peer.put()
        site.peer.succeed(task)
        events = await _events(response, 3)
    assert [json.loads(event["data"])["kind"] for event in events] == ["submitted", "running", "succeeded"]
    assert {event["event"] for event in events} == {"task"}
    await wait_until(lambda: site.server._service.event_streams == 0, 2.0)
    async with site.http.get("/v1/events", headers={"Last-Event-ID": events[0]["id"]}) as response:
        assert await _events(response, 2) == events[1:]


async def test_resuming_event_stream_from_discarded_position_reports_missed_events(open_site: OpenSite) -> None:
    site = await open_site(peer=FakePeer(retained_events=3))
    for _ in range(10):
        site.peer.put()
    async with site.http.get("/v1/events", headers={"Last-Event-ID": "1.0"}) as response:
        events = await _events(response, 4)
    assert [event["event"] for event in events] == ["gap", "task", "task", "task"]
    assert "id" not in events[0]


async def test_resuming_event_stream_from_index_beyond_end_of_log_sends_gap_event(site: Site) -> None:
    """Restoring a backup can move the log index below a subscriber's last position.

    Without a `gap` event, the subscriber would receive nothing until the log reached that position again.
    """
    async with site.http.get("/v1/events", headers={"Last-Event-ID": "90000.0"}) as response:
        site.peer.put()
        events = await _events(response, 2)
    assert [event["event"] for event in events] == ["gap", "task"]


async def test_snapshot_install_notifies_subscribers_of_missed_events(site: Site) -> None:
    async with site.http.get("/v1/events") as response:
        site.peer.put()
        first = (await _events(response, 1))[0]
        site.peer.reactor.restart(1_000)
        data = (await _events(response, 1))[0]
    assert data["event"] == "gap"
    assert json.loads(data["data"])["after"] == first["id"]


@pytest.mark.slow
async def test_resuming_on_lagging_peer_does_not_repeat_events(site: Site) -> None:
    async with site.http.get("/v1/events") as response:
        for _ in range(5):
            site.peer.put()
        seen = await _events(response, 5)
    ahead = f"{int(seen[-1]['id'].split('.')[0]) + 2}.0"
    site.peer.quorum = False
    async with site.http.get("/v1/events", headers={"Last-Event-ID": ahead}) as response:
        for _ in range(4):
            site.peer.put()
        data = (await _events(response, 1))[0]
    assert tuple(map(int, data["id"].split("."))) > tuple(map(int, ahead.split(".")))


async def test_event_stream_sends_only_events_that_match_filters(site: Site) -> None:
    async with site.http.get("/v1/events?handler=shop.ship&state=succeeded") as response:
        site.peer.succeed(site.peer.put())
        task = site.peer.put(handler="shop.ship")
        site.peer.succeed(task)
        (event,) = await _events(response, 1)
    assert json.loads(event["data"])["task"] == task


@pytest.mark.slow
@pytest.mark.parametrize(
    "limits",
    [HttpLimits(event_buffer_bytes=100_000), HttpLimits(event_buffer_bytes=1 << 40, event_buffers_total_bytes=100_000)],
    ids=["stream", "total"],
)
async def test_stalled_event_subscriber_is_disconnected(open_site: OpenSite, limits: HttpLimits) -> None:
    site = await open_site(HttpSettings(limits=limits))
    with socket.socket() as reader:
        reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        reader.setblocking(False)
        loop = asyncio.get_running_loop()
        await loop.sock_connect(reader, ("127.0.0.1", site.port))
        await loop.sock_sendall(reader, b"GET /v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await wait_until(lambda: site.server._service.event_streams == 1, 2.0)

        async def dropped() -> bool:
            for _ in range(100):
                site.peer.put()
            return site.server._service.event_streams == 0

        await eventually_async(dropped, 20.0)
    assert site.server._service.event_stream_bytes == 0
    assert (await site.get("/v1/cluster"))[0] == 200


async def test_stream_resumes_although_the_missed_events_exceed_its_buffer(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(event_buffer_bytes=1_000)))
    tasks = [site.peer.put() for _ in range(50)]
    async with site.http.get("/v1/events?after=0.0") as response:
        await response.content.readuntil(tasks[-1].encode())


async def test_wait_stream_writes_large_results_in_bounded_batches(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    write, sizes = web.StreamResponse.write, []

    async def record_size(response: web.StreamResponse, data: bytes) -> None:
        sizes.append(len(data))
        await write(response, data)

    monkeypatch.setattr(web.StreamResponse, "write", record_size)
    tasks = [site.peer.put() for _ in range(20)]
    for task in tasks:
        site.peer.succeed(task, b'"' + b"x" * 100_000 + b'"')
    async with site.http.post("/v1/tasks/wait", json={"ids": tasks}) as response:
        assert len((await response.read()).splitlines()) == 20
    assert max(sizes) < 400_000


async def test_event_stream_limit_returns_429(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(event_streams=1)))
    async with site.http.get("/v1/events") as response:
        assert response.status == 200
        assert (await site.get("/v1/events"))[0] == 429


async def test_server_shutdown_ends_waits_and_streams(site: Site) -> None:
    task = site.peer.put()
    waiting = asyncio.create_task(site.get(f"/v1/tasks/{task}?wait=60"))
    await wait_until(lambda: site.peer.reactor.waiters.waiting, 2.0)
    async with site.http.get("/v1/events") as events:
        await asyncio.wait_for(site.server.stop(5.0), 3.0)
        assert (await waiting)[1]["state"] == "ready"
        assert b"retry" in await events.content.read()


async def test_events_are_available_as_ndjson(site: Site) -> None:
    lines = {"Accept": "application/x-ndjson"}
    async with site.http.get("/v1/events", headers=lines) as stream:
        assert stream.content_type == "application/x-ndjson"
        task = site.peer.put()
        data = json.loads(await stream.content.readline())
    assert (data["event"], data["task"], data["kind"], data["description"]) == ("task", task, "submitted", "accepted")
    assert data["id"].endswith(".0")
    site.peer.succeed(task)
    async with site.http.get(f"/v1/tasks/{task}/events", headers=lines) as response:
        kinds = [json.loads(line)["kind"] for line in (await response.read()).splitlines()]
    assert kinds == ["submitted", "running", "succeeded"]


@pytest.mark.usefixtures("early_timers")
async def test_wait_ends_when_its_timer_fires_early(site: Site) -> None:
    _, task = await site.post("/v1/tasks", {"handler": "shop.charge"})
    async with asyncio.timeout(5):
        status, line = await site.post("/v1/tasks/wait", {"ids": [task["id"]], "wait": 0.2})
    assert (status, line["state"]) == (200, "ready")


@pytest.mark.parametrize("kind", get_args(Event))
def test_every_event_has_the_fields_that_its_response_copies(kind: Any) -> None:
    event = kind(*[field.type() if field.type in (int, bytes) else "" for field in msgspec.structs.fields(kind)])
    assert json.loads(encode_event(event)[1])["at"] == "1970-01-01T00:00:00.000Z"
