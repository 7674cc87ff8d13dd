"""Tests for acquiring many locks in one request."""

import asyncio
from typing import Any

import msgspec
import pytest

from quorate.client.aio import AsyncClient
from quorate.client.protocol.messages import ClientRequest
from quorate.consensus.protocol.commands import Acquire, Outcome, Refused
from tests.node.http.conftest import Site
from tests.node.http.coordination.test_locks import open_session
from tests.polling import eventually_async, wait_until


def lock_request(name: str, key: str, **body: Any) -> dict[str, Any]:
    return {"kind": "lock", "name": name, "key": key, "body": {"owner": key, **body}}


async def acquire_batch(site: Site, session: str, *requests: dict[str, Any], wait: float = 0) -> list[tuple[str, int]]:
    """Request several locks at once, and return the idempotency key and the status from each line of the response."""
    body = {"requests": requests, "wait": wait}
    async with site.http.post(f"/v1/sessions/{session}/acquire", json=body) as response:
        assert response.status == 200, await response.text()
        return [
            (line["key"], line["status"]) for line in map(msgspec.json.decode, (await response.read()).splitlines())
        ]


def proposal_count(site: Site) -> int:
    return sum(isinstance(command, Acquire) for command in site.peer.called)


async def test_batch_response_streams_initial_status_and_then_each_lock_acquisition(site: Site) -> None:
    session = await open_session(site)
    batch = asyncio.create_task(
        acquire_batch(
            site,
            session,
            lock_request("door", "a"),
            lock_request("door", "b", wait=9),
            lock_request("door", "c"),
            lock_request("gate", "d"),
            wait=5,
        )
    )
    await wait_until(lambda: proposal_count(site) == 4, 5)
    assert (await site.post("/v1/locks/door/release", {"session": session, "owner": "a"}))[0] == 204
    lines = await batch
    assert sorted(lines[:4]) == [("a", 200), ("b", 202), ("c", 409), ("d", 200)]
    assert lines[4:] == [("b", 200)]


async def test_resending_lock_requests_keeps_their_queue_positions_without_writing_to_raft_log(site: Site) -> None:
    session = await open_session(site)
    line = [lock_request("door", str(number), wait=9) for number in range(4)]
    first = await acquire_batch(site, session, *line)
    assert first == [("0", 200), ("1", 202), ("2", 202), ("3", 202)]
    before = proposal_count(site)
    assert await acquire_batch(site, session, *line[1:], wait=0.01) == first[1:]
    assert proposal_count(site) == before
    assert (await site.get("/v1/locks/door"))[1]["waiting"] == 3


async def test_invalid_item_does_not_fail_rest_of_batch(site: Site) -> None:
    session = await open_session(site)
    invalid = (
        lock_request("door", "b", wait=-1),
        lock_request("door", "c", ttl=5),
        {**lock_request("pool", "d"), "kind": "semaphore"},
    )
    assert await acquire_batch(site, session, *invalid, lock_request("door", "a")) == [
        ("b", 400),
        ("c", 400),
        ("d", 400),
        ("a", 200),
    ]
    assert await acquire_batch(site, "missing", lock_request("gate", "a")) == [("a", 404)]
    status, problem = await site.post(
        f"/v1/sessions/{session}/acquire", {"requests": [lock_request("x", "a"), lock_request("y", "a")]}
    )
    assert (status, problem["field"]) == (400, "requests")


async def test_peer_without_quorum_rejects_whole_batch(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    session = await open_session(site)
    monkeypatch.setattr(site.peer, "propose", lambda _command, _deadline, reply: reply(Refused("no_quorum"), 0))
    body = {"requests": [lock_request("door", "a"), lock_request("gate", "b")]}
    status, problem = await site.post(f"/v1/sessions/{session}/acquire", body)
    assert (status, problem["outcome"]) == (503, "refused")


async def test_client_batches_many_waiters_into_few_requests(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    waiter_count = 100
    requests: list[str] = []
    served: list[int] = []
    async with AsyncClient(f"127.0.0.1:{site.port}") as client:
        request = client._core.transport._send_to

        def counted(endpoint: str, call: ClientRequest, *more: Any) -> Any:
            requests.append(call.path)
            return request(endpoint, call, *more)

        async def acquire(number: int) -> None:
            async with client.lock("door"):
                served.append(number)

        async def all_queued() -> bool:
            return (await client.lock("door").info()).waiting == waiter_count

        grant = await client.lock("door").acquire()
        before = proposal_count(site)
        monkeypatch.setattr(client._core.transport, "_send_to", counted)
        waits = [asyncio.create_task(acquire(number)) for number in range(waiter_count)]
        await eventually_async(all_queued, 10)
        await grant.release()
        await asyncio.gather(*waits)
    assert served == list(range(waiter_count))
    assert proposal_count(site) - before == waiter_count
    assert sum(path.endswith("/acquire") for path in requests) <= 5


async def test_client_disconnect_before_response_removes_server_side_listener(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients disconnect and retry when a peer is slow.

    Without cleanup, each retry would leak a listener on the server.
    """
    session = await open_session(site)
    await acquire_batch(site, session, lock_request("door", "a"))
    late: list[tuple[Any, ...]] = []
    with monkeypatch.context() as slow:
        slow.setattr(site.peer, "propose", lambda *args: late.append(args))
        pending = asyncio.create_task(acquire_batch(site, session, lock_request("door", "b", wait=9), wait=5))
        await wait_until(lambda: late, 5)
        pending.cancel()
        await wait_until(lambda: site.server._service.waiters.waiting == 0, 5)
    command, deadline, reply = late[0]
    replied = asyncio.Event()

    def on_outcome(outcome: Outcome, index: int) -> None:
        reply(outcome, index)
        replied.set()

    site.peer.propose(command, deadline, on_outcome)

    await asyncio.wait_for(replied.wait(), 5)
    assert site.peer.waiters.waiting == 0


@pytest.mark.usefixtures("early_timers")
async def test_batch_response_ends_when_its_timer_fires_early(site: Site) -> None:
    session = await open_session(site)
    requests = (lock_request("door", "a"), lock_request("door", "b", wait=9))
    async with asyncio.timeout(5):
        assert await acquire_batch(site, session, *requests, wait=0.2) == [("a", 200), ("b", 202)]
