"""Locks, semaphores and elections over HTTP."""

import asyncio
import json
from hashlib import sha256
from typing import Any
from urllib.parse import quote

import pytest
from yarl import URL

from quorate.consensus.protocol.commands import Acquire
from quorate.node.http import HttpSettings
from quorate.node.http.settings import HttpLimits
from quorate.node.security.authorization import Permissions
from tests.node.http.conftest import OpenSite, Site
from tests.polling import eventually_async, wait_until


async def post(site: Site, path: str, idempotency_key: str = "", /, **body: Any) -> tuple[int, Any]:
    headers = {"Idempotency_Key": idempotency_key} if idempotency_key else {}
    return await site.post(f"/v1/{path}", body, **headers)


async def open_session(site: Site, ttl: float = 10) -> str:
    status, response = await post(site, "sessions", ttl=ttl)
    assert status == 201
    return str(response["id"])


async def wait_for_waiters(site: Site, path: str, count: int) -> None:

    async def count_reached() -> bool:
        return bool((await site.get(f"/v1/{path}"))[1]["waiting"] == count)

    await eventually_async(count_reached, 5)


async def test_client_can_acquire_and_release_lock_without_opening_a_session_first(site: Site) -> None:
    status, grant = await post(site, "locks/door/acquire", owner="me", ttl=10)
    assert (status, grant["name"], grant["owner"]) == (200, "door", "me")
    assert 0 < grant["expires_in"] <= 10
    _, response = await site.get("/v1/locks/door")
    assert [(item["owner"], item["fence"]) for item in response["holders"]] == [("me", grant["fence"])]
    assert (await post(site, "locks/door/release", owner="me", fence=grant["fence"]))[0] == 204
    assert (await site.get("/v1/locks/door"))[1]["holders"] == []
    await wait_until(lambda: not site.peer.machine.coordination.sessions)


async def test_acquire_of_held_lock_returns_conflict_naming_holder(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    status, problem = await post(site, "locks/door/acquire", owner="you", ttl=10)
    assert (status, problem["type"], problem["outcome"]) == (409, "urn:quorate:problem:held", "refused")
    assert "held by me" in problem["detail"]


async def test_waiting_acquire_responds_when_lock_is_released(site: Site) -> None:
    _, first = await post(site, "locks/door/acquire", owner="me", ttl=10)
    second = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=10, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    await post(site, "locks/door/release", owner="me")
    status, grant = await second
    assert (status, grant["owner"]) == (200, "you")
    assert grant["fence"] > first["fence"]


async def test_acquire_retried_with_same_idempotency_key_keeps_its_queue_position(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    lost = asyncio.create_task(post(site, "locks/door/acquire", "k", owner="you", ttl=10, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="late", ttl=10, wait=60))
    await wait_for_waiters(site, "locks/door", 2)
    lost.cancel()
    again = asyncio.create_task(post(site, "locks/door/acquire", "k", owner="you", ttl=10, wait=60))
    await post(site, "locks/door/release", owner="me")
    assert (await again)[1]["owner"] == "you"
    assert (await site.get("/v1/locks/door"))[1]["waiting"] == 1
    late.cancel()


async def test_long_poll_that_ends_before_lock_is_acquired_returns_queue_position(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    body = {"owner": "you", "ttl": 10, "wait": 60}
    for _ in range(2):
        status, response = await site.post("/v1/locks/door/acquire", body, Prefer="wait=0.01")
        assert (status, response["fence"], response["ahead"]) == (202, None, 0)
    status, response = await site.post("/v1/locks/door/acquire", {**body, "owner": "third"}, Prefer="wait=0.01")
    assert (status, response["ahead"]) == (202, 1)


async def test_acquire_returns_conflict_when_wait_times_out(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=100, wait=20))
    await wait_for_waiters(site, "locks/door", 1)
    site.peer.advance_time(21)
    status, problem = await late
    assert (status, problem["type"]) == (409, "urn:quorate:problem:held")
    assert "when the wait timed out" in problem["detail"]


async def test_lock_wait_times_out_by_raft_log_timestamps_instead_of_the_local_clock(site: Site) -> None:
    """If a peer timed out lock requests by its own clock, it could report a timeout for one that is later granted."""
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    started = site.peer.now()
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=100, wait=0.01))
    await wait_for_waiters(site, "locks/door", 1)
    await wait_until(lambda: site.peer.now() > started + 0.05)
    assert not late.done()
    site.peer.advance_time(1)
    assert (await late)[0] == 409


