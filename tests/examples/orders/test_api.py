"""Tests for failover in the demo's HTTP client."""

import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from examples.orders.demo import api
from examples.orders.demo.api import ClusterApi, DemoError
from examples.orders.demo.cluster_file import DemoPeer
from examples.orders.demo.probe import Acknowledgement, Probe
from examples.orders.workflows import tasks_of
from tests.examples.orders.records import SALE

Answer = Callable[[int, list[dict[str, object]]], web.Response]


class FakePeer:
    """A fake peer that records NDJSON submissions.

    The `answer` callback builds each response from the number of requests so far and the decoded lines.
    """

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self.bodies: list[bytes] = []

    async def serve(self, request: web.Request) -> web.Response:
        self.bodies.append(await request.read())
        return self._answer(len(self.bodies), [json.loads(line) for line in self.bodies[-1].splitlines()])


def accepted(_: int, tasks: list[dict[str, object]]) -> web.Response:
    lines = [json.dumps({"status": 201, "id": f"id-{task['ref']}"}) for task in tasks]
    return web.Response(text="\n".join(lines))


def no_quorum(_: int, tasks: list[dict[str, object]]) -> web.Response:
    return web.Response(status=503)


def came_too_slowly(_: int, tasks: list[dict[str, object]]) -> web.Response:
    return web.json_response({"type": "urn:quorate:problem:request_timeout", "outcome": "refused"}, status=408)


def last_line_too_many(_: int, tasks: list[dict[str, object]]) -> web.Response:
    statuses = [201] * (len(tasks) - 1) + [429]
    return web.Response(text="\n".join(json.dumps({"status": status, "id": "x"}) for status in statuses))


def first_line_refused(_: int, tasks: list[dict[str, object]]) -> web.Response:
    return web.Response(text=json.dumps({"status": 422, "title": "key_reused"}))


Serve = Callable[..., Awaitable[ClusterApi]]


@pytest.fixture
async def serve(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Serve]:
    monkeypatch.setattr(api, "RETRY_DELAY_S", 0.0)
    monkeypatch.setattr(api, "GIVE_UP_AFTER_S", 5.0)
    servers: list[TestServer] = []
    clients: list[ClusterApi] = []

    async def start(*fakes: FakePeer) -> ClusterApi:
        members = []
        for number, fake in enumerate(fakes):
            app = web.Application()
            app.router.add_post("/v1/tasks", fake.serve)
            server = TestServer(app)
            await server.start_server()
            servers.append(server)
            members.append(DemoPeer("abc"[number], "", f"127.0.0.1:{server.port}", Path()))
        clients.append(ClusterApi(tuple(members)))
        return clients[-1]

    yield start
    for client in clients:
        await client.__aexit__()
    for server in servers:
        await server.close()


IDS = [f"id-{SALE.number}:{step}" for step in ("pay", "reserve", "ship")]


@pytest.mark.parametrize("first_answer", [no_quorum, came_too_slowly, last_line_too_many])
async def test_retry_sends_identical_request_to_next_peer(serve: Serve, first_answer: Answer) -> None:
    failing, healthy = FakePeer(first_answer), FakePeer(accepted)
    peers = await serve(failing, healthy)
    assert await peers.submit(tasks_of(SALE), first="a") == IDS
    assert failing.bodies == healthy.bodies


async def test_same_peer_is_retried_until_quorum_returns(serve: Serve) -> None:
    peer = FakePeer(lambda n, tasks: accepted(n, tasks) if n == 3 else no_quorum(n, tasks))
    peers = await serve(peer)
    assert await peers.submit(tasks_of(SALE), first="a") == IDS
    assert len(peer.bodies) == 3


async def test_submission_rejected_with_a_permanent_error_is_not_retried(serve: Serve) -> None:
    refusing, untouched = FakePeer(first_line_refused), FakePeer(accepted)
    peers = await serve(refusing, untouched)
    with pytest.raises(DemoError, match="key_reused"):
        await peers.submit(tasks_of(SALE), first="a")
    assert untouched.bodies == []


async def test_failover_time_measurement_ignores_writes_started_before_the_fault(serve: Serve) -> None:
    writer = Probe(await serve(FakePeer(accepted)))
    died_s = time.monotonic()
    writer.acknowledgements.append(Acknowledgement(died_s - 1.0, died_s + 0.5))
    assert await writer.measure_failover(died_s, timeout_s=0.05) is None
    writer.acknowledgements += [
        Acknowledgement(died_s + 0.2, died_s + 1.5),
        Acknowledgement(died_s + 0.1, died_s + 1.3),
    ]
    assert await writer.measure_failover(died_s, timeout_s=5.0) == pytest.approx(1.3)
