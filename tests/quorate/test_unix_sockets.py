"""Unix sockets as endpoints."""

import os
import socket
from pathlib import Path

import pytest

from quorate.client.protocol.settings import parse_endpoint, resolve_settings
from quorate.connections import unix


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