async def test_polling_while_queued_appends_no_log_entries(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    body = {"session": await open_session(site), "wait": 60}
    for _ in range(3):
        assert (await site.post("/v1/locks/door/acquire", body, Prefer="wait=0"))[0] == 202
    assert len([item for item in site.peer.called if isinstance(item, Acquire)]) == 2
    site.peer.quorum = False
    status, _ = await site.post("/v1/locks/door/acquire", body, Prefer="wait=0", Quorate_Timeout="0.05")
    assert status == 503, "a partitioned peer must make the waiter fail over"


async def test_pending_acquire_request_keeps_session_of_waiting_client_alive(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=1, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    (waiter,) = site.peer.machine.coordination.waiting(("lock", "default", "door"), 1)
    first = site.peer.leases.clients[waiter.lease]
    await wait_until(lambda: site.peer.leases.clients[waiter.lease] > first)
    await post(site, "locks/door/release", owner="me")
    assert (await late)[0] == 200


async def test_repeated_acquire_needs_an_extra_release_only_if_it_has_a_new_idempotency_key(site: Site) -> None:
    mine = {"session": await open_session(site), "owner": "thread 1"}
    grants = [(await post(site, "locks/door/acquire", key, **mine))[1] for key in ("a", "a", "b")]
    assert len({grant["fence"] for grant in grants}) == 1
    fence = grants[0]["fence"]
    await post(site, "locks/door/release", **mine, fence=fence, key="a")
    assert len((await site.get("/v1/locks/door"))[1]["holders"]) == 1
    await post(site, "locks/door/release", **mine, fence=fence, key="b")
    assert (await site.get("/v1/locks/door"))[1]["holders"] == []
    status, problem = await post(site, "locks/door/release", **mine, fence=fence)
    assert (status, problem["field"]) == (409, "fence")


async def test_multiple_locks_are_acquired_atomically(site: Site) -> None:
    mine = {"session": await open_session(site)}
    status, grant = await post(site, "locks/a/acquire", **mine, also=["b", "c"])
    assert (status, list(grant["fences"])) == (200, ["a", "b", "c"])
    assert (await post(site, "locks/c/acquire", owner="you", ttl=10, also=["d"]))[0] == 409
    assert (await site.get("/v1/locks/d"))[1]["holders"] == []
    assert [item["name"] for item in (await site.get("/v1/locks"))[1]["items"]] == ["a", "b", "c"]


async def test_readers_share_a_lock(site: Site) -> None:
    for owner in ("x", "y"):
        assert (await post(site, "locks/book/acquire", owner=owner, ttl=10, shared=True))[0] == 200
    assert (await post(site, "locks/book/acquire", owner="writer", ttl=10))[0] == 409


async def test_acquire_that_would_deadlock_is_rejected(site: Site) -> None:
    mine, yours = {"session": await open_session(site)}, {"session": await open_session(site)}
    await post(site, "locks/a/acquire", **mine)
    await post(site, "locks/b/acquire", **yours)
    waiter = asyncio.create_task(post(site, "locks/b/acquire", "2", **mine, wait=60))
    await wait_for_waiters(site, "locks/b", 1)
    status, problem = await post(site, "locks/a/acquire", "2", **yours, wait=60)
    assert (status, problem["type"]) == (409, "urn:quorate:problem:deadlock")
    await site.http.delete(f"/v1/sessions/{yours['session']}")
    assert (await waiter)[0] == 200


async def test_forced_release_is_recorded(site: Site) -> None:
    _, grant = await post(site, "locks/door/acquire", owner="me", ttl=10)
    status, response = await post(site, "locks/door/force-release", reason="host failure")
    assert (status, response) == (200, {"fences": [grant["fence"]]})
    assert (await post(site, "locks/door/renew", owner="me", fence=grant["fence"]))[0] == 409
    assert (await post(site, "locks/door/acquire", owner="you", ttl=10, wait=0))[0] == 409
    assert (await post(site, "locks/door/release", owner="me"))[0] == 204
    _, door = await site.get("/v1/locks/door")
    assert (door["holders"], door["broken"]["reason"], door["broken"]["owner"]) == ([], "host failure", "me")


async def test_renew_fails_after_lock_expires(site: Site) -> None:
    _, grant = await post(site, "locks/door/acquire", owner="me", ttl=10)
    site.peer.advance_time(6)
    status, response = await post(site, "locks/door/renew", owner="me", fence=grant["fence"])
    assert (status, response["fence"]) == (200, grant["fence"])
    site.peer.advance_time(6)
    assert (await site.get("/v1/locks/door"))[1]["holders"] != []
    site.peer.advance_time(6)
    assert (await post(site, "locks/door/renew", owner="me", fence=grant["fence"]))[0] == 404


async def test_semaphore_grants_permits_up_to_limit(site: Site) -> None:
    pool = {"limit": 3, "ttl": 10}
    assert (await post(site, "locks/pool/acquire?kind=semaphore", owner="x", permits=2, **pool))[0] == 200
    assert (await post(site, "locks/pool/acquire?kind=semaphore", owner="y", permits=2, **pool))[0] == 409
    assert (await post(site, "locks/pool/acquire?kind=semaphore", owner="y", **pool))[0] == 200
    _, response = await site.get("/v1/locks/pool?kind=semaphore")
    assert (response["limit"], [item["permits"] for item in response["holders"]]) == (3, [2, 1])


async def test_election_winner_can_update_its_published_value_and_resign(site: Site) -> None:
    _, grant = await post(site, "elections/head/campaign", owner="x", ttl=10, value={"at": "host:1"})
    mine = {"owner": "x", "fence": grant["fence"]}
    assert (await site.get("/v1/elections/head"))[1]["holders"][0]["value"] == {"at": "host:1"}
    assert (await post(site, "elections/head/proclaim", **mine, value="host:2"))[0] == 204
    assert (await site.get("/v1/elections/head"))[1]["holders"][0]["value"] == "host:2"
    assert (await post(site, "elections/head/resign", **mine))[0] == 204
    assert (await site.get("/v1/elections/head"))[1]["holders"] == []


async def test_session_can_be_renewed_inspected_and_closed(site: Site) -> None:
    status, response = await post(site, "sessions", "k", ttl=10, label="billing")
    assert (status, response["ttl"], response["label"], response["acquisition_count"]) == (201, 10, "billing", 0)
    assert (await post(site, "sessions", "k", ttl=10, label="billing"))[1]["id"] == response["id"]
    mine = response["id"]
    await post(site, "locks/door/acquire", session=mine)
    assert (await post(site, f"sessions/{mine}/renew"))[1]["acquisition_count"] == 1
    _, details = await site.get(f"/v1/sessions/{mine}")
    assert [(item["kind"], item["name"]) for item in details["acquisitions"]] == [("lock", "door")]
    async with site.http.delete(f"/v1/sessions/{mine}") as raw_response:
        assert raw_response.status == 204
    await wait_until(lambda: len(site.peer.machine.coordination.primitives) == 0)
    status, problem = await post(site, f"sessions/{mine}/renew")
    assert (status, problem["field"]) == (404, "session")


@pytest.mark.parametrize("name", ["дверь", "a/b c?", "扉" * 256, "%", "50%20off", "ø.release"])
async def test_lock_name_may_contain_unicode_and_reserved_characters(site: Site, name: str) -> None:
    url = URL(f"http://127.0.0.1:{site.port}/v1/locks/{quote(name, safe='')}/acquire", encoded=True)
    async with site.http.post(url, json={"owner": "me", "ttl": 10}) as raw_response:
        assert (raw_response.status, (await raw_response.json())["name"]) == (200, name)


ACQUIRE = "locks/a/acquire"


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        (ACQUIRE, {"owner": "me", "ttl": 0}, "ttl"),
        (ACQUIRE, {"owner": "me", "ttl": -1}, "ttl"),
        (ACQUIRE, {"owner": "me", "ttl": 365 * 24 * 3600}, "ttl"),
        (ACQUIRE, {"owner": "me"}, "ttl"),
        (ACQUIRE, {"ttl": 10}, "owner"),
        (ACQUIRE, {"owner": "", "ttl": 10}, "owner"),
        (ACQUIRE, {"session": "a.b"}, "session"),
        (ACQUIRE, {"session": "x", "ttl": 10}, "ttl"),
        (ACQUIRE, {"owner": "me", "ttl": 10, "wait": -1}, "wait"),
        (ACQUIRE, {"owner": "me", "ttl": 10, "priority": 101}, "priority"),
        (ACQUIRE, {"owner": "me", "ttl": 10, "also": ["b"] * 16}, "also"),
        (ACQUIRE, {"owner": "me", "ttl": 10, "also": [""]}, "also[0]"),
        (ACQUIRE, {"owner": "me", "ttl": 10, "permits": 2}, "permits"),
        (f"locks/{'x' * 257}/acquire", {"owner": "me", "ttl": 10}, "name"),
        ("locks/%00/acquire", {"owner": "me", "ttl": 10}, "name"),
        ("locks/%ff/acquire", {"owner": "me", "ttl": 10}, "name"),
        (ACQUIRE + "?namespace=a%20b", {"owner": "me", "ttl": 10}, "namespace"),
        ("locks/a/release", {"owner": "me", "fence": 0}, "fence"),
        ("locks/a/acquire?kind=semaphore", {"owner": "me", "ttl": 10}, "limit"),
        ("locks/a/acquire?kind=semaphore", {"owner": "me", "ttl": 10, "limit": 2, "permits": 3}, "permits"),
        ("elections/a/campaign", {"owner": "me", "ttl": 10, "value": "x" * 5000}, "value"),
        ("sessions", {"ttl": 0.5}, "ttl"),
        ("sessions", {}, "ttl"),
        ("sessions/a.b/renew", {}, "id"),
    ],
)
async def test_invalid_field_is_rejected_without_writing_to_raft_log(
    site: Site, path: str, body: dict[str, Any], field: str
) -> None:
    url = URL(f"http://127.0.0.1:{site.port}/v1/{path}", encoded=True)
    async with site.http.post(url, json=body) as raw_response:
        problem = await raw_response.json(content_type=None)
    assert (raw_response.status in (400, 413), problem["field"]) == (True, field), problem
    assert site.peer.called == []


