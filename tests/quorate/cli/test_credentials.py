"""Tokens reach only the addresses and processes that need them."""

import asyncio
import json
import os
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.cli import main
from quorate.client import rolling_restart
from quorate.client.aio import AsyncClient
from quorate.client.protocol.settings import resolve_settings
from quorate.client.sync import Client
from quorate.client.transport import discovery
from quorate.errors import QuorateError
from quorate.node.admin.join import JoinOptions, JoinState
from tests.node.handlers.test_builtin import builtin_registry, run
from tests.node.workers.harness import value_of
from tests.polling import eventually
from tests.quorate.responses import cluster_info, member_info

TOKEN = "quorate_secret"
DISCOVERY_ROUNDS = 3


class Listener(ThreadingHTTPServer):
    """Responds like a peer, and records the requests that it receives."""

    def __init__(self, peer: str, members: dict[str, "Listener"]) -> None:
        super().__init__(("127.0.0.1", 0), ListenerHandler)
        self.peer, self.members = peer, members
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.requests: list[str] = []


class ListenerHandler(BaseHTTPRequestHandler):
    server: Listener

    def do_GET(self) -> None:
        self.server.requests.append(f"{self.path} {self.headers.get('Authorization')}")
        members = self.server.members
        peers = [member_info(peer, http=listener.url) for peer, listener in members.items()]
        bodies = {
            "/v1/cluster": cluster_info(peer=self.server.peer, peers=peers),
            "/v1/cluster/peers": {
                "cluster": "c",
                "peer": self.server.peer,
                "incarnation": 1,
                "ready": True,
                "peers": peers,
            },
            "/v1/reconciliations": {
                "reconciliations": [],
                "cursor": None,
                "peer": "a",
                "pending_uploads": 0,
                "upload_error": "",
            },
        }
        body = bodies.get(self.path.partition("?")[0])
        self.send_response(307 if body is None else 200)
        self.send_header("Location", members["c"].url + self.path)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(msgspec.json.encode(body))

    def do_POST(self) -> None:
        self.server.requests.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_error(403)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - http.server's name
        """Suppress request logging."""


@pytest.fixture
def peers(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Listener]]:
    """Three members. Callers are configured with `a` and `b`, and learn the address of `c` from them."""
    monkeypatch.setattr(discovery, "DEBOUNCE_S", 0.01)
    monkeypatch.setattr(discovery, "REFRESH_INTERVAL_S", 0.02)
    members: dict[str, Listener] = {}
    members |= {peer: Listener(peer, members) for peer in "abc"}
    for listener in members.values():
        threading.Thread(target=listener.serve_forever, args=(0.01,)).start()
    yield members
    for listener in members.values():
        listener.shutdown()
        listener.server_close()


def configured(peers: dict[str, Listener]) -> str:
    return f"{peers['a'].url},{peers['b'].url}"


def wait_for_discovery(peers: dict[str, Listener]) -> None:
    def count() -> int:
        return sum(request.startswith("/v1/cluster/peers") for request in peers["a"].requests)

    eventually(lambda: count() >= DISCOVERY_ROUNDS, 10.0, "several rounds of discovery")


def test_client_does_not_send_token_to_discovered_http_address(peers: dict[str, Listener]) -> None:
    with Client(configured(peers), token=TOKEN) as client:
        client.cluster()
        wait_for_discovery(peers)
        assert (peers["c"].requests, len(client.endpoints)) == ([], 2)


async def test_async_client_does_not_send_token_to_discovered_http_address(peers: dict[str, Listener]) -> None:
    async with AsyncClient(configured(peers), token=TOKEN) as client:
        await client.cluster()
        await asyncio.to_thread(wait_for_discovery, peers)
        assert (peers["c"].requests, len(client.endpoints)) == ([], 2)


@pytest.mark.parametrize("by_environment", [False, True])
def test_insecure_discovery_sends_token_to_discovered_http_address(
    peers: dict[str, Listener], monkeypatch: pytest.MonkeyPatch, by_environment: bool
) -> None:
    monkeypatch.setenv("QUORATE_INSECURE_DISCOVERY", "1" if by_environment else "0")
    with Client(configured(peers), token=TOKEN, insecure_discovery=None if by_environment else True) as client:
        client.cluster()
        eventually(lambda: peers["c"].url in client.endpoints, 10.0, "discovery of c")
    assert peers["c"].requests[0] == f"/v1/cluster/peers Bearer {TOKEN}"


