"""HTTPS with client certificates, and limits on incomplete handshakes."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import cast

import aiohttp
import pytest
from prometheus_client import CollectorRegistry

from quorate.consensus.peer import Peer
from quorate.node.config import TlsConfig
from quorate.node.config.model import TokensConfig
from quorate.node.http import HttpLimits, HttpServer, HttpSettings, create_server
from quorate.node.security.tls import ReloadableTls, identify_certificate
from tests.node.http.fake_peer import FakePeer
from tests.node.security.certificates import files_of, with_certificates
from tests.polling import wait_until

TlsServer = tuple[HttpServer, int, Path]


@pytest.fixture
async def place(tmp_path: Path) -> AsyncIterator[TlsServer]:
    """Start a TLS server that requires a client certificate or a token."""
    base_config = with_certificates(tmp_path)
    config = type(base_config)(
        cluster=base_config.cluster,
        peers=base_config.peers,
        tls=base_config.tls,
        tokens=TokensConfig(tmp_path / "tokens"),
    )
    peer = FakePeer()
    server = create_server(
        cast(Peer, peer),
        HttpSettings(requires_auth=True, limits=HttpLimits(pre_auth_s=0.5)),
        peer.list_history,
        wake=peer.wake,
        registry=CollectorRegistry(),
        identify_certificate=lambda certificate: identify_certificate(certificate, config.cluster),
        extra_checks=dict,
    )
    port = await server.listen("127.0.0.1", 0, ReloadableTls(config, "a").http_server)
    server.start()
    yield server, port, tmp_path
    await server.stop(1.0)


def _context(directory: Path, files: TlsConfig | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(directory / "ca.pem"))
    context.check_hostname = False
    if files is not None:
        context.load_cert_chain(files.cert, files.key)
    return context


def _files(place: TlsServer, name: str) -> TlsConfig:
    return TlsConfig.in_directory(place[2]).for_peer(name)


async def _submit(place: TlsServer, files: TlsConfig | None) -> tuple[int, str | None]:
    """Submit a task with the given client certificate and return the status and the principal."""
    _, port, directory = place
    url = f"https://127.0.0.1:{port}/v1/tasks"
    async with (
        aiohttp.ClientSession() as http,
        http.post(url, json={"handler": "shop.ship"}, ssl=_context(directory, files)) as response,
    ):
        return response.status, (await response.json(content_type=None)).get("principal")


async def test_client_certificate_sets_principal(place: TlsServer) -> None:
    assert await _submit(place, _files(place, "admin")) == (201, "client/admin")
    assert await _submit(place, _files(place, "b")) == (201, "peer/b")


async def test_missing_certificate_returns_401(place: TlsServer) -> None:
    assert await _submit(place, None) == (401, None)


async def test_certificate_from_other_cluster_fails_handshake(place: TlsServer, tmp_path: Path) -> None:
    other = with_certificates(tmp_path / "other", "other")
    with pytest.raises(aiohttp.ClientError):
        await _submit(place, files_of(other, "a"))


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01\x00\x05\x01", b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"])
async def test_incomplete_handshake_times_out(place: TlsServer, sent: bytes) -> None:
    server, port, _ = place
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(sent)
    await asyncio.wait_for(reader.read(), 3.0)
    await wait_until(lambda: len(server._limiter) == 0, 2.0)
    writer.close()


async def test_handshake_flood_does_not_block_other_clients(place: TlsServer) -> None:
    server, port, _ = place
    attackers = [await asyncio.open_connection("127.0.0.1", port) for _ in range(500)]
    assert server._limiter.pending <= HttpLimits().connections_per_address
    assert (await _submit(place, _files(place, "admin")))[0] == 201
    for _, writer in attackers:
        writer.close()
    await asyncio.gather(*(writer.wait_closed() for _, writer in attackers), return_exceptions=True)


async def test_client_disconnect_cancels_waiting_request_cleanly(place: TlsServer) -> None:
    raised: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: raised.append(context))
    before = len(asyncio.all_tasks())
    _, port, directory = place
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", port, ssl=_context(directory, _files(place, "admin")), server_hostname="127.0.0.1"
    )
    body = b'{"handler": "shop.ship"}'
    head = "POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nPrefer: wait=60\r\nContent-Type: application/json\r\n"
    writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    await wait_until(lambda: len(asyncio.all_tasks()) > before, 5.0, "the request is in progress")
    writer.close()
    await wait_until(lambda: len(asyncio.all_tasks()) <= before, 5.0, "nothing is worked on")
    assert raised == []
    await asyncio.wait_for(reader.read(), 5.0)