async def test_session_of_other_principal_returns_403(open_site: OpenSite) -> None:
    tokens = {sha256(token).hexdigest(): name for token, name in ((b"x", "anna"), (b"y", "bert"))}
    site = await open_site(HttpSettings(request_timeout_s=2.0, tokens=tokens))
    status, response = await site.post("/v1/sessions", {"ttl": 10}, Authorization="Bearer x")
    assert status == 201
    body = {"session": response["id"]}
    status, problem = await site.post("/v1/locks/a/acquire", body, Authorization="Bearer y")
    assert (status, problem["field"]) == (403, "session")
    assert not any(isinstance(command, Acquire) for command in site.peer.called)


async def test_lock_in_forbidden_namespace_returns_403(open_site: OpenSite) -> None:
    principals = {"anonymous": Permissions(frozenset({"shop"}))}
    site = await open_site(HttpSettings(request_timeout_s=2.0, principals=principals))
    body = {"owner": "me", "ttl": 10}
    assert (await site.post("/v1/locks/a/acquire", body))[0] == 403
    assert (await site.post("/v1/locks/a/acquire?namespace=shop", body))[0] == 200
    assert (await site.get("/v1/locks/a"))[0] == 403


async def test_exceeding_waiter_limit_returns_429(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(request_timeout_s=2.0, limits=HttpLimits(waiters=1)))
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    first = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=100, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    status, problem = await post(site, "locks/door/acquire", owner="third", ttl=100, wait=60)
    assert (status, problem["type"]) == (429, "urn:quorate:problem:too_many")
    first.cancel()


