"""Votes over HTTP, through both clients and on the command line."""

import asyncio
from typing import Any

import pytest

from quorate.cli import main
from quorate.client.aio import AsyncClient
from quorate.client.sync import Client
from quorate.errors import ConflictError
from tests.node.http.conftest import Site
from tests.node.http.coordination.test_locks import post

VOTERS = {"a": 1, "b": 1, "c": 1}


async def test_vote_result_reaches_waiting_and_later_readers(site: Site) -> None:
    status, response = await post(site, "votes/plan/propose", value={"go": True}, voters=VOTERS)
    assert (status, response["state"], response["quorum"]) == (200, "open", 2)
    waiter = asyncio.create_task(site.get("/v1/votes/plan?wait=60"))
    await post(site, "votes/plan/cast", voter="a", choice="yes")
    _, response = await post(site, "votes/plan/cast", voter="b", choice="yes")
    assert (response["state"], response["ballots"], response["value"]) == (
        "accepted",
        {"a": "yes", "b": "yes"},
        {"go": True},
    )
    assert (await waiter)[1]["state"] == "accepted"
    assert (await site.get("/v1/votes/plan"))[1]["detail"] == response["detail"]
    assert [item["name"] for item in (await site.get("/v1/votes"))[1]["items"]] == ["plan"]


async def test_closing_a_vote_decides_it_from_the_ballots_cast_so_far(site: Site) -> None:
    await post(site, "votes/plan/propose", value=1, voters=VOTERS, quorum=1, veto=["c"])
    await post(site, "votes/plan/cast", voter="a", choice="yes")
    assert (await post(site, "votes/plan/close"))[1]["state"] == "accepted"


@pytest.mark.parametrize(
    ("verb", "body", "status", "field"),
    [
        ("propose", {"voters": VOTERS}, 400, "value"),
        ("propose", {"value": 1, "voters": {}}, 400, "voters"),
        ("propose", {"value": 1, "voters": {"a": 0}}, 400, "voters.a"),
        ("propose", {"value": 1, "voters": VOTERS, "rule": "loudest"}, 400, "rule"),
        ("propose", {"value": 1, "voters": VOTERS, "veto": ["x"]}, 400, "veto"),
        ("propose", {"value": "x" * 5000, "voters": VOTERS}, 413, "value"),
        ("propose", {"value": 1, "voters": VOTERS, "quorum": 4}, 400, "quorum"),
        ("cast", {"voter": "a", "choice": "maybe"}, 400, "choice"),
    ],
)
async def test_invalid_field_is_rejected_without_writing_to_raft_log(
    site: Site, verb: str, body: dict[str, Any], status: int, field: str
) -> None:
    got, problem = await site.post(f"/v1/votes/plan/{verb}", body)
    assert (got, problem["field"]) == (status, field), problem
    assert site.peer.called == []


@pytest.mark.parametrize("value", [b"[" * 65 + b"]" * 65, b"1e999", b'"\xff"'], ids=["deep", "huge", "no UTF-8"])
async def test_value_that_json_parsers_may_not_accept_is_rejected(site: Site, value: bytes) -> None:
    body = b'{"voters":{"a":1},"value":%s}' % value
    async with site.http.post(
        "/v1/votes/plan/propose", data=body, headers={"Content-Type": "application/json"}
    ) as response:
        assert response.status == 400
        assert (await response.json(content_type=None))["field"] == "value"
    assert site.peer.called == []


async def test_sync_and_async_clients_can_run_a_vote_from_start_to_result(site: Site) -> None:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        vote = client.vote("plan")
        await vote.propose({"go": True}, {"a": 3, "b": 1}, rule="weighted")
        with pytest.raises(ConflictError, match="different vote"):
            await vote.propose(2, ["a"])
        with pytest.raises(TimeoutError, match="0 of 2"):
            await vote.result(0)

        def blocking() -> None:
            with Client(f"127.0.0.1:{site.port}", timeout=5) as other:
                sync_vote = other.vote("plan")
                assert sync_vote.cast("a", "yes").is_accepted
                assert sync_vote.result().value == {"go": True}
                assert [item.name for item in other.coordination.votes("pl")] == ["plan"]

        waiter = asyncio.create_task(vote.result())
        await asyncio.to_thread(blocking)
        assert (await waiter).is_accepted


async def test_vote_can_be_listed_and_closed_with_the_cli(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"http://127.0.0.1:{site.port}")

    async def run(*args: str) -> tuple[int, str]:
        code = await asyncio.to_thread(main, ["coord", "vote", *args, "-o", "json"])
        return code, capsys.readouterr().out

    await site.post("/v1/votes/plan/propose", {"value": "go", "voters": {"a": 2, "b": 1}, "rule": "unanimous"})
    await site.post("/v1/votes/plan/cast", {"voter": "a", "choice": "yes"})
    assert '"ballots":{"a":"yes"}' in (await run("list", "plan"))[1]
    assert '"state":"undecided"' in (await run("close", "plan"))[1]
    assert '"name":"plan"' in (await run("list"))[1]
