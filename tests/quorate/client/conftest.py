"""Runs every client test that uses the fake cluster twice: over HTTP, and with channels from the first request."""

import pytest

from tests.quorate.fake_cluster import FakeCluster


@pytest.fixture(params=["http", "channel"])
def client_transport(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def cluster(cluster: FakeCluster, client_transport: str, monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    if client_transport == "channel":
        cluster.has_channels = True
        monkeypatch.setattr("quorate.client.transport.channels.MIN_HTTP_RESPONSES", 0)
    return cluster