@pytest.mark.parametrize(
    ("endpoints", "options", "learned", "is_allowed"),
    [
        ("https://a:1", {"token": TOKEN}, "https://c:1", True),
        ("https://a:1", {}, "http://c:1", False),
        ("https://a:1", {"token": TOKEN, "insecure_discovery": True}, "http://c:1", False),
        ("https://a:1,http://b:1", {"token": TOKEN, "insecure_discovery": True}, "http://c:1", False),
        ("http://a:1", {}, "http://c:1", True),
        ("http://a:1", {"token": TOKEN}, "http://a:1", True),
        ("http://a:1", {"token": TOKEN}, "https://any-public-host:1", False),
    ],
)
def test_learned_address_is_not_less_secure_than_the_configured_ones(
    endpoints: str, options: dict[str, Any], learned: str, is_allowed: bool
) -> None:
    assert (not resolve_settings(endpoints, environment={}, **options).learned_address_risk(learned)) is is_allowed


async def test_clients_do_not_follow_redirects(peers: dict[str, Listener]) -> None:
    with Client(peers["a"].url, token=TOKEN, timeout=1) as client, pytest.raises(QuorateError):
        client.kv.get("key")
    async with AsyncClient(peers["a"].url, token=TOKEN, timeout=1) as async_client:
        with pytest.raises(QuorateError):
            await async_client.kv.get("key")
    assert peers["c"].requests == []


@pytest.mark.parametrize(
    ("command", "code"), [("cluster restart --ready-timeout 1 true", 1), ("island reconciliation list", 0)]
)
def test_command_sends_token_to_learned_http_address_only_on_request(
    peers: dict[str, Listener], capsys: pytest.CaptureFixture[str], command: str, code: int
) -> None:
    arguments = ["--endpoints", configured(peers), "--token", TOKEN, *command.split()]
    assert (main(arguments), peers["c"].requests) == (code, [])
    assert "--insecure-discovery" in capsys.readouterr().err
    main(["--insecure-discovery", *arguments])
    assert peers["c"].requests[0].endswith(TOKEN)


def test_join_through_https_url_does_not_fall_back_to_http(peers: dict[str, Listener], tmp_path: Path) -> None:
    url = peers["a"].url.replace("http:", "https:")
    assert main(["peer", "--join", url, "--token", "quorate_join_id.secret", "--dir", str(tmp_path)]) == 1
    assert peers["a"].requests == []


def test_join_token_can_come_from_the_environment_and_is_removed_from_it(
    peers: dict[str, Listener], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_JOIN_TOKEN", TOKEN)
    main(["peer", "--join", peers["a"].url, "--dir", str(tmp_path)])
    assert [json.loads(request)["token"] for request in peers["a"].requests] == [TOKEN]
    assert "QUORATE_JOIN_TOKEN" not in os.environ


def test_restart_command_does_not_inherit_the_token(
    peers: dict[str, Listener], monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    def restart_once(
        _client: object, _connect: object, _peers: object, restart: rolling_restart.Restart, _: object
    ) -> Any:
        restart("a", peers["a"].url)
        return []

    monkeypatch.setattr(rolling_restart, "rolling_restart", restart_once)
    monkeypatch.setenv("QUORATE_TOKEN", TOKEN)
    program = "import os; print([name for name in ('QUORATE_PEER', 'QUORATE_TOKEN') if name in os.environ])"
    assert main(["--endpoints", peers["a"].url, "cluster", "restart", "--", sys.executable, "-c", program]) == 0
    assert capfd.readouterr().out == "['QUORATE_PEER']\n"


def test_shell_handler_does_not_inherit_the_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_TOKEN", TOKEN)
    monkeypatch.setenv("OTHER", "kept")
    command = 'echo "$QUORATE_TOKEN$OTHER"'
    assert value_of(run(builtin_registry(with_shell=True), "builtin.shell", {"command": command}))["stdout"] == "kept\n"


@pytest.mark.parametrize("url", [f"http://user:{TOKEN}@a:1", f"http://:{TOKEN}@a:1", f"http://a:1?token={TOKEN}"])
def test_endpoint_with_credentials_is_rejected_without_showing_them(url: str) -> None:
    with pytest.raises(ValueError, match="endpoints") as raised:
        Client(url)
    assert TOKEN not in str(raised.value)


def test_repr_omits_secrets(tmp_path: Path) -> None:
    request = discovery.MEMBERS._replace(headers={"Authorization": f"Bearer {TOKEN}"})
    for value in (
        request,
        resolve_settings(token=TOKEN),
        JoinOptions("a:1", TOKEN, tmp_path),
        JoinState(TOKEN, "", ""),
    ):
        assert TOKEN not in repr(value)
