"""Locks, semaphores and elections through both clients, in front of real state machines."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from quorate.cli import main
from quorate.client.aio import AsyncClient
from quorate.client.coordination import session
from quorate.client.coordination.holders import PartyInfo
from quorate.client.coordination.membership import owner_of
from quorate.client.sync import Client
from quorate.errors import ConflictError, LeaseLostError, RequestRejectedError
from tests.node.http.conftest import OpenSite, Site
from tests.polling import eventually_async


@pytest.fixture
async def client(site: Site) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as connected:
        yield connected


@pytest.fixture
async def other(site: Site) -> AsyncIterator[AsyncClient]:
    """Another program."""
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as connected:
        yield connected


def holder_count(site: Site, name: str = "door", kind: str = "lock") -> int:
    return len(site.peer.machine.coordination.holders((kind, "default", name)))


async def wait_for_waiters(client: AsyncClient, name: str, count: int = 1) -> None:
    async def so_many() -> bool:
        return (await client.lock(name).info()).waiting == count

    await eventually_async(so_many, 5)


async def test_a_lock_is_held_within_the_block_and_fences_rise(site: Site, client: AsyncClient) -> None:
    async with client.lock("door") as first:
        assert (holder_count(site), first.lost) == (1, False)
        assert first.trusted_until > session.boottime_s()
    assert holder_count(site) == 0
    async with client.lock("door") as second:
        assert second.fence > first.fence
    assert first.lost
    await first.release()  # once more: nothing happens


async def test_threads_take_turns_and_one_of_them_may_hold_it_twice(site: Site) -> None:
    inside: list[str] = []

    def work(client: Client) -> None:
        lock = client.lock("door")
        with lock as outer, lock as inner:
            assert inner.fence == outer.fence
            inside.append("in")
            lock.info()  # which gives the others the time to do it wrongly
            inside.append("out")

    with Client(f"127.0.0.1:{site.port}") as shared:
        await asyncio.gather(*[asyncio.to_thread(work, shared) for _ in range(5)])
        assert inside == ["in", "out"] * 5
        assert len(site.peer.machine.coordination.sessions) == 1


async def test_a_lock_is_held_again_also_when_it_is_asked_for_with_another_ttl(site: Site, client: AsyncClient) -> None:
    async with client.lock("door", ttl=10) as outer, client.lock("door", ttl=20, wait=1) as inner:
        assert inner.fence == outer.fence
        with pytest.raises(ConflictError) as refused:
            await client.lock("door", "gate", ttl=20, wait=1).acquire()
        assert refused.value.kind == "already_asked"
    assert holder_count(site) == 0


async def test_who_does_not_get_it_in_time_is_told_who_holds_it(client: AsyncClient, other: AsyncClient) -> None:
    async with client.lock("door"):
        for wait in (0, 0.05):
            with pytest.raises(ConflictError) as refused:
                await other.lock("door", wait=wait).acquire()
            assert refused.value.kind == "held"
    async with other.lock("door", wait=0):
        pass


async def test_several_are_taken_in_one_order_whatever_order_they_are_named_in(
    site: Site, client: AsyncClient, other: AsyncClient
) -> None:
    async with client.lock("b", "a") as grant:
        assert list(grant.fences) == ["a", "b"]
        with pytest.raises(ConflictError):
            await other.lock("c", "b", wait=0).acquire()
    assert site.peer.machine.coordination.count == 0


async def test_a_cancelled_wait_leaves_the_line(site: Site, client: AsyncClient, other: AsyncClient) -> None:
    async with client.lock("door"):
        task = asyncio.create_task(other.lock("door").acquire())
        await wait_for_waiters(client, "door", 1)
        task.cancel()
        await wait_for_waiters(client, "door", 0)


async def test_who_gives_up_and_leaves_at_once_leaves_nothing_behind(site: Site, client: AsyncClient) -> None:
    before = asyncio.all_tasks()
    async with client.lock("door"):
        async with AsyncClient(f"127.0.0.1:{site.port}") as short:
            task = asyncio.create_task(short.lock("door").acquire())
            await wait_for_waiters(client, "door", 1)
            task.cancel()
            await asyncio.wait([task])
        assert (await client.lock("door").info()).waiting == 0
    left = {one.get_coro().__qualname__ for one in asyncio.all_tasks() - before}  # type: ignore[union-attr]
    assert left <= {"LifeSign._keep", "RequestHandler.start"}, "its own client's, and the server's"


async def test_a_circle_across_programs_is_refused_to_who_would_close_it(
    client: AsyncClient, other: AsyncClient
) -> None:
    async def one_way() -> None:
        async with client.lock("a"), client.lock("b"):
            pass

    async with other.lock("b"):
        task = asyncio.create_task(one_way())
        await wait_for_waiters(client, "b", 1)
        with pytest.raises(ConflictError) as refused:
            await other.lock("a").acquire()
        assert refused.value.kind == "deadlock"
    await task


async def test_who_was_frozen_for_long_knows_at_once_that_he_may_have_lost_it(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without asking anybody: by his own clock."""
    grant = await client.lock("door", ttl=10).acquire()
    until = grant.trusted_until
    assert until <= session.boottime_s() + 9.5
    seen = []
    for later_s in (-0.1, 0.1):
        monkeypatch.setattr(session, "boottime_s", lambda later_s=later_s: until + later_s)
        seen.append(grant.lost)
    assert seen == [False, True]
    with pytest.raises(LeaseLostError):
        await grant.release()


