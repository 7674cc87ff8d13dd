"""Tests for the supervision of requests that transfer a large value."""

import asyncio
from unittest.mock import Mock

import pytest

from quorate import AsyncClient
from quorate.client.protocol.messages import ClientResponse
from quorate.client.transport.transfers import watch_transfer


async def test_interrupted_transfer_closes_the_response_that_has_arrived() -> None:
    stream, is_probing, has_arrived = Mock(), asyncio.Event(), asyncio.Event()

    async def transfer() -> ClientResponse:
        await is_probing.wait()
        has_arrived.set()
        return ClientResponse(200, {}, b"", stream=stream)

    async def probe(_timeout_s: float) -> None:
        is_probing.set()
        await asyncio.Event().wait()

    async with AsyncClient("127.0.0.1:1") as client:
        call = asyncio.create_task(watch_transfer(client._core.backend, transfer, probe, 0.2, Mock()))
        await has_arrived.wait()
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
    stream.close.assert_called_once()
