"""Tests for the deadlines, interruption, connections and threads of the blocking client."""

import asyncio
import contextlib
import http.client
import logging
import queue
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

import quorate
from quorate import Client
from quorate.api.endpoint import RetrySafety
from quorate.client.protocol.messages import ClientRequest, ResponseStream
from quorate.client.protocol.settings import resolve_settings
from quorate.client.transport import blocking_backend
from quorate.connections import IDLE_CONNECTION_S
from quorate.connections.blocking import Exchange
from tests.polling import eventually
from tests.quorate.fake_cluster import FakeCluster, http_only


@contextlib.contextmanager
def raw_server(serve: Callable[[socket.socket], None]) -> Iterator[str]:
    """Pass each connection to `serve`, one after another."""

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, contextlib.suppress(OSError):
                    serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=accept, daemon=True)
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


def test_blocking_client_uses_neither_event_loop_nor_aiohttp(cluster: FakeCluster) -> None:
    program = """
import asyncio, sys, quorate
asyncio.BaseEventLoop.__init__ = None
quorate.standby, quorate.Executor, quorate.Client, quorate.task
assert "urllib3" not in sys.modules
with quorate.Client(sys.argv[1:]) as client:
    assert client.submit("builtin.echo", 1).result() == [1]
    assert list(client.map("builtin.echo", [1, 2])) == [[1], [2]]
assert not {"aiohttp", "uvloop"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", program, *cluster.endpoints], check=True, timeout=60)


async def test_blocking_client_works_inside_running_event_loop(cluster: FakeCluster, client: Client) -> None:
    cluster.events = [("1.0", {"n": 1})]
    assert client.submit("builtin.echo", 1).result() == [1]
    assert list(client.map("builtin.echo", [1, 2])) == [[1], [2]]
    assert next(client.events()).data == {"n": 1}
    await asyncio.sleep(0)


@pytest.mark.parametrize(
    "start",
    [
        b"HTTP/1.1 200 OK\r\nX: ",
        b"HTTP/1.1 200 OK\r\nContent-Length: 9999999\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1",
        b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n",
    ],
)
@pytest.mark.timeout(30)
def test_timeout_applies_to_response_that_trickles_in(start: bytes) -> None:
    def trickle(connection: socket.socket) -> None:
        connection.sendall(start)
        while not threading.Event().wait(0.01):
            connection.sendall(b" ")

    with (
        raw_server(trickle) as endpoint,
        Client(endpoint, timeout=0.2) as client,
        pytest.raises(quorate.OutcomeUnknownError, match="timed out"),
    ):
        client.submit("builtin.noop")


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP",
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.1 103 Early Hints\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4",
        b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
    ],
)
@pytest.mark.usefixtures("skipped_pauses")
def test_truncated_response_is_not_a_success(response: bytes) -> None:
    def truncate(connection: socket.socket) -> None:
        connection.recv(65536)
        connection.sendall(response)

    with (
        raw_server(truncate) as endpoint,
        Client(endpoint, timeout=10.0) as client,
        pytest.raises(quorate.OutcomeUnknownError),
    ):
        client.outbox.delete(1)


def test_rejection_is_reported_if_peer_disconnects_during_upload() -> None:
    def reject(connection: socket.socket) -> None:
        connection.recv(1024)
        body = b'{"type": "urn:quorate:problem:too_large", "detail": "too large"}'
        connection.sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    with raw_server(reject) as endpoint, Client(endpoint) as client, pytest.raises(quorate.RequestRejectedError):
        client.submit("builtin.echo", "x" * 20_000_000)


def test_connection_is_reused_until_peer_closes_it() -> None:
    """A write on a connection that the peer has closed would count as an attempt with an unknown outcome."""
    served: list[int] = []

    def serve(connection: socket.socket) -> None:
        for _ in range(2):
            connection.recv(65536)
            connection.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
        connection.close()
        served.append(2)

    with contextlib.ExitStack() as server:
        client = Client(server.enter_context(raw_server(serve)), timeout=5, connect_timeout=0.1)
        client.outbox.delete(1)
        client.outbox.delete(2)
        eventually(lambda: served == [2], within_s=5)
    with client, pytest.raises(quorate.ConnectError, match=r"cannot connect to \S+ \([^:]+\)$"):
        client.outbox.delete(3)


def test_timeout_applies_to_request_that_is_read_slowly() -> None:
    finished = threading.Event()

    def sip(connection: socket.socket) -> None:
        while not finished.wait(0.01):
            connection.recv(1024)

    with raw_server(sip) as endpoint, Client(endpoint, timeout=0.2) as client:
        try:
            with pytest.raises(quorate.OutcomeUnknownError, match="timed out"):
                client.submit("builtin.echo", "x" * 20_000_000)
        finally:
            finished.set()


async def exchange_once(backend: blocking_backend.BlockingBackend, url: str, **headers: str) -> ResponseStream:
    """Send a request and read the whole response, without closing it."""
    response = await backend.open(url, ClientRequest("GET", "/", RetrySafety.READ_ONLY, headers=headers))
    while await response.read():
        pass
    return response


@contextlib.contextmanager
def recorded_backend(response: bytes) -> Iterator[tuple[blocking_backend.BlockingBackend, str, list[list[bytes]]]]:
    """Yield a backend, the URL of a server that always sends `response`, and the requests on each connection."""
    requests: list[list[bytes]] = []

    def serve(connection: socket.socket) -> None:
        requests.append([])
        while request := connection.recv(65536):
            requests[-1].append(request)
            if not response:
                return
            connection.sendall(response)

    with raw_server(serve) as address:
        backend = blocking_backend.BlockingBackend(resolve_settings(address))
        try:
            yield backend, f"http://{address}", requests
        finally:
            backend.run(backend.close())
            for exchange in list(backend._exchanges):
                exchange.close()


NO_CONTENT = b"HTTP/1.1 204 No Content\r\n\r\n"


@http_only
def test_headers_and_short_body_are_sent_in_one_write(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    writes: list[bytes] = []
    send_all = socket.socket.sendall

    def record(connection: socket.socket, data: bytes) -> None:
        writes.append(data)
        send_all(connection, data)

    monkeypatch.setattr(socket.socket, "sendall", record)
    client.submit("builtin.noop")
    (request,) = [data for data in writes if data.startswith(b"POST /v1/tasks ")]
    assert b"builtin.noop" in request


def test_request_without_response_is_not_repeated() -> None:
    with recorded_backend(b"") as (backend, url, requests), pytest.raises(ConnectionError, match="closed connection"):
        backend.run(exchange_once(backend, url))
    assert list(map(len, requests)) == [1]


@pytest.mark.parametrize("status", [307, 503])
def test_redirect_and_retry_after_are_left_to_the_caller(status: int) -> None:
    response = b"HTTP/1.1 %d X\r\nLocation: /other\r\nRetry-After: 0\r\nContent-Length: 0\r\n\r\n" % status
    with recorded_backend(response) as (backend, url, requests):
        assert backend.run(exchange_once(backend, url)).status == status
    assert list(map(len, requests)) == [1]


def test_late_interruption_does_not_affect_next_request_on_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    with recorded_backend(NO_CONTENT) as (backend, url, requests):
        backend.run(exchange_once(backend, url))
        (first,) = backend._exchanges

        def interrupt_first(connection: http.client.HTTPConnection) -> Any:
            first.interrupt()
            return get_response(connection)

        get_response = http.client.HTTPConnection.getresponse
        monkeypatch.setattr(http.client.HTTPConnection, "getresponse", interrupt_first)
        assert backend.run(exchange_once(backend, url)).status == 204
        assert backend.run(exchange_once(backend, url)).status == 204
    assert list(map(len, requests)) == [3]


def test_connection_is_not_reused_shortly_before_the_peer_would_close_it() -> None:
    with recorded_backend(NO_CONTENT) as (backend, url, requests):
        backend.run(exchange_once(backend, url)).close()
        backend._pools_expire_at -= IDLE_CONNECTION_S
        backend.run(exchange_once(backend, url))
    assert list(map(len, requests)) == [1, 1]


def test_header_is_sent_as_utf8_and_cannot_contain_a_line_break() -> None:
    with recorded_backend(NO_CONTENT) as (backend, url, requests):
        with pytest.raises(ValueError, match="Name header contains a line break"):
            backend.run(exchange_once(backend, url, Name="a\r\n b"))
        backend.run(exchange_once(backend, url, Name="€"))
    assert "Name: €\r\n".encode() in requests[0][0]


def test_more_requests_than_pooled_connections_log_no_warning(
    client: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocking_backend, "MAX_CONNECTIONS", 2)
    with caplog.at_level(logging.INFO, "urllib3"), ThreadPoolExecutor(32) as threads:
        assert list(threads.map(lambda n: client.run("builtin.echo", n), range(64))) == [[n] for n in range(64)]
    assert not [record for record in caplog.records if record.name.startswith("urllib3")]


@pytest.mark.timeout(30)
def test_signal_handler_can_use_client_while_pool_is_locked(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    results = []

    def interrupted_get(pool: queue.LifoQueue[Any]) -> Any:
        monkeypatch.undo()
        results.append(client.run("builtin.echo", 1))
        return pool._get()

    monkeypatch.setattr(queue.LifoQueue, "_get", interrupted_get)
    results.append(client.run("builtin.echo", 2))
    assert results == [[1], [2]]


def test_client_works_with_sentry_instrumentation(cluster: FakeCluster) -> None:
    program = """
