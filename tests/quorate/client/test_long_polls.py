"""Tests for cancellation and connection limits during long polls."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from quorate.api.endpoint import RetrySafety
from quorate.client.aio import AsyncClient
from quorate.client.protocol.failover import PEER_TIMEOUT_S
from quorate.client.protocol.messages import ClientRequest
from quorate.client.transport import asyncio_backend

ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Type: application/json\r\n\r\n{}"
PATIENCE_S = 0.2


@pytest.fixture
def request_received() -> asyncio.Event:
    """Provide an event that is set when the server receives a request that it will never answer."""
    return asyncio.Event()


@pytest.fixture
async def client(request_received: asyncio.Event) -> AsyncIterator[AsyncClient]:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                if head.startswith(b"GET /now"):
                    writer.write(ANSWER)
                else:
                    request_received.set()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        async with AsyncClient([f"127.0.0.1:{port}"], timeout=10) as client:
            yield client


async def test_cancellation_that_coincides_with_timeout_is_not_lost(
    client: AsyncClient, request_received: asyncio.Event
) -> None:
    """A swallowed cancellation would make the keepalive task retry forever and block shutdown."""
    loop = asyncio.get_running_loop()
    pending = asyncio.create_task(
        client._core.transport.send(ClientRequest("GET", "/never", RetrySafety.READ_ONLY, peer_timeout_s=PATIENCE_S))
    )
    await request_received.wait()
    loop.call_later(1.5 * PATIENCE_S, pending.cancel)
    over_at = loop.time() + 2 * PATIENCE_S
    while loop.time() < over_at:
        """Block the loop, so that the timeout and the cancellation fire in the same iteration."""
    done, _ = await asyncio.wait([pending], timeout=5 * PATIENCE_S)
    assert done, "the request was retried after its cancellation"
    assert pending.cancelled()


async def test_long_polls_do_not_starve_short_requests(client: AsyncClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asyncio_backend, "MAX_CONNECTIONS", 2)
    send = client._core.transport.send
    waits = [
        asyncio.create_task(send(ClientRequest("GET", "/never", RetrySafety.READ_ONLY, wait_s=60))) for _ in range(5)
    ]
    await asyncio.sleep(0)
    response = await asyncio.wait_for(send(ClientRequest("GET", "/now", RetrySafety.READ_ONLY)), 5)
    assert response.status == 200
    for wait in waits:
        wait.cancel()
    await asyncio.gather(*waits, return_exceptions=True)


async def test_long_poll_allows_a_peer_as_much_time_as_other_requests(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport = client._core.transport
    monkeypatch.setattr(transport, "read", read := Mock(wraps=transport.read))
    await transport.long_poll(ClientRequest("GET", "/now", RetrySafety.READ_ONLY, wait_s=1), lambda _: None)
    *_, limit_s = read.call_args.args
    assert limit_s == 1 + PEER_TIMEOUT_S
