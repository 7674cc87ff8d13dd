"""Tests for the fake cluster that the client tests use."""

import asyncio
import contextlib
import socket

import pytest
from yarl import URL

from tests.quorate.fake_cluster import FakeCluster


@pytest.mark.parametrize("iterations", range(8))
def test_stopping_peer_closes_connection_at_any_stage_of_accepting(cluster: FakeCluster, iterations: int) -> None:
    peer = cluster.peers[0]

    async def connect_and_stop() -> None:
        connection.connect(("127.0.0.1", URL(peer.url).port))
        for _ in range(iterations):
            await asyncio.sleep(0)
        await cluster._stop(peer)

    with socket.socket() as connection:
        connection.settimeout(5)
        asyncio.run_coroutine_threadsafe(connect_and_stop(), cluster._loop).result(5)
        with contextlib.suppress(ConnectionResetError):
            assert connection.recv(1) == b""
