"""`builtin.http` cannot leave its allow-list, as seen by a keep-alive server that records what it receives."""

import socketserver
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from quorate.scheduling.model.task import AttemptOutcome
from tests.node.handlers.test_builtin import builtin_registry, message_of, run
from tests.node.workers.harness import error_type, value_of

SMUGGLED = "GET /private HTTP/1.1\r\nHost: internal\r\n\r\n"


class RecordingHandler(socketserver.StreamRequestHandler):
    """Serves requests until either side closes. Like many simple servers, it does not read the body of a GET."""

    server: "RecordingServer"

    def handle(self) -> None:
        while request_line := self.rfile.readline().decode("latin-1").strip():
            lines = [line.decode("latin-1").strip() for line in iter(self._read_header, b"")]
            self.server.requests.append([request_line, *lines])
            headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
            if not request_line.startswith("GET"):
                self.rfile.read(int(headers.get("content-length", 0)))
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
            if headers.get("connection") == "close":
                return

    def _read_header(self) -> bytes:
        return self.rfile.readline().rstrip(b"\r\n")


class RecordingServer(socketserver.TCPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), RecordingHandler)
        self.requests: list[list[str]] = []
        self.origin = f"http://127.0.0.1:{self.server_address[1]}"

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that disconnect before they have read the response."""

    def call(self, path: str = "/ok/x", **args: Any) -> AttemptOutcome:
        """Run `builtin.http` with `/ok` on the allow-list, and serve its connection to the end."""
        thread = threading.Thread(target=self.serve_forever, args=(0.005,))
        thread.start()
        try:
            return run(builtin_registry(f"{self.origin}/ok"), "builtin.http", {"url": self.origin + path, **args})
        finally:
            self.shutdown()
            thread.join()


@pytest.fixture
def server() -> Iterator[RecordingServer]:
    with RecordingServer() as recording:
        yield recording


@pytest.mark.parametrize(
    "name",
    [
        "Host",
        "hOST",
        "Content-Length",
        "Content_Length",
        "Transfer-Encoding",
        "Connection",
        "Keep-Alive",
        "TE",
        "Trailer",
        "Upgrade",
        "Expect",
        "HTTP2-Settings",
        "Proxy",
        "Proxy-Connection",
        "Forwarded",
        "X-Forwarded-Host",
        "X_Forwarded_Prefix",
        "X-Original-URL",
        "X-Rewrite-URL",
        "X-Host",
        "X-HTTP-Method-Override",
        "X-Envoy-Original-Path",
        "Content-Length ",
        "Content-Length\t",
        "Host\x0b",
        "A\r\nHost",
        ":authority",
        "",
    ],
)
def test_header_that_changes_framing_or_routing_is_rejected(server: RecordingServer, name: str) -> None:
    outcome = server.call(method="POST", headers={name: "0"}, body=SMUGGLED)
    assert server.requests == []
    assert message_of(outcome).startswith("headers: ")


@pytest.mark.parametrize("value", ["a\r\nHost: b", "a\r\n Host: b", "a\n\tb", "a\rb", "a\x00", "a\x85b"])
def test_header_value_must_be_one_line_of_text(server: RecordingServer, value: str) -> None:
    outcome = server.call(headers={"X-Note": value})
    assert server.requests == []
    assert error_type(outcome) == "ValueError"


def test_body_is_not_read_as_a_second_request(server: RecordingServer) -> None:
    server.call(body=SMUGGLED)
    assert [request[0] for request in server.requests] == ["GET /ok/x HTTP/1.1"]


@pytest.mark.parametrize("method", ["CONNECT", "TRACE", "get", "GET /private HTTP/1.1\r\nX:"])
def test_unsupported_method_is_rejected(server: RecordingServer, method: str) -> None:
    assert error_type(server.call(method=method)) == "ValueError"
    assert server.requests == []


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(
    "path",
    [
        "/okay",
        "/ok;x/private",
        "/ok%2f..%2fprivate",
        "0/ok",
        ".example.com/ok",
        "@example.com/ok",
        "/ok/..;/private",
        "/ok/..;a=b/private",
        "/ok/.;/..;/private",
        "/ok/%2e%2e%3b/private",
        "/ok/.%2E/private",
        "/ok/%25252e%25252e/private",
        "/ok/%" + "25" * 20 + "2e./private",
        "/ok/%%32%65%%32%65/private",
        "/ok/..%5cprivate",
        "/ok/..%20/private",
        "/ok/..+/private",
        "/ok/.../private",
        "/ok/..%3f",
        "/ok/..%23",
        "/ok/..%00/private",
        "/ok/.%09./private",
        "/ok/%c0%ae%c0%ae/private",
        "/ok/..%e0%80%afprivate",
        "/ok/%u002e%u002e/private",
        "/ok/%ef%bc%8e%ef%bc%8e/private",
        "/ok/x%0d%0aHost:%20internal",
        "/ok/x HTTP/1.1\r\nHost: internal",
        "/ok/x?a=\r\nHost: internal",
    ],
)
def test_url_that_a_server_could_resolve_outside_the_prefix_is_rejected(server: RecordingServer, path: str) -> None:
    outcome = server.call(path)
    assert server.requests == []
    assert error_type(outcome) in ("ValueError", "UrlNotAllowedError")


@pytest.mark.parametrize(
    "path",
    ["/ok", "/ok/", "/ok/a..b/.well-known", "/ok/a;v=1", "/ok/group%2Fname", "/ok/caf%C3%A9%20100%25", "/ok?to=../x"],
)
def test_url_under_the_prefix_is_sent_unchanged(server: RecordingServer, path: str) -> None:
    assert value_of(server.call(path))["body"] == "ok"
    assert [request[0] for request in server.requests] == [f"GET {path} HTTP/1.1"]


def test_task_header_replaces_the_default_whatever_its_case(server: RecordingServer) -> None:
    server.call(method="POST", headers={"content-type": "text/x", "Authorization": "Bearer a"}, body={})
    (request,) = server.requests
    assert [line for line in request if line.lower().startswith("content-type")] == ["content-type: text/x"]
    assert "Authorization: Bearer a" in request


def test_proxy_variables_are_ignored(server: RecordingServer, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "HTTP_PROXY", "all_proxy"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    monkeypatch.setenv("no_proxy", "")
    assert value_of(server.call())["status"] == 200
