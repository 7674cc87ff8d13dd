"""Locks, semaphores and elections over HTTP."""

import asyncio
import json
from collections.abc import Callable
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
from tests.polling import eventually_async


async def post(site: Site, path: str, under: str = "", /, **body: Any) -> tuple[int, Any]:
    """under: an Idempotency-Key."""
    headers = {"Idempotency_Key": under} if under else {}
    return await site.post(f"/v1/{path}", body, **headers)


async def open_session(site: Site, ttl: float = 10) -> str:
    status, told = await post(site, "sessions", ttl=ttl)
    assert status == 201
    return str(told["id"])


async def wait_for_waiters(site: Site, path: str, count: int) -> None:
    """Until so many wait."""

    async def so_many() -> bool:
        return bool((await site.get(f"/v1/{path}"))[1]["waiting"] == count)

    await eventually_async(so_many, 5)


async def wait_until(fact: Callable[[], bool]) -> None:
    async def look() -> bool:
        return fact()

    await eventually_async(look, 5)


async def test_an_owner_takes_and_releases_a_lock_with_two_requests(site: Site) -> None:
    status, grant = await post(site, "locks/door/acquire", owner="me", ttl=10)
    assert (status, grant["name"], grant["owner"]) == (200, "door", "me")
    assert 0 < grant["expires_in"] <= 10
    _, told = await site.get("/v1/locks/door")
    assert [(one["owner"], one["fence"]) for one in told["holders"]] == [("me", grant["fence"])]
    assert (await post(site, "locks/door/release", owner="me", fence=grant["fence"]))[0] == 204
    assert (await site.get("/v1/locks/door"))[1]["holders"] == []
    await wait_until(lambda: not site.peer.machine.coordination.sessions)


async def test_a_lock_that_is_held_is_refused_and_the_refusal_says_by_whom(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    status, problem = await post(site, "locks/door/acquire", owner="you", ttl=10)
    assert (status, problem["type"], problem["outcome"]) == (409, "urn:quorate:problem:held", "refused")
    assert "held by me" in problem["detail"]


async def test_the_answer_comes_when_the_turn_comes(site: Site) -> None:
    _, first = await post(site, "locks/door/acquire", owner="me", ttl=10)
    second = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=10, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    await post(site, "locks/door/release", owner="me")
    status, grant = await second
    assert (status, grant["owner"]) == (200, "you")
    assert grant["fence"] > first["fence"]


async def test_who_asks_again_under_the_same_key_keeps_the_place_of_the_request_he_lost(site: Site) -> None:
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


async def test_a_request_that_prefers_a_shorter_wait_is_told_its_place(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    body = {"owner": "you", "ttl": 10, "wait": 60}
    for _ in range(2):
        status, told = await site.post("/v1/locks/door/acquire", body, Prefer="wait=0.01")
        assert (status, told["fence"], told["ahead"]) == (202, None, 0)
    status, told = await site.post("/v1/locks/door/acquire", {**body, "owner": "third"}, Prefer="wait=0.01")
    assert (status, told["ahead"]) == (202, 1)


async def test_a_wait_that_is_over_by_the_clusters_time_ends_with_a_refusal(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=100, wait=20))
    await wait_for_waiters(site, "locks/door", 1)
    site.peer.advance_time(21)
    status, problem = await late
    assert (status, problem["type"]) == (409, "urn:quorate:problem:held")
    assert "before the wait was over" in problem["detail"]


async def test_that_a_wait_is_over_is_for_the_log_to_say(site: Site) -> None:
    """By the clock of this peer it is over long before: whoever had been told so might be granted it all the same."""
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    begun = site.peer.now()
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=100, wait=0.01))
    await wait_for_waiters(site, "locks/door", 1)
    await wait_until(lambda: site.peer.now() > begun + 0.05)
    assert not late.done()
    site.peer.advance_time(1)
    assert (await late)[0] == 409


