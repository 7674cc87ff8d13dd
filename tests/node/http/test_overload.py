"""Tests for admission control: what a busy peer rejects, and what it keeps serving."""

import asyncio
import json

import pytest

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.events import Event
from quorate.node.admission.errors import problem_from_outcome
from quorate.node.http import HttpSettings, event_info, overload
from quorate.node.http.event_info import encode_event
from quorate.node.http.overload import TimeSlice, WorkLimiter
from quorate.node.http.route import ROUTES
from quorate.node.http.settings import HttpLimits
from quorate.scheduling.messages.rejections import MESSAGES
from tests.node.http.conftest import OpenSite, Site
from tests.polling import wait_until

NOOP = {"handler": "builtin.noop"}
LARGE = {"handler": "builtin.echo", "args": ["x" * 100_000]}
BULK = {"tasks": [NOOP] * 2_100}
JSON = {"Content-Type": "application/json"}
NDJSON = {"Content-Type": "application/x-ndjson"}


async def start_stuck(site: Site, body: object) -> "asyncio.Task[object]":
    """Send a submission that the cluster does not answer, as if its leader were busy."""
    before, site.peer.silent = len(site.peer.submitted), True
    pending = asyncio.create_task(site.post("/v1/tasks", body, Quorate_Timeout="60"))
    await wait_until(lambda: len(site.peer.submitted) > before)
    site.peer.silent = False
    return pending


def rejections(site: Site, cause: str) -> float | None:
    return site.registry.get_sample_value("quorate_overload_rejections_total", {"cause": cause})


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/tasks", BULK),
        ("/v1/tasks?accept=local", BULK),
    ],
)
async def test_bulk_submission_is_rejected_while_another_is_not_applied(
    open_site: OpenSite, monkeypatch: pytest.MonkeyPatch, path: str, body: object
) -> None:
    monkeypatch.setattr(overload, "BULK_CAPACITY", 3_000)
    site = await open_site()
    pending = await start_stuck(site, BULK)
    async with site.http.post(path, json=body, headers={"Quorate-Timeout": "0.02"}) as response:
        assert (response.status, response.headers["Retry-After"]) == (429, "1")
        assert (await response.json(content_type=None))["outcome"] == "refused"
    assert (len(site.peer.submitted), site.peer.called, rejections(site, "work")) == (1, [], 1)
    assert (await site.post("/v1/tasks", NOOP))[0] == 201
    assert (await site.post("/v1/tasks", {"tasks": [NOOP] * 10}))[0] == 201
    pending.cancel()
    assert (await site.post("/v1/tasks", BULK, Quorate_Timeout="30"))[0] == 201


async def test_streams_and_bulk_actions_share_the_limit_for_batches(
    open_site: OpenSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overload, "BATCH_CAPACITY", 10)
    site = await open_site(HttpSettings(request_timeout_s=0.05))
    site.peer.put()
    pending = await start_stuck(site, {"tasks": [NOOP] * 10})
    before = len(site.peer.submitted), len(site.peer.called)
    async with site.http.post("/v1/tasks", data=json.dumps(NOOP), headers=NDJSON) as response:
        assert response.status == 429
    _, trailer = await site.post("/v1/tasks/bulk", {"action": "cancel", "filter": {}, "all": True})
    assert trailer["summary"]["stopped"] == "overloaded"
    assert (len(site.peer.submitted), len(site.peer.called)) == before
    pending.cancel()


@pytest.mark.parametrize("chunked", [None, True])
async def test_large_bodies_in_progress_are_limited_in_bytes(open_site: OpenSite, chunked: bool | None) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(request_bytes=150_000, bodies_bytes=150_000)))
    pending = await start_stuck(site, LARGE)
    async with site.http.post("/v1/tasks", data=json.dumps(LARGE), headers=JSON, chunked=chunked) as response:
        assert response.status == 429
    assert rejections(site, "body_bytes") == 1
    assert (await site.post("/v1/tasks", NOOP))[0] == 201
    pending.cancel()
    await wait_until(lambda: site.registry.get_sample_value("quorate_admission_body_bytes") == 0)
    assert (await site.post("/v1/tasks", LARGE))[0] == 201


