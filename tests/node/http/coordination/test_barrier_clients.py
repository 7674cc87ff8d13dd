"""Tests for barriers through both clients, against a real state machine."""

import asyncio

import pytest

from quorate.cli import main
from quorate.client.aio import AsyncClient
from quorate.client.coordination import aio_barriers
from quorate.client.sync import Client
from quorate.errors import ConflictError, NotFoundError
from tests.node.http.conftest import Site
from tests.node.http.coordination.test_barriers import wait_for_arrivals
from tests.polling import wait_until


async def test_barrier_can_be_reused_by_a_mix_of_threads_and_asyncio_tasks(site: Site, client: AsyncClient) -> None:
    barrier = client.barrier("gate", 3)
    with Client(f"127.0.0.1:{site.port}", timeout=5) as blocking:
        sync_primitive = blocking.barrier("gate", 3)
        for _ in range(3):
            results = await asyncio.gather(asyncio.to_thread(sync_primitive.wait), barrier.wait(), barrier.wait())
            assert len({result.generation for result in results}) == 1
            assert (results[0].state, results[0].present) == ("passed", 3)
        assert (await asyncio.to_thread(sync_primitive.info)).state == "idle"


async def test_wait_across_several_long_polls_counts_as_one_arrival(
    site: Site, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(aio_barriers, "LONG_POLL_S", 0.01)
    waiter = asyncio.create_task(client.barrier("gate", 2).wait())
    await wait_until(lambda: len(site.peer.called) > 4)
    assert (await client.barrier("gate", 2).info()).present == 1
    assert (await client.barrier("gate", 2).wait()).generation == (await waiter).generation


async def test_cancelled_wait_breaks_barrier(site: Site, client: AsyncClient) -> None:
    cancelled = asyncio.create_task(client.barrier("gate", 3).wait())
    await wait_for_arrivals(site, 1)
    waiter = asyncio.create_task(client.barrier("gate", 3).wait())
    await wait_for_arrivals(site, 2)
    cancelled.cancel()
    with pytest.raises(ConflictError, match="withdrew") as raised:
        await waiter
    assert raised.value.kind == "broken"


async def test_barrier_breaks_when_a_waiting_participant_closes_its_client(site: Site, client: AsyncClient) -> None:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as other:
        doomed = asyncio.create_task(other.barrier("gate", 3, party="p").wait())
        await wait_for_arrivals(site, 1)
        waiter = asyncio.create_task(client.barrier("gate", 3).wait())
        await wait_for_arrivals(site, 2)
    with pytest.raises(ConflictError, match="p lost its session"):
        await waiter
    doomed.cancel()


async def test_double_barrier_synchronizes_entry_and_exit(client: AsyncClient) -> None:
    inside: list[str] = []

    async def work(name: str) -> None:
        async with client.barrier("gate", 2, style="double"):
            inside.append(name)
            await asyncio.sleep(0)
        assert sorted(inside) == ["a", "b"]

    await asyncio.gather(work("a"), work("b"))


async def test_threads_share_a_blocking_double_barrier(site: Site) -> None:
    inside: list[str] = []
    with Client(f"127.0.0.1:{site.port}", timeout=5) as blocking:
        barrier = blocking.barrier("gate", 2, style="double")

        def work(name: str) -> list[str]:
            with barrier:
                inside.append(name)
            return sorted(inside)

        seen = await asyncio.gather(*(asyncio.to_thread(work, name) for name in "ab"))
    assert seen == [["a", "b"], ["a", "b"]]


async def test_error_inside_double_barrier_does_not_block_other_parties(site: Site, client: AsyncClient) -> None:
    async def fail() -> None:
        async with client.barrier("gate", 2, style="double"):
            raise ValueError("inside")

    async def work() -> None:
        async with client.barrier("gate", 2, style="double"):
            pass

    failed, worked = await asyncio.gather(fail(), work(), return_exceptions=True)
    assert isinstance(failed, ValueError)
    assert worked is None


async def test_forced_release_lets_waiting_parties_pass(site: Site, client: AsyncClient) -> None:
    barrier = client.barrier("gate", 2)
    waiter = asyncio.create_task(barrier.wait())
    await wait_for_arrivals(site, 1)
    await client.barrier("gate", 2).release(reason="the other is ill")
    assert (await waiter).present == 1
    with pytest.raises(NotFoundError):
        await barrier.release()


async def test_barriers_can_be_used_and_managed_from_the_cli(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"http://127.0.0.1:{site.port}")

    async def run(*args: str) -> tuple[int, str]:
        code = await asyncio.to_thread(main, [*args, "-o", "json"])
        return code, capsys.readouterr().out

    waiter = asyncio.create_task(asyncio.to_thread(main, ["coord", "barrier", "wait", "gate", "2", "--party", "a"]))
    await wait_for_arrivals(site, 1)
    assert '"present":1' in (await run("coord", "barrier", "list"))[1]
    assert '"party":"a"' in (await run("coord", "barrier", "show", "gate"))[1]
    assert (await run("coord", "barrier", "release", "gate", "--broken", "--reason", "enough"))[0] == 0
    assert await waiter == 4
    assert (await run("coord", "barrier", "release", "gate"))[0] == 3
    assert (await run("coord", "barrier", "wait", "gate", "1"))[0] == 0