import sys, quorate, sentry_sdk
from sentry_sdk.integrations.stdlib import StdlibIntegration
crumbs = []
sentry_sdk.init(
    default_integrations=False,
    integrations=[StdlibIntegration()],
    traces_sample_rate=1.0,
    before_breadcrumb=lambda crumb, hint: crumbs.append(crumb),
)
with quorate.Client(sys.argv[1:]) as client:
    assert list(client.map("builtin.echo", [1, 2])) == [[1], [2]]
assert any("/v1/tasks" in str(crumb) for crumb in crumbs), crumbs
"""
    subprocess.run([sys.executable, "-c", program, *cluster.endpoints], check=True, timeout=60)


def test_ctrl_c_interrupts_request_and_leaves_client_usable(cluster: FakeCluster, client: Client) -> None:
    def interrupt() -> None:
        eventually(lambda: cluster.peers[0].requests, within_s=10)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    cluster.peers[0].script.append("freeze")
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            client.submit("builtin.noop")
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert client.run("builtin.echo", 1) == [1]


@pytest.mark.parametrize("is_waiting", [False, True])
def test_timeout_error_of_a_signal_handler_reaches_the_caller(cluster: FakeCluster, is_waiting: bool) -> None:
    client = Client(cluster.endpoints[0])  # With one endpoint, it sends no requests in the background.
    handle, requests, alarm = client.submit("builtin.sleep"), cluster.peers[0].requests, TimeoutError("too slow")
    requests.clear()

    def on_signal(*_: object) -> None:
        raise alarm

    def interrupt() -> None:
        eventually(lambda: requests, within_s=10)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    cluster.peers[0].script.append("freeze")
    previous = signal.signal(signal.SIGUSR1, on_signal)
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(TimeoutError) as raised:
            handle.result() if is_waiting else client.submit("builtin.noop")
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert raised.value is alarm
    with client:
        assert client.run("builtin.echo", 1) == [1]


def test_close_interrupts_calls_in_other_threads_and_stops_background_threads(cluster: FakeCluster) -> None:
    before = set(sys._current_frames())
    client = Client(cluster.endpoints)
    first, second = client.submit("builtin.sleep"), client.submit("builtin.sleep")
    requests = cluster.peers[0].requests
    with ThreadPoolExecutor(2) as threads:
        direct, background = threads.submit(first.result), second.future()
        eventually(lambda: len(requests) >= 4, within_s=10)
        write = threads.submit(client.run, "builtin.sleep")
        eventually(lambda: len(cluster.tasks) == 3, within_s=10)
        client.close()
        assert isinstance(direct.exception(10), quorate.ConnectError)
        assert isinstance(background.exception(10), quorate.ConnectError)
        assert isinstance(write.exception(10), quorate.OutcomeUnknownError)
    eventually(lambda: set(sys._current_frames()) <= before, within_s=10)


def test_done_callback_may_use_client(cluster: FakeCluster, client: Client) -> None:
    chained: Future[Any] = Future()
    handle = client.submit("builtin.sleep")
    handle.future().add_done_callback(lambda _: chained.set_result(client.submit("builtin.echo", 2).result()))
    cluster.finish(handle.id)
    assert chained.result(10) == [2]


def test_repeated_waits_with_zero_timeout_eventually_succeed(client: Client) -> None:
    handle = client.submit("builtin.echo", 1)

    def has_result() -> bool:
        with contextlib.suppress(TimeoutError):
            return bool(handle.result(0) == [1])
        return False

    eventually(has_result, within_s=10)


@http_only
def test_request_beyond_connection_limit_waits_but_long_poll_does_not(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocking_backend, "MAX_CONNECTIONS", 1)
    frozen, healthy = cluster.peers[:2]
    frozen.script.append("freeze")
    with Client([frozen.url, healthy.url]) as client, ThreadPoolExecutor(2) as threads:
        first = threads.submit(client.submit, "builtin.noop")
        eventually(lambda: frozen.requests, within_s=10)
        second = threads.submit(client.submit, "builtin.noop")
        assert client.run("builtin.echo", 1) == [1]
        assert len(cluster.tasks) == 1
        cluster.kill(frozen)
        assert first.result(10).id != second.result(10).id


def test_wait_can_be_repeated_after_it_was_interrupted_while_starting(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    first, second = client.submit_many([{"handler": "builtin.echo", "args": [n]} for n in range(2)])
    with monkeypatch.context() as patch:
        patch.setattr(client._runner, "watch", interrupt)
        with pytest.raises(KeyboardInterrupt):
            first.result()
    assert (first.result(10), second.result(10)) == ([0], [1])


def test_gather_returns_if_backend_is_closed_while_another_thread_works() -> None:
    backend = blocking_backend.BlockingBackend(resolve_settings(["127.0.0.1:1"]))
    helper_started, closed = threading.Event(), threading.Event()
    results: Future[list[bool]] = Future()

    async def in_caller() -> bool:
        return await backend.call(lambda: helper_started.wait(10))

    async def in_other_thread() -> bool:
        helper_started.set()
        return await backend.call(lambda: closed.wait(10))

    def gather() -> None:
        results.set_result(backend.run(backend.gather([in_caller, in_other_thread])))

    threading.Thread(target=gather, daemon=True).start()
    assert helper_started.wait(10)
    backend.run(backend.close())
    closed.set()
    assert results.result(10) == [True, True]


def test_gather_works_if_no_thread_can_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.12 starts no threads in exit handlers, which is where a client closes its sessions."""
    backend = blocking_backend.BlockingBackend(resolve_settings(["127.0.0.1:1"]))

    def refuse(*_: object) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    async def operation() -> str:
        return await backend.call(lambda: "done")

    monkeypatch.setattr("_thread.start_new_thread", refuse)
    assert backend.run(backend.gather([operation, operation])) == ["done", "done"]
    assert not backend._background


def test_exchange_that_is_interrupted_while_connecting_closes_its_socket() -> None:
    exchange = Exchange()
    exchange.interrupt()
    with socket.socket() as connected, pytest.raises(ConnectionAbortedError) as raised:
        exchange.attach(connected)
    exchange.close()
    assert raised.tb is not None  # The traceback must not be what keeps the descriptor open.
    assert connected.fileno() == -1
