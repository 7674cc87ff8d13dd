"""A client replaces connections that have stopped working, and opens new ones with its current TLS files."""

import asyncio
import contextlib
import shutil
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.api.cluster import LIVEZ
from quorate.client.core import ClientCore
from quorate.client.protocol.messages import build_request
from quorate.connections.aio import AsyncPool
from tests.node.security.certificates import files_of, with_certificates

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"
CONNECTIONS = 4

Ping = Callable[[], Awaitable[object]]
both_clients = pytest.mark.parametrize("is_async", [False, True])


@contextlib.asynccontextmanager
async def connect(is_async: bool, endpoint: str, **options: Any) -> AsyncIterator[Ping]:
    """Yield a function that sends one request with failover."""

    def send(core: ClientCore) -> Any:
        return core.transport.send(build_request(LIVEZ))

    if is_async:
        async with quorate.AsyncClient(endpoint, **options) as async_client:
            yield lambda: send(async_client._core)
    else:
        with quorate.Client(endpoint, **options) as client:
            yield lambda: asyncio.to_thread(client._runner.run, send)


@contextlib.asynccontextmanager
async def serve(
    respond: Callable[[asyncio.StreamWriter], Awaitable[bytes]], tls: ssl.SSLContext | None = None
) -> AsyncIterator[str]:
    """Answer each request with the bytes that `respond` returns for its connection, and yield the address."""
    handlers: list[Any] = []

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        handlers.append((asyncio.current_task(), writer))
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(await respond(writer))

    async with await asyncio.start_server(handle, "127.0.0.1", 0, ssl=tls) as server:
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for task, writer in handlers:
                writer.transport.abort()
                await task


@pytest.mark.slow
@both_clients
@pytest.mark.parametrize("failure", [UNAVAILABLE, b""], ids=["peer without quorum", "dropped by a firewall"])
async def test_retry_leaves_all_old_connections(
    is_async: bool, failure: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    old: set[asyncio.StreamWriter] = set()
    all_open, failed_requests = asyncio.Event(), 0

    async def respond(connection: asyncio.StreamWriter) -> bytes:
        nonlocal failed_requests
        if all_open.is_set():
            failed_requests += connection in old
            return failure if connection in old else OK
        old.add(connection)
        if len(old) == CONNECTIONS:
            all_open.set()
        await all_open.wait()
        return OK

    async with serve(respond) as address, connect(is_async, address, timeout=10) as ping:
        await asyncio.gather(*(ping() for _ in range(CONNECTIONS)))
        monkeypatch.setattr("quorate.client.protocol.failover.PEER_TIMEOUT_S", 1.0)
        await ping()
    assert failed_requests == 1


@pytest.mark.slow
@both_clients
async def test_client_follows_its_tls_files(
    is_async: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("quorate.connections.watched_files.RELOAD_INTERVAL_S", 0.0)
    old, new = (files_of(with_certificates(tmp_path / name, name), "a") for name in ("old", "new"))
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.verify_mode = ssl.CERT_REQUIRED
    server.load_cert_chain(old.cert, old.key)
    for files in (old, new):
        server.load_verify_locations(files.ca)
    serials: list[str] = []

    async def respond(connection: asyncio.StreamWriter) -> bytes:
        serials.append(connection.get_extra_info("peercert")["serialNumber"])
        return OK

    monkeypatch.chdir(tmp_path)
    relative = {name: str(Path(getattr(old, name)).relative_to(tmp_path)) for name in ("ca", "cert", "key")}
    async with serve(respond, server) as address, connect(is_async, address, **relative) as ping:
        monkeypatch.chdir(tmp_path.parent)
        await ping()
        shutil.copy(new.cert, old.cert)
        await ping()
        await ping()
        assert caplog.text.count("keeps using its previous TLS files") == 1
        shutil.copy(new.key, old.key)
        shutil.copy(new.ca, old.ca)
        server.load_cert_chain(new.cert, new.key)
        await ping()
    assert serials[0] == serials[1] == serials[2] != serials[3]


@pytest.mark.slow
async def test_exchange_can_be_closed_after_its_tls_connection_has_begun_to_close(tmp_path: Path) -> None:
    files = files_of(with_certificates(tmp_path), "a")
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files.cert, files.key)

    async def respond(_: asyncio.StreamWriter) -> bytes:
        return b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"

    async with serve(respond, server) as address, contextlib.aclosing(AsyncPool()) as pool:
        exchange = await pool.open("GET", f"https://{address}", {}, b"", ssl.create_default_context(cafile=files.ca))
        assert exchange.transport is not None
        exchange.transport.close()
        exchange.close()
        with pytest.raises(ConnectionError):
            await exchange.read()
