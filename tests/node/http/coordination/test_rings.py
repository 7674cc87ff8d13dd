"""Tests for token rings, in which members take turns holding an exclusive token for a limited time."""

import asyncio

import pytest

from quorate.client.aio import AsyncClient
from quorate.errors import ConflictError, LeaseLostError
from tests.node.http.conftest import Site
from tests.node.http.coordination.test_locks import post
from tests.polling import wait_until


async def test_ring_token_alternates_between_members(site: Site) -> None:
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
        for task in members:
            task.cancel()
    assert turns[:3] in (["a", "b", "a"], ["b", "a", "b"])


async def test_holder_considers_ring_token_expired_before_cluster_gives_it_to_next_member(site: Site) -> None:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        grant = await client.ring("round", hold=1).acquire()
        assert not grant.lost
        await wait_until(lambda: grant.lost)
        assert len(site.peer.machine.coordination.holders(("ring", "default", "round"))) == 1
        site.peer.advance_time(1)
        assert site.peer.machine.coordination.holders(("ring", "default", "round")) == []
        with pytest.raises(LeaseLostError):
            await grant.release()


async def test_reported_ring_token_expiry_never_exceeds_maximum_hold_time(site: Site) -> None:
    _, response = await post(site, "locks/round/acquire?kind=ring", owner="a", ttl=60, hold=2)
    assert 1 < response["expires_in"] <= 2
    site.peer.advance_time(1)
    assert (await post(site, "locks/round/renew?kind=ring", owner="a"))[1]["expires_in"] <= 1


async def test_immediate_forced_release_passes_token_to_next_waiter(site: Site) -> None:
    _, first = await post(site, "locks/round/acquire?kind=ring", owner="a", ttl=60)
    waiter = asyncio.create_task(post(site, "locks/round/acquire?kind=ring", owner="b", ttl=60, wait=60))
    await wait_until(lambda: site.peer.machine.coordination.waiting_count(("ring", "default", "round")) == 1)
    assert (await post(site, "locks/round/force-release?kind=ring", immediate=True))[1] == {"fences": [first["fence"]]}
    assert (await waiter)[1]["fence"] > first["fence"]
    assert (await post(site, "locks/round/release?kind=ring", owner="a", fence=first["fence"]))[0] == 409


async def test_holder_of_ring_token_cannot_acquire_it_again(site: Site) -> None:
    """Unlike a lock, a token ring is not reentrant.

    A member may hold the token only for a limited time, and a nested `acquire` would not know how much of it remains.
    """
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        ring = client.ring("round")
        async with ring:
            with pytest.raises(ConflictError, match="already has a request"):
                await ring.acquire(0)
