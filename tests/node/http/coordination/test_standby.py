"""`quorate.standby` in front of real state machines."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

import quorate
from quorate.client.aio import AsyncClient
from quorate.client.coordination.holders import PrimitiveInfo
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.standby import Standby
from quorate.client.sync import Client
from tests.node.http.conftest import Site
from tests.polling import eventually, eventually_async

NAME = "billing/invoices"


@pytest.fixture(autouse=True)
def endpoints(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"127.0.0.1:{site.port}")


@pytest.fixture
async def client() -> AsyncIterator[AsyncClient]:
    async with AsyncClient(timeout=5) as connected:
        yield connected


@pytest.fixture
def threads_client(site: Site) -> Iterator[Client]:
    with Client(timeout=5) as connected:
        yield connected


def make_standby(client: Client | AsyncClient | None = None) -> Standby:
    return quorate.standby(group="billing", task="invoices", liveness_check_interval=2, client=client)


async def election_info(client: AsyncClient) -> PrimitiveInfo:
    return await client.election(NAME).info()


async def depose_leader(client: AsyncClient) -> None:
    """By an operator: the token is lost, and its bearer learns it with the next renewal."""

    async def broken() -> bool:
        return bool(await client.election(NAME).force_release("drill"))

    await eventually_async(broken, 5)


async def test_one_candidate_works_and_the_next_takes_over_when_it_ends(client: AsyncClient) -> None:
    worked: list[int] = []
    may_end = asyncio.Event()

    @make_standby()
    async def serve(token: quorate.AsyncLeadership, by: str) -> str:
        worked.append(token.fence)
        await may_end.wait()
        return by

    async def one_works_and_two_wait() -> bool:
        info = await election_info(client)
        return (len(info.holders), info.waiting, len(worked)) == (1, 2, 1)

    async with asyncio.TaskGroup() as group:
        candidates = [group.create_task(serve(name)) for name in "abc"]
        await eventually_async(one_works_and_two_wait, 10)
        may_end.set()
    assert [candidate.result() for candidate in candidates] == ["a", "b", "c"]
    assert worked == sorted(set(worked))
    assert len(worked) == 3


async def test_the_session_lives_by_the_liveness_check_interval_and_the_bearer_says_who_it_is(
    site: Site, client: AsyncClient
) -> None:
    async with make_standby(client) as token:
        (holder,) = (await election_info(client)).holders
        assert holder.fence == token.fence
        assert ":" in str(holder.value)
        status, session = await site.get(f"/v1/sessions/{holder.session}")
        assert (status, 1 < session["ttl"] < 2) == (200, True)


async def test_a_block_whose_token_is_lost_is_cancelled_and_ends_with_lost(client: AsyncClient) -> None:
    cleaned_up: list[str] = []

    async def work() -> None:
        async with make_standby():
            await depose_leader(client)
            try:
                await asyncio.Event().wait()
            finally:
                await election_info(client)  # there is still time to ask
                cleaned_up.append("yes")

    with pytest.raises(quorate.LeaseLostError, match="not renewed"):
        await work()
    assert cleaned_up == ["yes"]


async def test_a_coroutine_is_run_again_with_the_token_regained(client: AsyncClient) -> None:
    fences: list[int] = []

    @make_standby()
    async def serve(token: quorate.AsyncLeadership) -> str:
        fences.append(token.fence)
        if len(fences) == 1:
            await depose_leader(client)
            await asyncio.Event().wait()
        return "done"

    assert await serve() == "done"
    assert fences[0] < fences[1]


async def test_a_candidate_outlasts_an_outage_that_costs_it_the_token(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    fences: list[int] = []
    calls = client._core.transport
    ask, follow = calls.send, calls.long_poll
    unanswered: list[ClientRequest] = []

    async def no_answer(call: ClientRequest, *_: object) -> ClientResponse:
        if call.path.endswith("/acquire"):  # the outage ends while it asks for the token again
            monkeypatch.setattr(calls, "send", ask)
            monkeypatch.setattr(calls, "long_poll", follow)
        unanswered.append(call)
        raise quorate.ConnectError("no peer can be reached")

    @make_standby(client)
    async def serve(token: quorate.AsyncLeadership) -> None:
        fences.append(token.fence)
        if len(fences) == 1:
            monkeypatch.setattr(calls, "send", no_answer)
            monkeypatch.setattr(calls, "long_poll", no_answer)
            await asyncio.Event().wait()

    await serve()
    assert fences[0] < fences[1]
    assert unanswered[-1].path.endswith("/acquire")


async def test_who_waits_at_a_peer_that_fell_silent_leaves_it_before_a_dead_bearer_is_replaced(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = client._core.transport
    follow = calls.long_poll
    asked: list[ClientRequest] = []

    async def listen(call: ClientRequest, take: Callable[[list[bytes]], None]) -> None:
        asked.append(call)
        await follow(call, take)

    monkeypatch.setattr(calls, "long_poll", listen)
    async with make_standby(client):
        pass
    assert asked
    assert all(call.wait_s + call.peer_timeout_s < 2 for call in asked)


async def test_a_block_within_the_same_block_is_refused_and_would_wait_for_ever(client: AsyncClient) -> None:
    standby = make_standby(client)
    async with standby:
        with pytest.raises(RuntimeError, match="would wait for itself"):
            await standby.__aenter__()
    async with standby as token:
        assert not token.lost


async def test_who_is_cancelled_by_somebody_else_is_cancelled(client: AsyncClient) -> None:
    async with asyncio.timeout(10):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5), make_standby():
                await asyncio.Event().wait()
    assert not (await election_info(client)).holders


async def test_a_thread_sees_the_loss_and_works_again_with_the_token_regained(
    client: AsyncClient, threads_client: Client
) -> None:
    fences: list[int] = []
    loop = asyncio.get_running_loop()

    @make_standby(threads_client)
    def serve(token: quorate.Leadership, result: str) -> str:
        fences.append(token.fence)
        if len(fences) == 1:
            asyncio.run_coroutine_threadsafe(depose_leader(client), loop).result(10)
            eventually(lambda: token.lost, 10)
        return result

    assert await asyncio.to_thread(serve, "done") == "done"
    assert fences[0] < fences[1]


async def test_what_goes_wrong_in_the_work_is_the_workers_to_see_and_frees_the_token(
    client: AsyncClient, threads_client: Client
) -> None:
    @make_standby(threads_client)
    def serve(token: quorate.Leadership) -> None:
        raise quorate.LeaseLostError("another lock")

    with pytest.raises(quorate.LeaseLostError, match="another lock"):
        await asyncio.to_thread(serve)
    assert not (await election_info(client)).holders


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"group": ""}, "group_id: got ''"),
        ({"group": "a/b"}, "group_id: got 'a/b', expected a name without `/`"),
        ({"task": "t" * 128}, "task_id"),
        ({"liveness_check_interval": 1}, "liveness_check_interval: got 1, expected 2 to"),
        ({"heartbeat_frequency": 29}, "heartbeat_frequency"),
    ],
)
def test_bad_settings_are_refused_by_name_before_anything_is_asked(given: dict[str, object], said: str) -> None:
    with pytest.raises(ValueError, match=said):
        quorate.standby(**{"group": "billing", "task": "invoices", **given})  # type: ignore[arg-type]
