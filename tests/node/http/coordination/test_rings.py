"""Tokens that go round, through the clients."""

import asyncio

import pytest

from quorate.client.aio import AsyncClient
from quorate.errors import ConflictError, LeaseLostError
from tests.node.http.conftest import Site
from tests.node.http.coordination.test_locks import post, wait_until


async def test_members_take_turns_in_the_order_of_the_ring(site: Site) -> None:
    turns: list[str] = []

    async def member(client: AsyncClient, name: str, priority: int) -> None:
        for _ in range(2):
            async with client.ring("round", priority=priority):
                turns.append(name)
                await wait_until(
                    lambda: site.peer.machine.coordination.waiting_count(("ring", "default", "round")) >= 1
                )

    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        members = [asyncio.create_task(member(client, name, priority)) for name, priority in (("a", 2), ("b", 1))]
        await wait_until(lambda: len(turns) >= 3)
        for one in members:
            one.cancel()
    assert turns[:3] in (["a", "b", "a"], ["b", "a", "b"])


async def test_who_holds_it_too_long_knows_it_before_the_next_has_it(site: Site) -> None:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        turn = await client.ring("round", hold=1).acquire()
        assert not turn.lost
        await wait_until(lambda: turn.lost)
        assert len(site.peer.machine.coordination.holders(("ring", "default", "round"))) == 1
        site.peer.advance_time(1)
        assert site.peer.machine.coordination.holders(("ring", "default", "round")) == []
        with pytest.raises(LeaseLostError):
            await turn.release()


async def test_a_turn_is_told_to_last_no_longer_than_it_may(site: Site) -> None:
    """The session of who takes it lives on."""
    _, told = await post(site, "rings/round/take", owner="a", ttl=60, hold=2)
    assert 1 < told["expires_in"] <= 2
    site.peer.advance_time(1)
    assert (await post(site, "rings/round/renew", owner="a"))[1]["expires_in"] <= 1


async def test_an_operator_takes_the_token_from_its_holder_and_the_next_has_it(site: Site) -> None:
    _, first = await post(site, "rings/round/take", owner="a", ttl=60)
    waits = asyncio.create_task(post(site, "rings/round/take", owner="b", ttl=60, wait=60))
    await wait_until(lambda: site.peer.machine.coordination.waiting_count(("ring", "default", "round")) == 1)
    assert (await post(site, "rings/round/break"))[1] == {"fences": [first["fence"]]}
    assert (await waits)[1]["fence"] > first["fence"]
    assert (await post(site, "rings/round/pass", owner="a", fence=first["fence"]))[0] == 409


async def test_a_token_is_not_taken_twice_by_the_same_member(site: Site) -> None:
    """It would not know since when it has it."""
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        ring = client.ring("round")
        async with ring:
            with pytest.raises(ConflictError, match="one thing at a time"):
                await ring.acquire(0)