async def test_who_asks_again_in_line_costs_the_log_nothing(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    body = {"session": await open_session(site), "wait": 60}
    for _ in range(3):
        assert (await site.post("/v1/locks/door/acquire", body, Prefer="wait=0"))[0] == 202
    assert len([one for one in site.peer.called if isinstance(one, Acquire)]) == 2
    site.peer.quorum = False
    status, _ = await site.post("/v1/locks/door/acquire", body, Prefer="wait=0", Quorate_Timeout="0.05")
    assert status == 503, "who waits at a peer that is cut off is to go on to another"


async def test_the_open_request_is_the_life_sign_of_an_owner_who_waits(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    late = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=1, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    (place,) = site.peer.machine.coordination.waiting(("lock", "default", "door"), 1)
    first = site.peer.machine.coordination.sessions[place.lease].expires_elapsed
    await wait_until(lambda: site.peer.machine.coordination.sessions[place.lease].expires_elapsed > first)
    await post(site, "locks/door/release", owner="me")
    assert (await late)[0] == 200


async def test_a_repeated_request_is_the_same_grant_and_another_key_holds_it_once_more(site: Site) -> None:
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


async def test_several_are_taken_together_or_not_at_all(site: Site) -> None:
    mine = {"session": await open_session(site)}
    status, grant = await post(site, "locks/a/acquire", **mine, also=["b", "c"])
    assert (status, list(grant["fences"])) == (200, ["a", "b", "c"])
    assert (await post(site, "locks/c/acquire", owner="you", ttl=10, also=["d"]))[0] == 409
    assert (await site.get("/v1/locks/d"))[1]["holders"] == []
    assert [one["name"] for one in (await site.get("/v1/locks"))[1]["found"]] == ["a", "b", "c"]


async def test_readers_share_a_lock(site: Site) -> None:
    for owner in ("x", "y"):
        assert (await post(site, "locks/book/acquire", owner=owner, ttl=10, shared=True))[0] == 200
    assert (await post(site, "locks/book/acquire", owner="writer", ttl=10))[0] == 409


async def test_a_waiter_whose_place_would_close_a_circle_is_told_so(site: Site) -> None:
    mine, yours = {"session": await open_session(site)}, {"session": await open_session(site)}
    await post(site, "locks/a/acquire", **mine)
    await post(site, "locks/b/acquire", **yours)
    patient = asyncio.create_task(post(site, "locks/b/acquire", "2", **mine, wait=60))
    await wait_for_waiters(site, "locks/b", 1)
    status, problem = await post(site, "locks/a/acquire", "2", **yours, wait=60)
    assert (status, problem["type"]) == (409, "urn:quorate:problem:deadlock")
    await site.http.delete(f"/v1/sessions/{yours['session']}")
    assert (await patient)[0] == 200


async def test_an_operator_breaks_a_lock_and_it_is_remembered(site: Site) -> None:
    _, grant = await post(site, "locks/door/acquire", owner="me", ttl=10)
    status, told = await post(site, "locks/door/break", why="the machine burns")
    assert (status, told) == (200, {"fences": [grant["fence"]]})
    _, door = await site.get("/v1/locks/door")
    assert (door["holders"], door["broken"]["why"], door["broken"]["owner"]) == ([], "the machine burns", "me")
    assert (await post(site, "locks/door/renew", owner="me", fence=grant["fence"]))[0] == 409


async def test_renewing_a_lock_says_whether_it_is_still_held(site: Site) -> None:
    _, grant = await post(site, "locks/door/acquire", owner="me", ttl=10)
    site.peer.advance_time(6)
    status, told = await post(site, "locks/door/renew", owner="me", fence=grant["fence"])
    assert (status, told["fence"]) == (200, grant["fence"])
    site.peer.advance_time(6)
    assert (await site.get("/v1/locks/door"))[1]["holders"] != []
    site.peer.advance_time(6)
    assert (await post(site, "locks/door/renew", owner="me", fence=grant["fence"]))[0] == 404


async def test_a_semaphore_gives_out_its_permits(site: Site) -> None:
    pool = {"limit": 3, "ttl": 10}
    assert (await post(site, "semaphores/pool/acquire", owner="x", permits=2, **pool))[0] == 200
    assert (await post(site, "semaphores/pool/acquire", owner="y", permits=2, **pool))[0] == 409
    assert (await post(site, "semaphores/pool/acquire", owner="y", **pool))[0] == 200
    _, told = await site.get("/v1/semaphores/pool")
    assert (told["limit"], [one["share"] for one in told["holders"]]) == (3, [2, 1])


async def test_a_leader_proclaims_and_resigns(site: Site) -> None:
    _, grant = await post(site, "elections/head/campaign", owner="x", ttl=10, value={"at": "host:1"})
    mine = {"owner": "x", "fence": grant["fence"]}
    assert (await site.get("/v1/elections/head"))[1]["holders"][0]["value"] == {"at": "host:1"}
    assert (await post(site, "elections/head/proclaim", **mine, value="host:2"))[0] == 204
    assert (await site.get("/v1/elections/head"))[1]["holders"][0]["value"] == "host:2"
    assert (await post(site, "elections/head/resign", **mine))[0] == 204
    assert (await site.get("/v1/elections/head"))[1]["holders"] == []


async def test_a_session_is_renewed_shown_and_ended_with_all_it_holds(site: Site) -> None:
    status, told = await post(site, "sessions", "k", ttl=10, label="billing")
    assert (status, told["ttl"], told["label"], told["places"]) == (201, 10, "billing", 0)
    assert (await post(site, "sessions", "k", ttl=10, label="billing"))[1]["id"] == told["id"]
    mine = told["id"]
    await post(site, "locks/door/acquire", session=mine)
    assert (await post(site, f"sessions/{mine}/renew"))[1]["places"] == 1
    _, whole = await site.get(f"/v1/sessions/{mine}")
    assert [(one["kind"], one["name"]) for one in whole["holds"]] == [("lock", "door")]
    async with site.http.delete(f"/v1/sessions/{mine}") as answer:
        assert answer.status == 204
    await wait_until(lambda: site.peer.machine.coordination.count == 0)
    status, problem = await post(site, f"sessions/{mine}/renew")
    assert (status, problem["field"]) == (404, "session")


@pytest.mark.parametrize("name", ["дверь", "a/b c?", "扉" * 256, "%", "50%20off", "ø.release"])
async def test_a_lock_has_a_name_of_any_alphabet(site: Site, name: str) -> None:
    url = URL(f"http://127.0.0.1:{site.port}/v1/locks/{quote(name, safe='')}/acquire", encoded=True)
    async with site.http.post(url, json={"owner": "me", "ttl": 10}) as answer:
        assert (answer.status, (await answer.json())["name"]) == (200, name)


ACQUIRE = "locks/a/acquire"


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
        ("semaphores/a/acquire", {"owner": "me", "ttl": 10}, "limit"),
        ("semaphores/a/acquire", {"owner": "me", "ttl": 10, "limit": 2, "permits": 3}, "permits"),
        ("elections/a/campaign", {"owner": "me", "ttl": 10, "value": "x" * 5000}, "value"),
        ("sessions", {"ttl": 0.5}, "ttl"),
        ("sessions", {}, "ttl"),
        ("sessions/a.b/renew", {}, "session"),
    ],
)
async def test_bad_input_is_refused_by_name_and_never_reaches_the_log(
    site: Site, path: str, body: dict[str, Any], field: str
) -> None:
    url = URL(f"http://127.0.0.1:{site.port}/v1/{path}", encoded=True)
    async with site.http.post(url, json=body) as answer:
        problem = await answer.json(content_type=None)
    assert (answer.status in (400, 413), problem["field"]) == (True, field), problem
    assert site.peer.called == []


