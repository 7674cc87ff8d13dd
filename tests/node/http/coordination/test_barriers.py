"""Barriers over HTTP."""

import asyncio
import json
from typing import Any

import pytest

from quorate.consensus.protocol.commands import Arrive
from quorate.node.http import HttpSettings
from quorate.node.security.authorization import Permissions
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.coordination.test_locks import open_session, post
from tests.polling import wait_until


async def wait_for_arrivals(site: Site, count: int) -> None:
    coordination = site.peer.machine.coordination

    def count_reached() -> bool:
        current = coordination.current_generation("default", "gate")
        return current is not None and current.present == count

    await wait_until(count_reached)


async def test_arrive_responds_when_last_party_arrives(site: Site) -> None:
    first = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=2, timeout=60))
    await wait_for_arrivals(site, 1)
    _, response = await site.get("/v1/barriers/gate")
    assert (response["state"], response["present"], response["parties"]) == ("open", 1, 2)
    assert [item["party"] for item in response["arrivals"]] == ["a"]
    assert [item["name"] for item in (await site.get("/v1/barriers"))[1]["items"]] == ["gate"]
    status, passed = await post(site, "barriers/gate/arrive", party="b", parties=2)
    assert (status, passed["state"], passed["present"]) == (200, "passed", 2)
    assert await first == (200, passed)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "idle"


async def test_retried_arrival_counts_once_and_gets_same_result(site: Site) -> None:
    body = {"party": "a", "parties": 2, "timeout": 60}
    headers = {"Prefer": "wait=0.01", "Idempotency_Key": "k"}
    status, response = await site.post("/v1/barriers/gate/arrive", body, **headers)
    assert (status, response["state"], response["present"]) == (202, "open", 1)
    _, passed = await post(site, "barriers/gate/arrive", party="b", parties=2)
    assert await site.post("/v1/barriers/gate/arrive", body, **headers) == (200, passed)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "idle", "the next generation must not have started"


async def test_barrier_timeout_fails_all_parties(site: Site) -> None:
    first = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=3, timeout=60))
    await wait_for_arrivals(site, 1)
    second = asyncio.create_task(post(site, "barriers/gate/arrive", party="b", parties=3, timeout=20))
    await wait_for_arrivals(site, 2)
    site.peer.advance_time(21)
    for item in (first, second):
        status, problem = await item
        assert (status, problem["type"]) == (409, "urn:quorate:problem:timed_out")
        assert "2 of 3 parties arrived before the timeout" in problem["detail"]


async def test_request_that_waits_until_barrier_times_out_returns_409(site: Site) -> None:
    """A barrier times out only when the cluster commits the timeout, which is slightly after the time limit has passed.

    The server must hold the waiting request open until that commit, so that its response reports the final outcome.
    """
    alone = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=2, timeout=0.001))
    await wait_for_arrivals(site, 1)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "open"
    site.peer.advance_time(1)
    assert (await alone)[0] == 409


async def test_barrier_breaks_with_error_naming_the_participant_whose_session_ended(site: Site) -> None:
    session_id = await open_session(site)
    lost = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=3, session=session_id))
    await wait_for_arrivals(site, 1)
    waiter = asyncio.create_task(post(site, "barriers/gate/arrive", party="b", parties=3))
    await wait_for_arrivals(site, 2)
    await site.http.delete(f"/v1/sessions/{session_id}")
    for item in (waiter, lost):
        status, problem = await item
        assert (status, problem["type"], "a lost its session" in problem["detail"]) == (
            409,
            "urn:quorate:problem:broken",
            True,
        )


async def test_double_barrier_synchronizes_entry_and_exit(site: Site) -> None:
    body = {"parties": 2, "style": "double"}
    entering = [asyncio.create_task(post(site, "barriers/gate/arrive", party=party, **body)) for party in "ab"]
    assert [(await item)[1]["state"] for item in entering] == ["passed", "passed"]
    first = asyncio.create_task(post(site, "barriers/gate/leave", party="a"))
    await wait_for_arrivals(site, 1)
    assert (await site.get("/v1/barriers/gate"))[1]["state"] == "leaving"
    assert (await post(site, "barriers/gate/leave", party="b"))[0] == 200
    assert (await first)[0] == 200


async def test_forced_release_lets_waiting_parties_pass(site: Site) -> None:
    waiter = asyncio.create_task(post(site, "barriers/gate/arrive", party="a", parties=2))
    await wait_for_arrivals(site, 1)
    assert (await post(site, "barriers/gate/release", reason="b is ill"))[0] == 200
    status, response = await waiter
    assert (status, response["present"], "b is ill" in response["detail"]) == (200, 1, True)
    assert (await post(site, "barriers/gate/release"))[0] == 404


async def test_barrier_events_appear_on_event_stream(site: Site) -> None:
    async with site.http.get("/v1/events?primitive=barrier", headers={"Accept": "application/x-ndjson"}) as response:
        await post(site, "barriers/gate/arrive", party="a", parties=1)
        event = json.loads(await response.content.readline())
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
        ("barriers/a/release", {"outcome": "open"}, "outcome"),
    ],
)
async def test_invalid_field_is_rejected_without_writing_to_raft_log(
    site: Site, path: str, body: dict[str, Any], field: str
) -> None:
    status, problem = await site.post(f"/v1/{path}", body)
    assert (status, problem["field"]) == (400, field), problem
    assert site.peer.called == []


async def test_barrier_in_forbidden_namespace_returns_403(open_site: OpenSite) -> None:
    principals = {"anonymous": Permissions(frozenset({"shop"}))}
    site = await open_site(HttpSettings(request_timeout_s=2.0, principals=principals))
    body = {"party": "me", "parties": 1}
    assert (await site.post("/v1/barriers/a/arrive", body))[0] == 403
    assert not any(isinstance(command, Arrive) for command in site.peer.called)
    assert (await site.post("/v1/barriers/a/arrive?namespace=shop", body))[0] == 200
