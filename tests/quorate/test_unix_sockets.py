"""Unix sockets as endpoints."""

import asyncio
import os
import socket
from contextlib import ExitStack, aclosing, suppress
from pathlib import Path

import pytest

from quorate.client.protocol.settings import parse_endpoint, resolve_settings
from quorate.connections import UnreachableError, unix
from quorate.connections.aio import AsyncPool


@pytest.mark.parametrize("name", ["unix:/run/a b.sock", "unix:///run/a b.sock", "/run/x/../a b.sock"])
def test_forms_of_a_socket_are_one_endpoint(name: str) -> None:
    assert parse_endpoint(name, "https") == "unix:/run/a b.sock"


def test_data_directory_applies_only_without_other_endpoints() -> None:
    environment = {"QUORATE_DATA": "/srv/a,b"}
    assert resolve_settings(environment=environment).endpoints == ("unix:/srv/a,b/quorate.sock",)
    assert resolve_settings(environment=environment | {"QUORATE_ENDPOINTS": "a:1"}).endpoints == ("http://a:1",)


def test_socket_is_rejected_on_a_system_that_has_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(socket, "AF_UNIX")
    with pytest.raises(ValueError, match="this system has no Unix sockets"):
        parse_endpoint("unix:/run/quorate.sock", "http")


@pytest.mark.parametrize("is_linux", [True, False])
def test_long_path_can_be_bound_and_connected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_linux: bool) -> None:
    if not is_linux:
        monkeypatch.delattr(os, "O_PATH", raising=False)
    path = tmp_path / ("d" * 200) / unix.SOCKET_NAME
    path.parent.mkdir()
    with socket.socket(socket.AF_UNIX) as server:
        with unix.shorten(str(path)) as address:
            server.bind(address)
        server.listen()
        with unix.connect(str(path)) as client, server.accept()[0] as accepted:
            client.send(b"x")
            assert accepted.recv(1) == b"x"
    assert path.is_socket()


def test_remote_peer_cannot_direct_a_client_to_a_local_socket() -> None:
    announced = parse_endpoint("/run/docker.sock", "http")
    assert "is a socket" in resolve_settings("a:1,b:1", environment={}).learned_address_risk(announced)


async def test_async_pool_connects_through_a_long_path_that_appears_later(tmp_path: Path) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    async def fetch() -> int:
        exchange = await pool.open("GET", "http://localhost/", {}, b"", None)
        exchange.close()
        return exchange.status

    path = tmp_path / ("d" * 200) / unix.SOCKET_NAME
    async with aclosing(AsyncPool(1, str(path))) as pool:
        for create in (path.parent.mkdir, path.touch, path.unlink):
            with pytest.raises(UnreachableError):
                await fetch()
            create()
        with socket.socket(socket.AF_UNIX) as listening:
            with unix.shorten(str(path)) as address:
                listening.bind(address)
            async with await asyncio.start_unix_server(answer, sock=listening):
                assert set(await asyncio.gather(fetch(), fetch(), fetch())) == {204}


async def test_full_backlog_means_that_the_request_was_not_sent(tmp_path: Path) -> None:
    path = str(tmp_path / unix.SOCKET_NAME)
    with socket.socket(socket.AF_UNIX) as server, ExitStack() as waiting:
        with unix.shorten(path) as address:
            server.bind(address)
        server.listen(1)
        with suppress(OSError):
            while True:
                waiting.enter_context(unix.connect(path))
        async with aclosing(AsyncPool(1, path)) as pool:
            with pytest.raises(UnreachableError):
                await pool.open("POST", "http://localhost/", {}, b"x", None)