async def test_the_session_of_somebody_else_is_of_no_use(open_site: OpenSite) -> None:
    tokens = {sha256(token).hexdigest(): name for token, name in ((b"x", "anna"), (b"y", "bert"))}
    site = await open_site(HttpSettings(request_timeout_s=2.0, tokens=tokens))
    status, told = await site.post("/v1/sessions", {"ttl": 10}, Authorization="Bearer x")
    assert status == 201
    body = {"session": told["id"]}
    status, problem = await site.post("/v1/locks/a/acquire", body, Authorization="Bearer y")
    assert (status, problem["field"]) == (403, "session")
    assert not any(isinstance(command, Acquire) for command in site.peer.called)


async def test_a_lock_of_a_foreign_namespace_is_out_of_reach(open_site: OpenSite) -> None:
    principals = {"anonymous": Permissions(frozenset({"shop"}))}
    site = await open_site(HttpSettings(request_timeout_s=2.0, principals=principals))
    body = {"owner": "me", "ttl": 10}
    assert (await site.post("/v1/locks/a/acquire", body))[0] == 403
    assert (await site.post("/v1/locks/a/acquire?namespace=shop", body))[0] == 200
    assert (await site.get("/v1/locks/a"))[0] == 403


async def test_more_waits_than_a_peer_may_hold_open_are_sent_elsewhere(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(request_timeout_s=2.0, limits=HttpLimits(waiters=1)))
    await post(site, "locks/door/acquire", owner="me", ttl=100)
    first = asyncio.create_task(post(site, "locks/door/acquire", owner="you", ttl=100, wait=60))
    await wait_for_waiters(site, "locks/door", 1)
    status, problem = await post(site, "locks/door/acquire", owner="third", ttl=100, wait=60)
    assert (status, problem["type"]) == (429, "urn:quorate:problem:too_many")
    first.cancel()


async def test_one_lock_is_watched_on_the_event_stream(site: Site) -> None:
    async with site.http.get("/v1/events?primitive=lock&name=door", headers={"Accept": "application/x-ndjson"}) as told:
        await post(site, "locks/other/acquire", owner="me", ttl=10)
        await post(site, "locks/door/acquire", owner="me", ttl=10)
        await post(site, "locks/door/release", owner="me")
        lines = [await told.content.readline() for _ in range(2)]
    assert [json.loads(line)["kind"] for line in lines] == ["granted", "released"]
    status, problem = await site.get("/v1/events?name=door")
    assert (status, problem["field"]) == (400, "primitive")
    status, problem = await site.get("/v1/events?primitive=lock&queue=x")
    assert (status, problem["field"]) == (400, "queue")


async def test_metrics_count_sessions_and_places(site: Site) -> None:
    await post(site, "locks/door/acquire", owner="me", ttl=10)
    await site.post("/v1/locks/door/acquire", {"owner": "you", "ttl": 10, "wait": 9}, Prefer="wait=0")
    async with site.http.get("/metrics") as answer:
        text = await answer.text()
    assert "quorate_client_sessions 2.0" in text
    assert 'quorate_places{kind="lock",state="held"} 1.0' in text
    assert 'quorate_places{kind="lock",state="waiting"} 1.0' in text