async def test_what_the_cluster_gave_to_another_is_lost(site: Site, client: AsyncClient) -> None:

    async def lose(error: type[Exception] | None) -> None:
        async with client.lock("door", ttl=10):
            site.peer.advance_time(11)
            assert holder_count(site) == 0
            if error is not None:
                raise error

    with pytest.raises(LeaseLostError):
        await lose(None)
    with pytest.raises(ZeroDivisionError):  # which says more
        await lose(ZeroDivisionError)
    async with client.lock("door", ttl=10):  # under a new session
        assert holder_count(site) == 1


async def test_a_lock_broken_by_an_operator_is_noticed_with_the_next_renewal(
    client: AsyncClient, other: AsyncClient
) -> None:
    grant = await client.lock("door", ttl=1).acquire()
    assert await other.lock("door").force_release("the machine burns") == [grant.fence]

    async def is_lost() -> bool:
        return grant.lost

    await eventually_async(is_lost, 3)


async def test_a_request_carried_out_after_it_was_given_up_is_taken_back(site: Site, client: AsyncClient) -> None:
    """As a peer that was frozen with it would do. Nobody else could ever release it."""
    grant = await client.lock("door", ttl=1).acquire()
    (command,) = [one for one in site.peer.called if type(one).__name__ == "Acquire"]
    await grant.release()
    site.peer.propose(command, site.peer.now() + 1, lambda _outcome, _index: None)

    async def is_free() -> bool:
        return any(type(one).__name__ == "Withdraw" for one in site.peer.called) and holder_count(site) == 0

    await eventually_async(is_free, 3)


async def test_who_loses_the_peer_he_waits_at_keeps_his_place(
    site: Site, open_site: OpenSite, client: AsyncClient
) -> None:
    beside = await open_site(peer=site.peer)
    async with AsyncClient([f"127.0.0.1:{beside.port}", f"127.0.0.1:{site.port}"], timeout=5) as moving:
        grant = await client.lock("door").acquire()
        first = asyncio.create_task(moving.lock("door").acquire())
        await wait_for_waiters(client, "door", 1)
        second = asyncio.create_task(client.lock("door").acquire())
        await wait_for_waiters(client, "door", 2)
        await beside.server.stop(0.1)
        await grant.release()
        await (await first).release()
        await (await second).release()


async def test_a_session_on_which_nothing_hangs_is_ended(site: Site, client: AsyncClient) -> None:
    async with client.lock("door", ttl=1):
        assert len(site.peer.machine.coordination.sessions) == 1

    async def has_ended() -> bool:
        return not site.peer.machine.coordination.sessions

    await eventually_async(has_ended, 5)
    async with client.lock("door", ttl=1):
        assert holder_count(site) == 1


async def test_permits_of_a_semaphore_are_shared(client: AsyncClient, other: AsyncClient) -> None:
    async with client.semaphore("pool", 2), client.semaphore("pool", 2):
        with pytest.raises(ConflictError):
            await other.semaphore("pool", 2, wait=0).acquire()
    with pytest.raises(RequestRejectedError) as refused:
        await other.semaphore("pool", 2, permits=3).acquire()
    assert refused.value.field == "permits"


async def test_an_election_is_observed_term_by_term(client: AsyncClient, other: AsyncClient) -> None:
    seen: asyncio.Queue[PartyInfo | None] = asyncio.Queue(maxsize=10)

    async def watch() -> None:
        async for leader in other.election("head").observe():
            await seen.put(leader)

    watching = asyncio.create_task(watch())
    assert await seen.get() is None
    async with client.election("head", "host:1") as leadership:
        told = await seen.get()
        assert told is not None
        assert (told.value, told.fence) == ("host:1", leadership.fence)
        await leadership.proclaim("host:2")
        assert getattr(await seen.get(), "value", "") == "host:2"
    assert await seen.get() is None
    watching.cancel()


