"""Tests for `quorate.standby` against a real state machine."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

import quorate
from quorate.api.locks import PrimitiveInfo
from quorate.client.aio import AsyncClient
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
    """Force the active instance out of its leadership. It notices the loss when it next renews its session."""

    async def broken() -> bool:
        return bool(await client.election(NAME).force_release("drill"))

    await eventually_async(broken, 5)


async def test_standby_takes_over_when_active_instance_finishes(client: AsyncClient) -> None:
    worked: list[int] = []
    may_end = asyncio.Event()

    @make_standby()
    async def serve(leadership: quorate.AsyncLeadership, by: str) -> str:
        worked.append(leadership.fence)
        await may_end.wait()
        return by

    async def has_one_active_and_two_standbys() -> bool:
        info = await election_info(client)
        return (len(info.holders), info.waiting, len(worked)) == (1, 2, 1)

    async with asyncio.TaskGroup() as group:
        candidates = [group.create_task(serve(name)) for name in "abc"]
        await eventually_async(has_one_active_and_two_standbys, 10)
        may_end.set()
    assert [candidate.result() for candidate in candidates] == ["a", "b", "c"]
    assert worked == sorted(set(worked))
    assert len(worked) == 3


async def test_active_instance_has_expected_session_ttl_and_publishes_its_process_identity(
    site: Site, client: AsyncClient
) -> None:
    async with make_standby(client) as leadership:
        (holder,) = (await election_info(client)).holders
        assert holder.fence == leadership.fence
        assert ":" in str(holder.value)
        status, session = await site.get(f"/v1/sessions/{holder.session}")
        assert (status, 1 < session["ttl"] < 2) == (200, True)


async def test_losing_leadership_cancels_the_body_of_the_async_with_statement(client: AsyncClient) -> None:
    cleaned_up: list[str] = []

    async def work() -> None:
        async with make_standby():
            await depose_leader(client)
            try:
                await asyncio.Event().wait()
            finally:
                await election_info(client)  # cleanup code can still send requests
                cleaned_up.append("yes")

    with pytest.raises(quorate.LeaseLostError, match="not renewed"):
        await work()
    assert cleaned_up == ["yes"]


async def test_coroutine_restarts_after_leadership_is_regained(client: AsyncClient) -> None:
    fences: list[int] = []

    @make_standby()
    async def serve(leadership: quorate.AsyncLeadership) -> str:
        fences.append(leadership.fence)
        if len(fences) == 1:
            await depose_leader(client)
            await asyncio.Event().wait()
        return "done"

    assert await serve() == "done"
    assert fences[0] < fences[1]


@pytest.mark.slow
async def test_candidate_regains_leadership_after_cluster_outage(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    fences: list[int] = []
    transport = client._core.transport
    send, long_poll = transport.send, transport.long_poll
    unanswered: list[ClientRequest] = []

    async def fail_request(request: ClientRequest, *_: object) -> ClientResponse:
        if any(earlier.path.endswith("/release") for earlier in unanswered):  # The outage outlasts the resignation.
            monkeypatch.setattr(transport, "send", send)
            monkeypatch.setattr(transport, "long_poll", long_poll)
        unanswered.append(request)
        raise quorate.ConnectError("no peer can be reached")

    @make_standby(client)
    async def serve(leadership: quorate.AsyncLeadership) -> None:
        fences.append(leadership.fence)
        if len(fences) == 1:
            monkeypatch.setattr(transport, "send", fail_request)
            monkeypatch.setattr(transport, "long_poll", fail_request)
            await asyncio.Event().wait()

    await serve()
    assert fences[0] < fences[1]
    assert unanswered[-2].path.endswith("/release")


async def test_standby_long_polls_time_out_within_the_configured_liveness_check_interval(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport = client._core.transport
    long_poll = transport.long_poll
    requests: list[ClientRequest] = []

    async def listen(request: ClientRequest, on_lines: Callable[[list[bytes]], None]) -> None:
        requests.append(request)
        await long_poll(request, on_lines)

    monkeypatch.setattr(transport, "long_poll", listen)
    async with make_standby(client):
        pass
    assert requests
    assert all(request.wait_s + request.peer_timeout_s < 2 for request in requests)


async def test_nested_standby_block_is_rejected(client: AsyncClient) -> None:
    standby = make_standby(client)
    async with standby:
        with pytest.raises(RuntimeError, match="cannot be nested"):
            await standby.__aenter__()
    async with standby as leadership:
        assert not leadership.lost


async def test_cancelling_active_instance_propagates_cancellation_and_resigns_leadership(client: AsyncClient) -> None:
    async with asyncio.timeout(10):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5), make_standby():
                await asyncio.Event().wait()
    assert not (await election_info(client)).holders


async def test_function_restarts_after_leadership_is_regained(client: AsyncClient, threads_client: Client) -> None:
    fences: list[int] = []
    loop = asyncio.get_running_loop()

    @make_standby(threads_client)
    def serve(leadership: quorate.Leadership, result: str) -> str:
        fences.append(leadership.fence)
        if len(fences) == 1:
            asyncio.run_coroutine_threadsafe(depose_leader(client), loop).result(10)
            eventually(lambda: leadership.lost, 10)
        return result

    assert await asyncio.to_thread(serve, "done") == "done"
    assert fences[0] < fences[1]


async def test_active_instance_resigns_and_reraises_when_its_code_loses_an_unrelated_lock(
    client: AsyncClient, threads_client: Client
) -> None:
    @make_standby(threads_client)
    def serve(leadership: quorate.Leadership) -> None:
        raise quorate.LeaseLostError("another lock")

    with pytest.raises(quorate.LeaseLostError, match="another lock"):
        await asyncio.to_thread(serve)
    assert not (await election_info(client)).holders


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"group": ""}, "group_id: got ''"),
        ({"group": "a/b"}, "group_id: got 'a/b', expected a name of 1 to 127 characters without `/`"),
        ({"task": "t" * 128}, "task_id"),
        ({"liveness_check_interval": 1}, "liveness_check_interval: got 1, expected 2 to"),
        ({"heartbeat_frequency": 29}, "heartbeat_frequency"),
    ],
)
def test_invalid_settings_raise_value_error(overrides: dict[str, object], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        quorate.standby(**{"group": "billing", "task": "invoices", **overrides})  # type: ignore[arg-type]
