"""Many places asked for at once: by hand, and by a client of many tasks."""

import asyncio
from typing import Any

import msgspec
import pytest

from quorate.client.aio import AsyncClient
from quorate.client.protocol.messages import ClientRequest
from quorate.consensus.protocol.commands import Acquire, Outcome, Refused
from tests.node.http.conftest import Site
from tests.polling import eventually_async


def lock_request(name: str, key: str, **body: Any) -> dict[str, Any]:
    return {"kind": "lock", "name": name, "key": key, "body": {"owner": key, **body}}


async def open_session(site: Site) -> str:
    return str((await site.post("/v1/sessions", {"ttl": 10}))[1]["id"])


async def acquire_batch(site: Site, session: str, *requests: dict[str, Any], wait: float = 0) -> list[tuple[str, int]]:
    """(key, status) line by line."""
    body = {"requests": requests, "wait": wait}
    async with site.http.post(f"/v1/sessions/{session}/acquire", json=body) as answer:
        assert answer.status == 200, await answer.text()
        return [(line["key"], line["status"]) for line in map(msgspec.json.decode, (await answer.read()).splitlines())]


def proposal_count(site: Site) -> int:
    """Operations so far that cost the log a place."""
    return sum(isinstance(command, Acquire) for command in site.peer.called)


async def test_each_has_a_line_at_once_and_who_waits_another_when_its_turn_comes(site: Site) -> None:
    session = await open_session(site)
    turns = asyncio.create_task(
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

    async def all_were_carried_out() -> bool:
        return proposal_count(site) == 4

    await eventually_async(all_were_carried_out, 5)
    assert (await site.post("/v1/locks/door/release", {"session": session, "owner": "a"}))[0] == 204
    lines = await turns
    assert sorted(lines[:4]) == [("a", 200), ("b", 202), ("c", 409), ("d", 200)]
    assert lines[4:] == [("b", 200)]


async def test_who_asks_again_in_line_has_the_same_place_and_costs_the_log_nothing(site: Site) -> None:
    session = await open_session(site)
    line = [lock_request("door", str(number), wait=9) for number in range(4)]
    first = await acquire_batch(site, session, *line)
    assert first == [("0", 200), ("1", 202), ("2", 202), ("3", 202)]
    before = proposal_count(site)
    assert await acquire_batch(site, session, *line[1:], wait=0.01) == first[1:]
    assert proposal_count(site) == before
    assert (await site.get("/v1/locks/door"))[1]["waiting"] == 3


async def test_what_is_wrong_with_one_is_told_to_it_alone(site: Site) -> None:
    session = await open_session(site)
    wrong = (
        lock_request("door", "b", wait=-1),
        lock_request("door", "c", ttl=5),
        {**lock_request("pool", "d"), "kind": "semaphore"},
    )
    assert await acquire_batch(site, session, *wrong, lock_request("door", "a")) == [
        ("b", 400),
        ("c", 400),
        ("d", 400),
        ("a", 200),
    ]
    assert await acquire_batch(site, "nobody", lock_request("gate", "a")) == [("a", 404)]
    status, problem = await site.post(
        f"/v1/sessions/{session}/acquire", {"requests": [lock_request("x", "a"), lock_request("y", "a")]}
    )
    assert (status, problem["field"]) == (400, "requests")


async def test_a_peer_that_cannot_say_refuses_all_so_that_another_is_asked(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = await open_session(site)
    monkeypatch.setattr(site.peer, "propose", lambda _command, _deadline, reply: reply(Refused("no_quorum"), 0))
    body = {"requests": [lock_request("door", "a"), lock_request("gate", "b")]}
    status, problem = await site.post(f"/v1/sessions/{session}/acquire", body)
    assert (status, problem["outcome"]) == (503, "refused")


async def test_however_many_come_and_wait_few_requests_carry_them(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """One operation each, and one request for each release: the rest does not depend on how many they are."""
    many = 100
    requests: list[str] = []
    served: list[int] = []
    async with AsyncClient(f"127.0.0.1:{site.port}") as client:
        request = client._core.transport._request

        def counted(call: ClientRequest, *more: Any) -> Any:
            requests.append(call.path)
            return request(call, *more)

        async def stand(number: int) -> None:
            async with client.lock("door"):
                served.append(number)

        async def all_stand() -> bool:
            return (await client.lock("door").info()).waiting == many

        grant = await client.lock("door").acquire()
        before = proposal_count(site)
        monkeypatch.setattr(client._core.transport, "_request", counted)
        waits = [asyncio.create_task(stand(number)) for number in range(many)]
        await eventually_async(all_stand, 10)
        await grant.release()
        await asyncio.gather(*waits)
    assert served == list(range(many))
    assert proposal_count(site) - before == many
    assert sum(path.endswith("/acquire") for path in requests) <= 5


async def test_who_goes_before_he_is_answered_leaves_nobody_waiting_here(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer that is slow is asked again and again, and would keep more of those with each time."""
    session = await open_session(site)
    await acquire_batch(site, session, lock_request("door", "a"))
    late: list[tuple[Any, ...]] = []
    with monkeypatch.context() as slow:
        slow.setattr(site.peer, "propose", lambda *asked: late.append(asked))
        asking = asyncio.create_task(acquire_batch(site, session, lock_request("door", "b", wait=9), wait=5))

        async def is_asked() -> bool:
            return bool(late)

        await eventually_async(is_asked, 5)
        asking.cancel()

        async def is_gone() -> bool:
            return site.server._service.waiters.waiting == 0

        await eventually_async(is_gone, 5)
    command, deadline, reply = late[0]
    told = asyncio.Event()

    def answer(outcome: Outcome, index: int) -> None:
        reply(outcome, index)
        told.set()

    site.peer.propose(command, deadline, answer)

    await asyncio.wait_for(told.wait(), 5)
    assert site.peer.waiters.waiting == 0