async def test_event_stream_filters_by_lock_name(site: Site) -> None:
    async with site.http.get(
        "/v1/events?primitive=lock&name=door", headers={"Accept": "application/x-ndjson"}
    ) as response:
        await post(site, "locks/other/acquire", owner="me", ttl=10)
        await post(site, "locks/door/acquire", owner="me", ttl=10)
        await post(site, "locks/door/release", owner="me")
        lines = [await response.content.readline() for _ in range(2)]
    assert [json.loads(line)["kind"] for line in lines] == ["granted", "released"]
    status, problem = await site.get("/v1/events?name=door")
    assert (status, problem["field"]) == (400, "primitive")
    status, problem = await site.get("/v1/events?primitive=lock&queue=x")
    assert (status, problem["field"]) == (400, "queue")


async def test_metrics_count_sessions_holders_and_waiters(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    await site.post("/v1/locks/door/acquire", {"owner": "you", "ttl": 10, "wait": 9}, Prefer="wait=0")
    async with site.http.get("/metrics") as raw_response:
        text = await raw_response.text()
    assert "quorate_client_sessions 2.0" in text
    assert 'quorate_lock_tickets{kind="lock",state="held"} 1.0' in text
    assert 'quorate_lock_tickets{kind="lock",state="waiting"} 1.0' in text
