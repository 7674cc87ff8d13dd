"""Tests for reading the cluster status through the client."""

import math

import msgspec
import pytest

from quorate.client.aio import AsyncClient
from tests.node.http.conftest import Site


async def test_status_is_readable_before_first_leader_contact(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    status = msgspec.structs.replace(site.peer.status(), leader=None, stale_s=math.inf)
    monkeypatch.setattr(site.peer, "status", lambda: status)
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as client:
        cluster = await client.cluster()
    assert (cluster.leader, cluster.stale_s) == (None, None)
