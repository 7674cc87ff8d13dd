"""Fixtures for client tests: three fake peers and a client connected to them."""

import threading
import time
from collections.abc import Iterator

import pytest

from quorate.client.sync import Client
from quorate.client.transport.backend import Backend
from quorate.client.transport.blocking_backend import BlockingBackend
from tests.quorate.fake_cluster import FakeCluster, fake_cluster


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with fake_cluster() as running:
        yield running


@pytest.fixture
def client(cluster: FakeCluster) -> Iterator[Client]:
    with Client(cluster.endpoints, timeout=5.0, connect_timeout=2.0) as connected:
        yield connected


@pytest.fixture
def skipped_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a blocking client's pauses between retries advance its clock instead of waiting.

    A test can then use up a long timeout at once. A short timeout could expire before the first response.
    """
    skipped_s, test_thread = 0.0, threading.get_ident()
    blocking_sleep = BlockingBackend.sleep

    async def skip(backend: BlockingBackend, seconds: float) -> None:
        nonlocal skipped_s
        if threading.get_ident() == test_thread:
            skipped_s += seconds
        else:  # Endpoint discovery must not use up the time of the test's request.
            await blocking_sleep(backend, seconds)

    monkeypatch.setattr(Backend, "now", lambda _: time.monotonic() + skipped_s)
    monkeypatch.setattr(BlockingBackend, "sleep", skip)
