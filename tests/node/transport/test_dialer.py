"""The transport of a temporary peer."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest
from aiohttp import test_utils, web

from quorate.node.transport.dialer import Dialer, DialerSettings
from quorate.node.transport.frames import WireError


@pytest.fixture
async def endpoint() -> AsyncIterator[str]:
    async def accept(request: web.BaseRequest) -> web.WebSocketResponse:
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        await websocket.receive()
        return websocket

    async with test_utils.RawTestServer(accept) as server:
        yield f"http://127.0.0.1:{server.port}"


@pytest.mark.parametrize("iterations", range(12))
async def test_dialer_closes_at_any_moment_after_a_failed_handshake(endpoint: str, iterations: int) -> None:
    """Before Python 3.12, `asyncio.wait_for` ignores a cancellation that coincides with the end of its operation."""
    failed = asyncio.Event()

    def fail() -> None:
        failed.set()
        raise WireError("rejected", "the handshake has failed")

    dialer = Dialer(DialerSettings("token", "", None, Mock(), lambda _peer: [endpoint], Mock()), Mock(hello=fail))
    dialer.set_peers({"a": ""})
    await dialer.start()
    await failed.wait()
    for _ in range(iterations):
        await asyncio.sleep(0)
    async with asyncio.timeout(10):
        await dialer.close()
