"""Tests for revoking credentials over HTTP, and for ending the requests that use them."""

import asyncio
import itertools
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import cast

import pytest
from prometheus_client import CollectorRegistry

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.revocations import Revocation, RevocationChange
from quorate.node.http import HttpSettings, authentication, create_server
from quorate.node.http.connection import HttpConnection
from quorate.node.security import certs
from quorate.node.security.tls import ReloadableTls, identify_certificate
from quorate.node.security.tokens import hash_token
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.fake_peer import FakeBackup, FakePeer
from tests.node.security.certificates import with_certificates
from tests.polling import wait_until

PATH = "/v1/cluster/revocations"
ROOT, LEAKED = "Bearer root-secret", "Bearer leaked-secret"


@pytest.fixture
def tokens() -> dict[str, str]:
    return {hash_token("root-secret"): "root", hash_token("leaked-secret"): "ci"}


@pytest.fixture
async def site(open_site: OpenSite, tokens: dict[str, str]) -> Site:
    return await open_site(HttpSettings(requires_auth=True, tokens=tokens))


@asynccontextmanager
async def send(port: int, request: str, tls: ssl.SSLContext | None = None) -> AsyncIterator[asyncio.StreamReader]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
    writer.write(request.encode())
    try:
        yield reader
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


def requests_with_leaked_token(site: Site) -> int:
    connections = cast(list[HttpConnection], site.server._server.connections)
    return sum(connection.token_hash == hash_token("leaked-secret") for connection in connections)


async def read_until_closed(reader: asyncio.StreamReader) -> bytes:
    with suppress(ConnectionError):
        return await asyncio.wait_for(reader.read(), 4.0)
    return b""


async def test_revoked_token_is_rejected_but_a_new_token_with_its_name_works(
    site: Site, tokens: dict[str, str]
) -> None:
    status, result = await site.post(PATH, {"tokens": ["ci"]}, Authorization=ROOT)
    assert (status, result["pending"]) == (200, ["b"])
    assert [(entry["kind"], entry["principal"]) for entry in result["revoked"]] == [("token", "ci")]
    assert (await site.get(PATH, Authorization=ROOT))[1]["revocations"] == result["revoked"]
    assert (await site.get("/v1/cluster", Authorization=LEAKED))[0] == 401
    tokens[hash_token("new-secret")] = "ci"
    assert (await site.get("/v1/cluster", Authorization="Bearer new-secret"))[0] == 200


async def test_caller_that_revokes_its_own_token_gets_the_response(site: Site) -> None:
    assert (await site.post(PATH, {"tokens": [hash_token("root-secret")]}, Authorization=ROOT))[0] == 200
    assert (await site.get(PATH, Authorization=ROOT))[0] == 401


@pytest.mark.parametrize(
    ("body", "status", "field"),
    [
        ({}, 400, "tokens"),
        ({"tokens": ["ci", "typo"]}, 404, "tokens"),
        ({"tokens": ["ci"], "certificates": ["not a certificate \u00e9"]}, 400, "certificates"),
    ],
)
async def test_invalid_request_revokes_nothing(site: Site, body: object, status: int, field: str) -> None:
    actual, problem = await site.post(PATH, body, Authorization=ROOT)
    assert (actual, problem["field"]) == (status, field)
    assert not site.peer.raft.config.revocations


@pytest.mark.parametrize("how", ["revoked", "deleted from the file"])
@pytest.mark.parametrize("kind", ["event stream", "long poll", "upload"])
async def test_open_request_ends_with_its_token(site: Site, tokens: dict[str, str], kind: str, how: str) -> None:
    _, task = await site.post("/v1/tasks", {"handler": "builtin.echo", "held": True}, Authorization=ROOT)
    headers = f"Host: localhost\r\nAuthorization: {LEAKED}\r\n"
    line = json.dumps({"handler": "builtin.echo"}) + "\n"
    request = {
        "event stream": f"GET /v1/events HTTP/1.1\r\n{headers}\r\n",
        "long poll": f"GET /v1/tasks/{task['id']}?wait=60 HTTP/1.1\r\n{headers}\r\n",
        "upload": f"POST /v1/tasks HTTP/1.1\r\n{headers}Content-Type: application/x-ndjson\r\n"
        f"Content-Length: 100000\r\n\r\n{line}",
    }[kind]
    async with send(site.port, request) as reader:
        await wait_until(lambda: requests_with_leaked_token(site) == 1)
        if how == "revoked":
            assert (await site.post(PATH, {"tokens": ["ci"]}, Authorization=ROOT))[0] == 200
        else:
            del tokens[hash_token("leaked-secret")]
        response = await read_until_closed(reader)
    assert response.startswith(b"HTTP/1.1 401") == (kind == "long poll"), "a write must not be reported as rejected"


async def test_backup_download_ends_with_its_token(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FakeBackup, "chunks", lambda _: itertools.repeat(bytes(65_536)))
    async with send(
        site.port, f"GET /v1/snapshot HTTP/1.1\r\nHost: localhost\r\nAuthorization: {LEAKED}\r\n\r\n"
    ) as reader:
        assert b" 200 " in await reader.readline()
        assert (await site.post(PATH, {"tokens": ["ci"]}, Authorization=ROOT))[0] == 200
        await wait_until(lambda: site.peer.backups.backups[0].closed)
        assert not (await read_until_closed(reader)).endswith(b"0\r\n\r\n"), "the download must not look complete"


async def test_revoking_a_certificate_closes_its_idle_connection_and_sessions_cannot_be_resumed(tmp_path: Path) -> None:
    config, peer = with_certificates(tmp_path), FakePeer()
    server = create_server(
        cast(Peer, peer),
        HttpSettings(requires_auth=True),
        peer.list_history,
        wake=peer.wake,
        registry=CollectorRegistry(),
        identify_certificate=lambda certificate: identify_certificate(certificate, config.cluster),
        extra_checks=dict,
    )
    tls = ReloadableTls(config, "a")
    assert tls.http_server.num_tickets == tls.raft_server.num_tickets == 0
    port = await server.listen("127.0.0.1", 0, tls.http_server)
    server.start()
    client = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    client.load_cert_chain(tmp_path / "admin.pem", tmp_path / "admin.key")
    serial, principal = certs.describe((tmp_path / "admin.pem").read_bytes(), config.cluster)
    request = "GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\n\r\n"
    try:
        async with send(port, request, client) as reader:
            assert b" 200 " in await reader.readline()
            change = RevocationChange((Revocation("certificate", serial, principal, 0),))
            peer.membership.change(change, 0.0, lambda *_: None)
            await read_until_closed(reader)
        async with send(port, request, client) as reader:
            assert b" 401 " in await reader.readline()
    finally:
        await server.stop(1.0)


@pytest.mark.parametrize(("is_new_peer", "status"), [(True, 503), (False, 200)])
async def test_only_a_former_member_accepts_credentials_before_it_reaches_a_leader(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_new_peer: bool, status: int
) -> None:
    monkeypatch.setattr(authentication, "WAIT_S", 0.1)
    site.peer.quorum = False
    site.server.revocation_sync.start(is_new_peer=is_new_peer)
    assert (await site.get("/v1/cluster", Authorization=ROOT))[0] == status
    site.peer.quorum = True
    await wait_until(lambda: not site.server.revocation_sync.is_pending)
    assert (await site.get("/v1/cluster", Authorization=ROOT))[0] == 200
