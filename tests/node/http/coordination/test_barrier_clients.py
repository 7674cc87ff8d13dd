"""Barriers and latches through both clients, in front of real state machines."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from quorate.cli import main
from quorate.client.aio import AsyncClient
from quorate.client.coordination import arrivals
from quorate.client.sync import Client
from quorate.errors import ConflictError, NotFoundError
from tests.node.http.conftest import Site
from tests.node.http.coordination.test_barriers import wait_for_arrivals
from tests.node.http.coordination.test_locks import wait_until


@pytest.fixture
async def client(site: Site) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as connected:
        yield connected


async def test_threads_and_tasks_go_on_together_round_after_round(site: Site, client: AsyncClient) -> None:
    barrier = client.barrier("gate", 3)
    with Client(f"127.0.0.1:{site.port}", timeout=5) as blocking:
        same = blocking.barrier("gate", 3)
        for _ in range(3):
            told = await asyncio.gather(asyncio.to_thread(same.wait), barrier.wait(), barrier.wait())
            assert len({one.round for one in told}) == 1
            assert (told[0].state, told[0].present) == ("passed", 3)
        assert (await asyncio.to_thread(same.info)).state == "idle"


async def test_a_wait_longer_than_a_peer_holds_an_answer_back_is_one_arrival(
    site: Site, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arrivals, "LONG_POLL_S", 0.01)
    waits = asyncio.create_task(client.barrier("gate", 2).wait())
    await wait_until(lambda: len(site.peer.called) > 4)
    assert (await client.barrier("gate", 2).info()).present == 1
    assert (await client.barrier("gate", 2).wait()).round == (await waits).round


async def test_who_gives_up_waiting_breaks_the_round(site: Site, client: AsyncClient) -> None:
    gives_up = asyncio.create_task(client.barrier("gate", 3).wait())
    await wait_for_arrivals(site, 1)
    waits = asyncio.create_task(client.barrier("gate", 3).wait())
    await wait_for_arrivals(site, 2)
    gives_up.cancel()
    with pytest.raises(ConflictError, match="has left") as raised:
        await waits
    assert raised.value.kind == "broken"


async def test_the_party_of_a_program_that_ends_is_dead(site: Site, client: AsyncClient) -> None:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as other:
        dies = asyncio.create_task(other.barrier("gate", 3, party="p").wait())
        await wait_for_arrivals(site, 1)
        waits = asyncio.create_task(client.barrier("gate", 3).wait())
        await wait_for_arrivals(site, 2)
    with pytest.raises(ConflictError, match="p has died"):
        await waits
    dies.cancel()


async def test_those_who_enter_together_leave_together(client: AsyncClient) -> None:
    inside: list[str] = []

    async def work(name: str) -> None:
        async with client.barrier("gate", 2, style="double"):
            inside.append(name)
            await asyncio.sleep(0)
        assert sorted(inside) == ["a", "b"]

    await asyncio.gather(work("a"), work("b"))


async def test_who_fails_inside_does_not_keep_the_others(site: Site, client: AsyncClient) -> None:
    async def fail() -> None:
        async with client.barrier("gate", 2, style="double"):
            raise ValueError("inside")

    async def work() -> None:
        async with client.barrier("gate", 2, style="double"):
            pass

    failed, worked = await asyncio.gather(fail(), work(), return_exceptions=True)
    assert isinstance(failed, ValueError)
    assert worked is None


async def test_a_latch_opens_when_it_has_been_counted_down(site: Site, client: AsyncClient) -> None:
    latch = client.latch("ready", 3)
    assert not await latch.wait(0)
    waits = asyncio.create_task(latch.wait())
    with Client(f"127.0.0.1:{site.port}", timeout=5) as blocking:
        same = blocking.latch("ready", 3)
        for party in ("", "b", "b"):
            await asyncio.to_thread(same.count_down, party)
        assert (await latch.info()).present == 2
        await latch.count_down()
        assert await waits
        assert await asyncio.to_thread(same.wait, 0)


async def test_an_operator_lets_those_pass_who_are_there(site: Site, client: AsyncClient) -> None:
    barrier = client.barrier("gate", 2)
    waits = asyncio.create_task(barrier.wait())
    await wait_for_arrivals(site, 1)
    await client.barrier("gate", 2).release(reason="the other is ill")
    assert (await waits).present == 1
    with pytest.raises(NotFoundError):
        await barrier.release()


async def test_the_command_line_waits_shows_and_releases(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"http://127.0.0.1:{site.port}")

    async def run(*words: str) -> tuple[int, str]:
        code = await asyncio.to_thread(main, [*words, "-o", "json"])
        return code, capsys.readouterr().out

    waits = asyncio.create_task(asyncio.to_thread(main, ["barriers", "wait", "gate", "2", "--party", "a"]))
    await wait_for_arrivals(site, 1)
    assert '"present":1' in (await run("barriers", "list"))[1]
    assert '"party":"a"' in (await run("barriers", "show", "gate"))[1]
    assert (await run("barriers", "release", "gate", "--broken", "--why", "enough"))[0] == 0
    assert await waits == 4
    assert (await run("barriers", "release", "gate"))[0] == 3
    assert (await run("barriers", "wait", "gate", "1"))[0] == 0
    assert (await run("latches", "wait", "ready", "1", "--within", "0.01"))[0] == 4
    assert (await run("latches", "count-down", "ready", "1"))[0] == 0
    assert (await run("latches", "wait", "ready", "1"))[0] == 0
    assert '"state":"passed"' in (await run("latches", "list"))[1]
    assert '"state":"passed"' in (await run("latches", "show", "ready"))[1]
    assert (await run("latches", "release", "ready"))[0] == 0
    assert '"state":"idle"' in (await run("latches", "show", "ready"))[1]
