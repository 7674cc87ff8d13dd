"""Fixtures for client tests: three fake peers and a client connected to them."""

from collections.abc import Iterator

import pytest

from quorate.client.sync import Client
from tests.quorate.fake_cluster import FakeCluster, fake_cluster


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with fake_cluster() as running:
        yield running


@pytest.fixture
def client(cluster: FakeCluster) -> Iterator[Client]:
    with Client(cluster.endpoints, timeout=5.0, connect_timeout=2.0) as connected:
        yield connected
