"""Tests for locks, semaphores and elections through both clients, against a real state machine."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from quorate.api import locks as locks_api
from quorate.api.locks import HolderInfo
from quorate.cli import main
from quorate.client.aio import AsyncClient
from quorate.client.coordination.holders import owner_of
from quorate.client.sync import Client
from quorate.client.transport import backend
from quorate.errors import ConflictError, LeaseLostError, RequestRejectedError
from quorate.node.http import event_info
from quorate.platforms import boottime_s
from tests.node.http.conftest import OpenSite, Site
from tests.polling import eventually_async, wait_until


@pytest.fixture
async def other(site: Site) -> AsyncIterator[AsyncClient]:
    """Provide a second client with its own sessions."""
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as connected:
        yield connected


def holder_count(site: Site, name: str = "door", kind: str = "lock") -> int:
    return len(site.peer.machine.coordination.holders((kind, "default", name)))


async def wait_for_waiters(client: AsyncClient, name: str, count: int = 1) -> None:
    async def count_reached() -> bool:
        return (await client.lock(name).info()).waiting == count

    await eventually_async(count_reached, 5)


async def test_lock_is_held_inside_with_block_and_fencing_token_increases(site: Site, client: AsyncClient) -> None:
    async with client.lock("door") as first:
        assert (holder_count(site), first.lost) == (1, False)
        assert first.trusted_until > boottime_s()
    assert holder_count(site) == 0
    async with client.lock("door") as second:
        assert second.fence > first.fence
    assert first.lost
    await first.release()  # a second release does nothing


async def test_lock_excludes_other_threads_and_is_reentrant(site: Site) -> None:
    inside: list[str] = []

    def work(client: Client) -> None:
        lock = client.lock("door")
        with lock as outer, lock as inner:
            assert inner.fence == outer.fence
            inside.append("in")
            lock.info()  # give other threads a chance to violate mutual exclusion
            inside.append("out")

    with Client(f"127.0.0.1:{site.port}") as shared:
        await asyncio.gather(*[asyncio.to_thread(work, shared) for _ in range(5)])
        assert inside == ["in", "out"] * 5
        assert len(site.peer.machine.coordination.sessions) == 1


async def test_holder_can_reacquire_its_lock_even_with_a_different_ttl(site: Site, client: AsyncClient) -> None:
    async with client.lock("door", ttl=10) as outer, client.lock("door", ttl=20, wait=1) as inner:
        assert inner.fence == outer.fence
        with pytest.raises(ConflictError) as raised:
            await client.lock("door", "gate", ttl=20, wait=1).acquire()
        assert raised.value.kind == "request_pending"
    assert holder_count(site) == 0


async def test_acquire_timeout_raises_conflict(client: AsyncClient, other: AsyncClient) -> None:
    async with client.lock("door"):
        for wait in (0, 0.05):
            with pytest.raises(ConflictError) as raised:
                await other.lock("door", wait=wait).acquire()
            assert raised.value.kind == "held"
    async with other.lock("door", wait=0):
        pass


async def test_multiple_locks_are_acquired_in_sorted_order(site: Site, client: AsyncClient, other: AsyncClient) -> None:
    async with client.lock("b", "a") as grant:
        assert list(grant.fences) == ["a", "b"]
        with pytest.raises(ConflictError):
            await other.lock("c", "b", wait=0).acquire()
    assert len(site.peer.machine.coordination.primitives) == 0


async def test_cancelled_acquire_is_removed_from_wait_queue(
    site: Site, client: AsyncClient, other: AsyncClient
) -> None:
    async with client.lock("door"):
        task = asyncio.create_task(other.lock("door").acquire())
        await wait_for_waiters(client, "door", 1)
        task.cancel()
        await wait_for_waiters(client, "door", 0)


async def test_closing_client_after_cancelled_acquire_leaves_no_lock_waiter_or_asyncio_task(
    site: Site, client: AsyncClient
) -> None:
    before = asyncio.all_tasks()
    async with client.lock("door"):
        async with AsyncClient(f"127.0.0.1:{site.port}") as short:
            task = asyncio.create_task(short.lock("door").acquire())
            await wait_for_waiters(client, "door", 1)
            task.cancel()
            await asyncio.wait([task])
        assert (await client.lock("door").info()).waiting == 0
    left = {item.get_coro().__qualname__ for item in asyncio.all_tasks() - before}  # type: ignore[union-attr]
    assert left <= {"KeepaliveSession._keep_alive", "RequestHandler.start"}, (
        "only the fixture's client and the server remain"
    )


async def test_acquire_that_would_deadlock_across_clients_is_rejected(client: AsyncClient, other: AsyncClient) -> None:
    async def one_way() -> None:
        async with client.lock("a"), client.lock("b"):
            pass

    async with other.lock("b"):
        task = asyncio.create_task(one_way())
        await wait_for_waiters(client, "b", 1)
        with pytest.raises(ConflictError) as raised:
            await other.lock("a").acquire()
        assert raised.value.kind == "deadlock"
    await task


async def test_client_treats_lock_as_lost_when_local_clock_passes_lease_deadline(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    grant = await client.lock("door", ttl=10).acquire()
    until = grant.trusted_until
    assert until <= boottime_s() + 9.5
    seen = []
    for later_s in (-0.1, 0.1):
        monkeypatch.setattr(backend, "boottime_s", lambda later_s=later_s: until + later_s)
        seen.append(grant.lost)
    assert seen == [False, True]
    with pytest.raises(LeaseLostError):
        await grant.release()


async def test_leaving_lock_block_raises_lease_lost_if_session_expired(site: Site, client: AsyncClient) -> None:

    async def lose(error: type[Exception] | None) -> None:
        async with client.lock("door", ttl=10):
            site.peer.advance_time(11)
            assert holder_count(site) == 0
            if error is not None:
                raise error

    with pytest.raises(LeaseLostError):
        await lose(None)
    with pytest.raises(ZeroDivisionError):  # the block's own error takes precedence
        await lose(ZeroDivisionError)
    async with client.lock("door", ttl=10):  # The client opens a new session for this lock.
        assert holder_count(site) == 1


async def test_client_notices_forced_release_of_its_lock_at_next_session_renewal(
    client: AsyncClient, other: AsyncClient
) -> None:
    grant = await client.lock("door", ttl=1).acquire()
    assert await other.lock("door").force_release("host failure") == [grant.fence]
    await wait_until(lambda: grant.lost, 3)
    assert [holder.revoked for holder in (await other.lock("door").info()).holders] == [True]
    with pytest.raises(LeaseLostError):
        await grant.release()
    assert not (await other.lock("door").info()).holders


async def test_client_releases_lock_acquired_by_delayed_duplicate_request(site: Site, client: AsyncClient) -> None:
    """A peer that was frozen can forward an old acquire request after the client has released the lock.

    The client's session then holds the lock again, so the client must notice this and release it.
    """
    grant = await client.lock("door", ttl=1).acquire()
    (command,) = [item for item in site.peer.called if type(item).__name__ == "Acquire"]
    await grant.release()
    site.peer.propose(command, site.peer.now() + 1, lambda _outcome, _index: None)

    def is_free() -> bool:
        return any(type(item).__name__ == "Withdraw" for item in site.peer.called) and holder_count(site) == 0

    await wait_until(is_free, 3)


async def test_waiter_keeps_queue_position_after_failover(site: Site, open_site: OpenSite, client: AsyncClient) -> None:
    second_site = await open_site(peer=site.peer)
    async with AsyncClient([f"127.0.0.1:{second_site.port}", f"127.0.0.1:{site.port}"], timeout=5) as moving:
        grant = await client.lock("door").acquire()
        first = asyncio.create_task(moving.lock("door").acquire())
        await wait_for_waiters(client, "door", 1)
        second = asyncio.create_task(client.lock("door").acquire())
        await wait_for_waiters(client, "door", 2)
        await second_site.server.stop(0.1)
        await grant.release()
        await (await first).release()
        await (await second).release()


@pytest.mark.slow
async def test_idle_session_is_closed(site: Site, client: AsyncClient) -> None:
    async with client.lock("door", ttl=1):
        assert len(site.peer.machine.coordination.sessions) == 1
    await wait_until(lambda: not site.peer.machine.coordination.sessions, 5)
    async with client.lock("door", ttl=1):
        assert holder_count(site) == 1


async def test_semaphore_limit_applies_across_clients(client: AsyncClient, other: AsyncClient) -> None:
    async with client.semaphore("pool", 2), client.semaphore("pool", 2):
        with pytest.raises(ConflictError):
            await other.semaphore("pool", 2, wait=0).acquire()
    with pytest.raises(RequestRejectedError) as raised:
        await other.semaphore("pool", 2, permits=3).acquire()
    assert raised.value.field == "permits"


async def test_observe_reports_each_leader_change(client: AsyncClient, other: AsyncClient) -> None:
    seen: asyncio.Queue[HolderInfo | None] = asyncio.Queue(maxsize=10)

    async def watch() -> None:
        async for leader in other.election("head").observe():
            await seen.put(leader)

    watching = asyncio.create_task(watch())
    assert await seen.get() is None
    async with client.election("head", "host:1") as leadership:
        current = await seen.get()
        assert current is not None
        assert (current.value, current.fence) == ("host:1", leadership.fence)
        await leadership.proclaim("host:2")
        assert getattr(await seen.get(), "value", "") == "host:2"
    assert await seen.get() is None
    watching.cancel()


async def test_observe_reads_the_leader_again_after_an_unknown_kind_of_event(
    client: AsyncClient, other: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    convert = event_info._convert_fields
    monkeypatch.setattr(event_info, "_convert_fields", lambda event: convert(event) | {"kind": "added_later"})
    async with aclosing(other.election("head").observe()) as leaders:
        async with client.election("head", "host:1") as leadership:
            assert getattr(await anext(leaders), "value", "") == "host:1"
            await leadership.proclaim("host:2")
            assert getattr(await anext(leaders), "value", "") == "host:2"
        assert await anext(leaders) is None


async def test_candidates_in_preferred_regions_are_elected_first(client: AsyncClient) -> None:
    prefer = ["north", "south"]
    order: list[str] = []

    async def campaign(region: str) -> None:
        async with client.election("head", region=region, prefer=prefer):
            order.append(region)

    async with client.election("head"):
        candidates = []
        for count, region in enumerate(("west", "south", "north"), 1):
            candidates.append(asyncio.create_task(campaign(region)))

            async def count_reached(count: int = count) -> bool:
                return (await client.election("head").info()).waiting == count

            await eventually_async(count_reached, 5)
    await asyncio.gather(*candidates)
    assert order == ["north", "south", "west"]


@pytest.mark.parametrize("ttl", [0, -1, 365 * 24 * 3600, float("nan")])
async def test_out_of_range_ttl_is_rejected(client: AsyncClient, ttl: float) -> None:
    with pytest.raises(RequestRejectedError) as raised:
        await client.lock("door", ttl=ttl).acquire()
    assert raised.value.field == "ttl"


async def test_active_locks_are_listed(client: AsyncClient) -> None:
    async with client.lock("a", "b"):
        assert [item.name async for item in client.coordination.locks()] == ["a", "b"]
        assert [item.name async for item in client.coordination.locks("b")] == ["b"]
    with pytest.raises(ValueError, match=r"name: got \(\)"):
        client.lock()


async def test_observe_reports_each_membership_change_once(client: AsyncClient, other: AsyncClient) -> None:
    workers = client.membership("workers")
    seen = workers.observe()
    assert await anext(seen) == ()
    async with other.membership("workers", {"host": "a"}, member="a") as first:
        assert [item.owner for item in await anext(seen)] == ["a"]
        await first.proclaim({"host": "b"})
        assert [item.value for item in await anext(seen)] == [{"host": "b"}]
        async with client.membership("workers", member="b"):
            assert [item.owner for item in await anext(seen)] == ["a", "b"]
            assert [item.owner for item in await workers.members()] == ["a", "b"]
        assert [item.owner for item in await anext(seen)] == ["a"]
    assert await anext(seen) == ()
    await seen.aclose()


def test_rendezvous_hashing_reassigns_only_keys_of_removed_member() -> None:
    members = [HolderInfo("s", name, 1, None, 0, datetime.now(UTC), "") for name in ("a", "b", "c")]
    before = {key: owner_of(key, members) for key in map(str, range(300))}
    after = {key: owner_of(key, members[:2]) for key in before}
    assert all(after[key] == before[key] for key in before if before[key] != members[2])
    shares = [list(before.values()).count(member) for member in members]
    assert min(shares) > 60, "each member must own about a third of the keys"
    assert owner_of("k", []) is None


async def test_blocking_client_joins_and_observes_membership(site: Site) -> None:
    def work() -> list[str]:
        with Client(f"127.0.0.1:{site.port}") as blocking, blocking.membership("crew", member="m") as grant:
            assert not grant.lost
            return [item.owner for item in next(blocking.membership("crew").observe())]

    assert await asyncio.to_thread(work) == ["m"]


async def test_cli_lists_and_force_releases_locks(
    site: Site, client: AsyncClient, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run_cli(*args: str) -> tuple[int, str]:
        endpoints = ("--endpoints", f"127.0.0.1:{site.port}")
        code = await asyncio.to_thread(main, [*args, *endpoints])
        return code, capsys.readouterr().out

    async with client.election("head"):
        assert "head" in (await run_cli("coord", "lock", "list", "--kind", "election"))[1]
    grant = await client.lock("door").acquire()
    assert str(grant.fence) in (await run_cli("coord", "lock", "list"))[1]
    assert "holders" in (await run_cli("coord", "lock", "show", "door"))[1]
    assert (await run_cli("coord", "lock", "force-release", "door", "--fence", str(grant.fence), "--reason", "stuck"))[
        0
    ] == 0
    assert holder_count(site) == 1
    assert (await run_cli("coord", "lock", "force-release", "door", "--immediate"))[0] == 0
    assert (await run_cli("coord", "lock", "force-release", "door"))[0] == 4
    assert holder_count(site) == 0


async def test_endpoint_that_the_peer_lacks_is_not_mistaken_for_a_missing_resource(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks_api, "GET", replace(locks_api.GET, path="/v1/added-later/{name}"))
    with pytest.raises(RequestRejectedError, match=r"/v1/added-later.*upgrade this peer") as raised:
        await client.election("head").leader()
    assert (type(raised.value), raised.value.kind) == (RequestRejectedError, "unknown_endpoint")
