"""A certificate outside its validity period produces errors that show the period and this host's time."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

import quorate
from quorate.errors import ConnectError
from quorate.node.admin import reachability
from quorate.node.config import Address, ClusterConfig
from tests.node.security.certificates import files_of, rotate_at, with_certificates

EXPLANATION = (
    r"certificate is not yet valid \(the certificate is valid from 2040-01-01 11:00 UTC until 2040-12-31 12:00 UTC\); "
    r"this host's time is \d{4}-.* UTC, and its clock may be wrong"
)


@contextlib.asynccontextmanager
async def serve(config: ClusterConfig) -> AsyncIterator[int]:
    """Serve TLS with the certificate of peer a, and yield the port."""
    files, context = files_of(config, "a"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    context.load_verify_locations(files.ca)
    context.verify_mode = ssl.CERT_REQUIRED
    async with await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1", 0, ssl=context) as server:
        yield server.sockets[0].getsockname()[1]


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ClusterConfig:
    """Provide a cluster whose certificates were issued in the future, as a host whose clock is behind sees them."""
    config = with_certificates(tmp_path)
    rotate_at(config, tmp_path, datetime(2040, 1, 1, 12, tzinfo=UTC), monkeypatch)
    return config


@pytest.mark.slow
async def test_clients_shards_and_probes_explain_a_rejected_server(config: ClusterConfig) -> None:
    ca = str(files_of(config, "a").ca)
    context = ssl.create_default_context(cafile=ca)
    context.check_hostname = False
    async with serve(config) as port:
        url = f"https://127.0.0.1:{port}"
        async with quorate.AsyncClient([url], ca=ca, timeout=2) as async_client:
            with pytest.raises(ConnectError, match=EXPLANATION):
                await async_client.cluster()
        with quorate.Client([url], ca=ca, timeout=2) as client, pytest.raises(ConnectError, match=EXPLANATION):
            await asyncio.to_thread(client.cluster)
        peer = replace(config.peer("a"), raft=Address("127.0.0.1", port), http=Address("127.0.0.1", port))
        prober = reachability.Prober(replace(config, tls=None), None)
        prober.raft_tls = prober.http_tls = context
        for probe in (prober.probe_raft, prober.probe_http):
            with pytest.raises(reachability.ProbeError, match=EXPLANATION):
                await asyncio.to_thread(probe, peer)


@pytest.mark.slow
async def test_client_explains_that_its_own_certificate_may_have_been_rejected(
    tmp_path: Path, config: ClusterConfig
) -> None:
    admin = files_of(config, "admin")
    valid = with_certificates(tmp_path / "valid")
    ca = files_of(valid, "a").ca
    ca.write_bytes(ca.read_bytes() + admin.ca.read_bytes())
    async with serve(valid) as port:
        access = {"ca": str(ca), "cert": str(admin.cert), "key": str(admin.key)}
        async with quorate.AsyncClient([f"https://127.0.0.1:{port}"], timeout=2, **access) as client:  # type: ignore[arg-type]
            with pytest.raises(ConnectError, match=r"client certificate, which is valid from 2040.*clock may be wrong"):
                await client.cluster()