async def test_long_polls_leave_connections_for_critical_requests(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(connections=40)))
    task = site.peer.put()
    _, session = await site.post("/v1/sessions", {"ttl": 100})
    polls = []
    for count in range(1, 37):
        polls.append(asyncio.create_task(site.get(f"/v1/tasks/{task}?wait=60")))
        await wait_until(lambda count=count: site.peer.reactor.waiters.waiting == count)  # type: ignore[misc]
    assert (await site.get(f"/v1/tasks/{task}?wait=0.01"))[0] == 429
    assert (await site.get("/v1/cluster"))[0] == 200
    assert (await site.post(f"/v1/sessions/{session['id']}/renew", {}))[0] == 200
    assert (await site.post(f"/v1/tasks/{task}/cancel", {}))[0] == 200
    assert {status for status, _ in await asyncio.gather(*polls)} == {200}


@pytest.mark.parametrize("body", [NOOP, {"tasks": [NOOP, NOOP]}])
async def test_submission_rejected_by_the_waiter_limit_creates_no_task(open_site: OpenSite, body: object) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(waiters=0)))
    assert (await site.post("/v1/tasks", body, Prefer="wait=5"))[0] == 429
    assert site.peer.submitted == []


async def test_lock_request_rejected_by_the_waiter_limit_is_not_queued(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(waiters=0)))
    await site.post("/v1/locks/door/acquire", {"owner": "me", "ttl": 100})
    site.peer.called.clear()
    assert (await site.post("/v1/locks/door/acquire", {"owner": "you", "ttl": 100, "wait": 60}))[0] == 429
    assert site.peer.called == []


async def test_event_is_encoded_once_for_all_streams(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    encoded = []

    def record(event: Event) -> tuple[bytes, bytes]:
        encoded.append(event)
        return encode_event(event)

    monkeypatch.setattr(event_info, "encode_event", record)
    queries = ("", "", "?queue=default", "?handler=builtin.noop")
    streams = [
        await site.http.get(f"/v1/events{query}", headers={"Accept": NDJSON["Content-Type"]}) for query in queries
    ]
    _, task = await site.post("/v1/tasks", NOOP)
    for stream in streams:
        assert json.loads(await stream.content.readline())["task"] == task["id"]
        stream.close()
    assert len(encoded) == 1


async def test_time_slice_spreads_work_over_iterations_in_arrival_order() -> None:
    loop, now, order = asyncio.get_running_loop(), [0.0], []
    time_slice = TimeSlice(loop, lambda: now[0])

    async def request(number: int) -> None:
        if await time_slice.enter(overload.SLICE_S * 2):
            now[0] += overload.SLICE_S * 0.6
            order.append(str(number))
            if number % 2:
                loop.call_soon(order.append, "heartbeat")

    await asyncio.gather(*map(request, range(8)))
    assert order[:8] == ["0", "1", "heartbeat", "2", "3", "heartbeat", "4", "5"]
    assert "7" not in order, "the request waited too long"
    assert time_slice.waiting == 0


async def test_work_limiter_recovers_capacity_from_a_caller_cancelled_on_admission() -> None:
    limiter = WorkLimiter(asyncio.get_running_loop(), 10)
    assert await limiter.acquire(50, 0.0), "work beyond the capacity runs alone"
    second, third = (asyncio.create_task(limiter.acquire(10, 60.0)) for _ in range(2))
    await asyncio.sleep(0)
    limiter.release(50)
    second.cancel()
    assert await third
    assert (limiter.in_progress, limiter.waiting) == (10, 0)


@pytest.mark.parametrize("path", ["/v1/statistics", "/v1/statistics/failures", "/v1/health"])
async def test_overview_reads_wait_for_the_background_time_slice(
    site: Site, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(_self: TimeSlice, _timeout_s: float) -> bool:
        return False

    monkeypatch.setattr(TimeSlice, "has_time", lambda _self: True)
    monkeypatch.setattr(TimeSlice, "enter", time_out)
    async with site.http.get(path) as response:
        assert response.status == 429


def test_prioritized_operations_exist() -> None:
    assert {route.endpoint.name for route in ROUTES} >= overload.CRITICAL_OPERATIONS | overload.SCAN_OPERATIONS


def test_no_capacity_limit_is_reported_as_a_conflict() -> None:
    reasons = {code.partition(".")[0] for code in MESSAGES if code.startswith(("too_many", "quota"))}
    problems = [problem_from_outcome(Refused(reason, "")) for reason in sorted(reasons)]
    assert [problem.kind for problem in problems if problem.status == 409] == []
    assert all(problem.retry_after_s for problem in problems if problem.status == 429)
