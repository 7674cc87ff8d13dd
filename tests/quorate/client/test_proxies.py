"""Tests for clients that reach the cluster through a reverse proxy."""

import asyncio
import http.client
import http.server
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import quorate
from quorate import AsyncClient, Client
from quorate.cli import main
from tests.quorate.fake_cluster import FakeCluster, http_only

PREFIX = "/apps/quorate"
HTML = b"<html><body>Something went wrong</body></html>"
FOREIGN_PROBLEM = b'{"type": "about:blank", "title": "Service Unavailable", "detail": "upstream reset"}'


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards requests below `PREFIX`. It speaks HTTP/1.0 and passes on no response headers of the peer."""

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.upstream = upstream.removeprefix("http://")
        self.url = f"http://127.0.0.1:{self.server_port}{PREFIX}"
        self.script: deque[tuple[int, bytes]] = deque()
        """Responses that replace the peer's next responses."""


class Forwarder(http.server.BaseHTTPRequestHandler):
    server: Proxy

    def forward(self) -> None:
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body = 404, HTML
        if self.path.startswith(f"{PREFIX}/v1/"):
            with closing(http.client.HTTPConnection(self.server.upstream)) as upstream:
                upstream.request(self.command, self.path.removeprefix(PREFIX), sent, dict(self.headers.items()))
                with upstream.getresponse() as response:
                    status, body = response.status, response.read()
        if self.server.script:
            status, body = self.server.script.popleft()
        self.send_response(status)
        self.send_header("Content-Type", "text/html" if body == HTML else "application/json")
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = forward  # noqa: N815  # names required by the base class

    def log_message(self, *_: Any) -> None:
        """Keep the test output clean."""


@pytest.fixture
def proxy(cluster: FakeCluster) -> Iterator[Proxy]:
    with Proxy(cluster.endpoints[0]) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


Call = Callable[..., Any]


@pytest.fixture(params=["blocking", "async"])
def call(request: pytest.FixtureRequest, proxy: Proxy) -> Call:
    """Provide a function that calls a method of a new client of either kind."""

    def call_blocking(method: Callable[[Any], Any], timeout: float = 10, url: str = proxy.url) -> Any:
        with Client(url, timeout=timeout) as client:
            return method(client)

    def call_async(method: Callable[[Any], Any], timeout: float = 10, url: str = proxy.url) -> Any:
        options: dict[str, Any] = {"timeout": timeout}

        async def run() -> Any:
            async with AsyncClient(url, **options) as client:
                return await method(client)

        return asyncio.run(run())

    return call_blocking if request.param == "blocking" else call_async


def submit(client: Any) -> Any:
    return client.submit("builtin.noop")


@pytest.mark.parametrize("suffix", ["", "/"])
def test_endpoint_may_have_path_prefix(call: Call, proxy: Proxy, suffix: str) -> None:
    assert call(lambda client: client.run("builtin.echo", n=1), url=proxy.url + suffix) == {"n": 1}


def test_streams_use_path_prefix(proxy: Proxy) -> None:
    with Client(proxy.url) as client:
        assert list(client.map("builtin.echo", range(3))) == [[0], [1], [2]]


@http_only
def test_submission_is_retried_with_same_key_after_proxy_errors(call: Call, proxy: Proxy, cluster: FakeCluster) -> None:
    proxy.script.extend([(502, HTML), (503, FOREIGN_PROBLEM), (524, b"")])
    assert [call(submit).id] == list(cluster.tasks)
    assert len(cluster.peers[0].requests) == 4


@pytest.mark.parametrize("response", [(502, HTML), (503, HTML), (503, FOREIGN_PROBLEM), (520, b"")])
def test_persistent_proxy_error_is_an_unknown_outcome(call: Call, proxy: Proxy, response: tuple[int, bytes]) -> None:
    proxy.script.extend([response] * 100)
    with pytest.raises(quorate.OutcomeUnknownError):
        call(submit, timeout=0.3)


def test_proxy_503_on_read_is_not_reported_as_lost_quorum(call: Call, proxy: Proxy) -> None:
    proxy.script.extend([(503, HTML)] * 100)
    with pytest.raises(quorate.ConnectError):
        call(lambda client: client.cluster(), timeout=0.3)


def test_proxy_404_is_not_reported_as_missing_resource(call: Call, proxy: Proxy) -> None:
    with pytest.raises(quorate.RequestRejectedError, match="HTTP 404") as raised:
        call(lambda client: client.kv.get("rate"), url=f"{proxy.url}/wrong")
    assert raised.type is quorate.RequestRejectedError


@http_only
def test_proxy_rejection_after_unanswered_attempt_is_an_unknown_outcome(call: Call, proxy: Proxy) -> None:
    proxy.script.extend([(502, HTML), (403, HTML)])
    with pytest.raises(quorate.OutcomeUnknownError, match="HTTP 403"):
        call(submit)


@pytest.mark.parametrize("response", [(302, b""), (200, HTML)])
def test_login_page_is_not_reported_as_success(call: Call, proxy: Proxy, response: tuple[int, bytes]) -> None:
    proxy.script.append(response)
    with pytest.raises(quorate.OutcomeUnknownError, match="redirect or a web page"):
        call(lambda client: client.outbox.delete(1))


def test_cli_exit_codes_behind_proxy(proxy: Proxy) -> None:
    assert main(["--endpoints", proxy.url, "submit", "builtin.noop"]) == 0
    proxy.script.extend([(503, HTML)] * 100)
    assert main(["--endpoints", proxy.url, "--timeout", "0.3", "submit", "builtin.noop"]) == 6
    assert main(["--endpoints", proxy.url, "--timeout", "0.3", "status"]) == 2


@pytest.mark.parametrize("response", [(404, HTML), (400, b""), (302, b""), (200, HTML)])
def test_wait_continues_while_proxy_has_no_route(proxy: Proxy, response: tuple[int, bytes]) -> None:
    with Client(proxy.url) as client:
        task = client.submit("builtin.echo", n=1).id
        proxy.script.append(response)
        assert client.task(task).result(timeout=30) == {"n": 1}
        assert not proxy.script


@pytest.mark.parametrize("status", [401, 403, 407, 413, 414, 431])
def test_wait_fails_if_proxy_rejects_its_credentials_or_size(proxy: Proxy, status: int) -> None:
    with Client(proxy.url) as client:
        task = client.submit("builtin.noop").id
        proxy.script.append((status, HTML))
        with pytest.raises(quorate.RequestRejectedError, match=f"HTTP {status}"):
            client.task(task).result(timeout=30)
