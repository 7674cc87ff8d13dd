"""Barriers and latches over HTTP."""

import asyncio
import json
from typing import Any

import pytest

from quorate.consensus.protocol.commands import Arrive
from quorate.node.http import HttpSettings
from quorate.node.security.authorization import Permissions
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.coordination.test_locks import open_session, post, wait_until


async def wait_for_arrivals(site: Site, count: int, kind: str = "barrier") -> None:
    """Until so many are."""
    coordination = site.peer.machine.coordination

    def so_many() -> bool:
        current = coordination.current_generation((kind, "default", "gate"))
        return current is not None and current.present == count

    await wait_until(so_many)


async def test_the_answer_comes_when_the_last_party_is_there(site: Site) -> None:
    first = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=2, timeout=60))
    await wait_for_arrivals(site, 1)
    _, told = await site.get("/v1/barriers/gate")
    assert (told["state"], told["present"], told["parties"]) == ("open", 1, 2)
    assert [one["party"] for one in told["who"]] == ["a"]
    assert [one["name"] for one in (await site.get("/v1/barriers"))[1]["found"]] == ["gate"]
    status, passed = await post(site, "barriers/gate/arrive", party="b", parties=2)
    assert (status, passed["state"], passed["present"]) == (200, "passed", 2)
    assert await first == (200, passed)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "idle"


async def test_an_arrival_whose_answer_was_lost_is_told_the_same_and_counts_once(site: Site) -> None:
    body = {"party": "a", "parties": 2, "timeout": 60}
    headers = {"Prefer": "wait=0.01", "Idempotency_Key": "k"}
    status, told = await site.post("/v1/barriers/gate/arrive", body, **headers)
    assert (status, told["state"], told["present"]) == (202, "open", 1)
    _, passed = await post(site, "barriers/gate/arrive", party="b", parties=2)
    assert await site.post("/v1/barriers/gate/arrive", body, **headers) == (200, passed)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "idle", "the next round has not begun"


async def test_if_they_are_not_there_in_time_none_passes(site: Site) -> None:
    first = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=3, timeout=60))
    await wait_for_arrivals(site, 1)
    second = asyncio.create_task(post(site, "barriers/gate/arrive", party="b", parties=3, timeout=20))
    await wait_for_arrivals(site, 2)
    site.peer.advance_time(21)
    for one in (first, second):
        status, problem = await one
        assert (status, problem["type"]) == (409, "urn:quorate:problem:timed_out")
        assert "2 of 3 were there in time" in problem["detail"]


async def test_whoever_waits_as_long_as_he_said_is_told_how_it_ended(site: Site) -> None:
    """Not that the round is still open: the log ends it a moment after the request would."""
    alone = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=2, timeout=0.001))
    await wait_for_arrivals(site, 1)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "open"
    site.peer.advance_time(1)
    assert (await alone)[0] == 409


async def test_a_party_that_dies_breaks_the_round_and_the_others_are_told_who(site: Site) -> None:
    mine = await open_session(site)
    lost = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=3, session=mine))
    await wait_for_arrivals(site, 1)
    waits = asyncio.create_task(post(site, "barriers/gate/arrive", party="b", parties=3))
    await wait_for_arrivals(site, 2)
    await site.http.delete(f"/v1/sessions/{mine}")
    for one in (waits, lost):
        status, problem = await one
        assert (status, problem["type"], "a has died" in problem["detail"]) == (409, "urn:quorate:problem:broken", True)


async def test_those_who_enter_a_double_barrier_together_leave_together(site: Site) -> None:
    body = {"parties": 2, "style": "double"}
    entering = [asyncio.create_task(post(site, "barriers/gate/arrive", party=party, **body)) for party in "ab"]
    assert [(await one)[1]["state"] for one in entering] == ["passed", "passed"]
    first = asyncio.create_task(post(site, "barriers/gate/leave", party="a"))
    await wait_for_arrivals(site, 1)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "leaving"
    assert (await post(site, "barriers/gate/leave", party="b"))[0] == 200
    assert (await first)[0] == 200


async def test_a_latch_is_waited_for_before_anybody_has_counted(site: Site) -> None:
    waits = asyncio.create_task(post(site, "latches/gate/wait", count=2, timeout=60))
    await wait_for_arrivals(site, 0, "latch")
    for _ in range(2):
        status, told = await post(site, "latches/gate/count_down", "k", count=2)
        assert (status, told["state"], told["present"]) == (200, "open", 1)
    await post(site, "latches/gate/count_down", count=2)
    assert (await waits)[1]["state"] == "passed"
    assert (await site.get("/v1/latches/gate"))[1]["state"] == "passed"


async def test_an_operator_ends_the_waiting(site: Site) -> None:
    waits = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=2))
    await wait_for_arrivals(site, 1)
    assert (await post(site, "barriers/gate/release", why="b is ill"))[0] == 200
    status, told = await waits
    assert (status, told["present"], "b is ill" in told["detail"]) == (200, 1, True)
    assert (await post(site, "barriers/gate/release"))[0] == 404


async def test_a_barrier_is_watched_on_the_event_stream(site: Site) -> None:
    async with site.http.get("/v1/events?primitive=barrier", headers={"Accept": "application/x-ndjson"}) as told:
        await post(site, "barriers/gate/arrive", party="a", parties=1)
        event = json.loads(await told.content.readline())
    assert (event["kind"], event["name"], event["present"]) == ("passed", "gate", 1)


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("barriers/a/arrive", {"parties": 2}, "party"),
        ("barriers/a/arrive", {"party": "a"}, "parties"),
        ("barriers/a/arrive", {"party": "a", "parties": 0}, "parties"),
        ("barriers/a/arrive", {"party": "", "parties": 2}, "party"),
        ("barriers/a/arrive", {"party": "a", "parties": 2, "timeout": 0}, "timeout"),
        ("barriers/a/arrive", {"party": "a", "parties": 2, "style": "thrice"}, "style"),
        ("barriers/a/arrive", {"party": "a", "parties": 2, "on_death": "wait"}, "on_death"),
        ("latches/a/count_down", {"count": 100_001}, "count"),
        ("latches/a/wait", {"count": 1, "keep": -1}, "keep"),
        ("barriers/a/release", {"outcome": "open"}, "outcome"),
    ],
)
async def test_bad_input_is_refused_by_name_and_never_reaches_the_log(
    site: Site, path: str, body: dict[str, Any], field: str
) -> None:
    status, problem = await site.post(f"/v1/{path}", body)
    assert (status, problem["field"]) == (400, field), problem
    assert site.peer.called == []


async def test_a_barrier_of_a_foreign_namespace_is_out_of_reach(open_site: OpenSite) -> None:
    principals = {"anonymous": Permissions(frozenset({"shop"}))}
    site = await open_site(HttpSettings(request_timeout_s=2.0, principals=principals))
    body = {"party": "me", "parties": 1}
    assert (await site.post("/v1/barriers/a/arrive", body))[0] == 403
    assert not any(isinstance(command, Arrive) for command in site.peer.called)
    assert (await site.post("/v1/barriers/a/arrive?namespace=shop", body))[0] == 200