async def test_candidates_of_a_preferred_region_go_first(client: AsyncClient) -> None:
    prefer = ["north", "south"]
    order: list[str] = []

    async def stand(region: str) -> None:
        async with client.election("head", region=region, prefer=prefer):
            order.append(region)

    async with client.election("head"):
        candidates = []
        for count, region in enumerate(("west", "south", "north"), 1):
            candidates.append(asyncio.create_task(stand(region)))

            async def so_many(count: int = count) -> bool:
                return (await client.election("head").info()).waiting == count

            await eventually_async(so_many, 5)
    await asyncio.gather(*candidates)
    assert order == ["north", "south", "west"]


@pytest.mark.parametrize("ttl", [0, -1, 365 * 24 * 3600, float("nan")])
async def test_a_ttl_out_of_range_is_refused_by_name(client: AsyncClient, ttl: float) -> None:
    with pytest.raises(RequestRejectedError) as refused:
        await client.lock("door", ttl=ttl).acquire()
    assert refused.value.field == "ttl"


async def test_locks_in_use_are_listed(client: AsyncClient) -> None:
    async with client.lock("a", "b"):
        assert [one.name async for one in client.locks()] == ["a", "b"]
        assert [one.name async for one in client.locks("b")] == ["b"]
    with pytest.raises(ValueError, match="name"):
        client.lock()


async def test_members_see_each_other_and_each_departure_once(client: AsyncClient, other: AsyncClient) -> None:
    workers = client.membership("workers")
    seen = workers.observe()
    assert await anext(seen) == ()
    async with other.membership("workers", {"host": "a"}, member="a") as first:
        assert [one.owner for one in await anext(seen)] == ["a"]
        await first.proclaim({"host": "b"})
        assert [one.value for one in await anext(seen)] == [{"host": "b"}]
        async with client.membership("workers", member="b"):
            assert [one.owner for one in await anext(seen)] == ["a", "b"]
            assert [one.owner for one in await workers.members()] == ["a", "b"]
        assert [one.owner for one in await anext(seen)] == ["a"]
    assert await anext(seen) == ()
    await seen.aclose()


def test_when_a_member_goes_only_its_own_keys_move() -> None:
    members = [PartyInfo("s", name) for name in ("a", "b", "c")]
    before = {key: owner_of(key, members) for key in map(str, range(300))}
    after = {key: owner_of(key, members[:2]) for key in before}
    assert all(after[key] == before[key] for key in before if before[key] != members[2])
    shares = [list(before.values()).count(member) for member in members]
    assert min(shares) > 60, "each has about a third"
    assert owner_of("k", []) is None


async def test_threads_join_too(site: Site) -> None:
    def work() -> list[str]:
        with Client(f"127.0.0.1:{site.port}") as blocking, blocking.membership("crew", member="m") as grant:
            assert not grant.lost
            return [one.owner for one in next(blocking.membership("crew").observe())]

    assert await asyncio.to_thread(work) == ["m"]


async def test_a_limiter_lets_through_a_burst_and_then_the_rate(client: AsyncClient, other: AsyncClient) -> None:
    gateway = client.limiter("gateway", 20, burst=2)
    begun = session.boottime_s()
    for _ in range(4):
        await gateway.acquire()
    assert session.boottime_s() - begun >= 0.08, "two at once, two at twenty a second"
    with pytest.raises(ConflictError, match="would let it through in"):
        await other.limiter("gateway", 20, burst=2).acquire(2, wait=0)


async def test_an_operator_sees_who_holds_what_and_takes_it_away(
    site: Site, client: AsyncClient, capsys: pytest.CaptureFixture[str]
) -> None:
    async def say(*words: str) -> tuple[int, str]:
        endpoints = ("--endpoints", f"127.0.0.1:{site.port}")
        code = await asyncio.to_thread(main, [*words, *endpoints])
        return code, capsys.readouterr().out

    async with client.election("head"):
        assert "head" in (await say("elections", "list"))[1]
    grant = await client.lock("door").acquire()
    assert str(grant.fence) in (await say("locks", "list"))[1]
    assert "holders" in (await say("locks", "show", "door"))[1]
    assert (await say("locks", "break", "door", "--fence", str(grant.fence), "--why", "stuck"))[0] == 0
    assert (await say("locks", "break", "door"))[0] == 4
    assert holder_count(site) == 0
