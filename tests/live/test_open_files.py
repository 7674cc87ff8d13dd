"""Connections cannot take the file descriptors that a peer needs for its storage, its links and its workers."""

import http.client
import json
import resource
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

LIMIT = 256
WORKERS = 8
HANDLERS = """
import os, pathlib, time
import quorate

@quorate.task("files.meet", isolation="process")
def meet(directory: str, count: int) -> None:
    pathlib.Path(directory, str(os.getpid())).touch()
    while len(os.listdir(directory)) < count:
        time.sleep(0.05)
"""


def start_limited(directory: Path, peers: str) -> Iterator[LiveCluster]:
    """Start a cluster in which peer a has a hard open-file limit far below `limits.connections`."""
    (directory / "file_handlers.py").write_text(HANDLERS)
    cluster = LiveCluster(directory, peers, f"modules: [file_handlers]\nworkers: {{max: {WORKERS}}}\n")
    try:
        cluster.start()
        cluster.wait_until_ready()
        resource.prlimit(cluster.processes["a"].pid, resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def single(tmp_path: Path) -> Iterator[LiveCluster]:
    yield from start_limited(tmp_path, "a")


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[LiveCluster]:
    yield from start_limited(tmp_path, "ab")


def flood(stack: ExitStack, port: int, request: bytes) -> list[socket.socket]:
    """Open more connections than the limit allows, from several addresses. Wait for the response to each request."""
    connections = []
    for n in range(LIMIT + 50):
        connection = stack.enter_context(
            socket.create_connection(("127.0.0.1", port), 20, (f"127.0.0.{1 + n % 30}", 0))
        )
        connections.append(connection)
        with suppress(ConnectionError):
            connection.sendall(request)
            if request:
                connection.recv(1, socket.MSG_PEEK)
    return connections


def flood_both_ports(stack: ExitStack, cluster: LiveCluster) -> None:
    streams = flood(stack, cluster.http_port["a"], b"GET /v1/events?queue=none HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert b"open-file limit" in streams[-1].recv(4096)
    flood(stack, cluster.raft_port["a"], b"")


def connect(stack: ExitStack, cluster: LiveCluster) -> http.client.HTTPConnection:
    return stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", cluster.http_port["a"], timeout=60)))


def post(connection: http.client.HTTPConnection, body: object) -> bytes:
    headers = {"Content-Type": "application/json", "Prefer": "wait=45"}
    connection.request("POST", "/v1/tasks", json.dumps(body), headers)
    response = connection.getresponse()
    content = response.read()
    assert response.status == 201, content
    return content


def test_storage_and_workers_get_descriptors_during_a_flood_of_both_ports(single: LiveCluster, tmp_path: Path) -> None:
    meeting, gate = tmp_path / "meeting", tmp_path / "gate"
    meeting.mkdir()
    gate.mkdir()
    with ExitStack() as stack:
        # An unfinished request keeps the connection busy, so the flood cannot evict it as idle.
        producer = connect(stack, single)
        waiting = single.submit("a", "files.meet", args=[str(gate), 2])
        producer.request("GET", f"/v1/tasks/{waiting}?wait=50")
        flood_both_ports(stack, single)
        (gate / "open").touch()
        producer.getresponse().read()
        for _ in range(50):  # This fills several WAL segments and triggers a snapshot.
            post(producer, LARGE_TASKS)
        tasks = [{"handler": "files.meet", "args": [str(meeting), WORKERS]}] * WORKERS
        ended = json.loads(post(producer, {"tasks": tasks}))["tasks"]
        assert [(task["state"], task["attempt"]) for task in ended] == [("succeeded", 1)] * WORKERS
        assert list((tmp_path / "data/a").glob("snapshot-*"))
    single.wait_until_ready()
    assert "Too many open files" not in single.log("a")


def test_restarted_peer_can_connect_during_a_flood(pair: LiveCluster) -> None:
    pair.kill("b")
    with ExitStack() as stack:
        flood_both_ports(stack, pair)
        pair.start("b")
        eventually(lambda: pair.request("b", "POST", "/v1/tasks", {"handler": "builtin.noop"})[0] == 201, 60.0)


def test_idle_connections_are_evicted_for_a_new_client(single: LiveCluster) -> None:
    with ExitStack() as stack:
        idle = flood(stack, single.http_port["a"], b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert {connection.recv(12) for connection in idle} == {b"HTTP/1.1 200"}
        assert single.wait_for_task("a", single.submit("a", "builtin.noop"))["state"] == "succeeded"


EXHAUST_ON_SIGNAL = """
import os, signal, sys

held = []

def exhaust(*_):
    try:
        while True:
            held.append(os.open(os.devnull, os.O_RDONLY))
    except OSError:
        os.write(2, b"descriptors exhausted\\n")

def release(*_):
    while held:
        os.close(held.pop())

signal.signal(signal.SIGRTMIN, exhaust)
signal.signal(signal.SIGRTMIN + 1, release)
"""
"""Plays an application that embeds the peer and leaks descriptors."""
LARGE_TASKS = {"tasks": [{"handler": "builtin.echo", "args": ["x" * 50_000]}] * 4}
"""These arguments are just small enough to be written to the log."""


def status_of(connection: http.client.HTTPConnection, path: str, body: object = None, timeout_s: float = 30) -> int:
    headers = {"Content-Type": "application/json", "Quorate-Timeout": str(timeout_s)}
    connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    response.read()
    return response.status


def test_peer_keeps_serving_when_its_process_has_no_descriptors_left(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start_patched("a", EXHAUST_ON_SIGNAL)
        cluster.wait_until_ready()
        resource.prlimit(cluster.processes["a"].pid, resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
        producer = connect(stack, cluster)
        post(producer, LARGE_TASKS)
        cluster.signal("a", signal.SIGRTMIN)
        eventually(lambda: "descriptors exhausted" in cluster.log("a"), 30.0)
        assert status_of(producer, "/v1/tasks?state=succeeded") == 200
        for _ in range(50):  # This fills several WAL segments and triggers a snapshot.
            post(producer, LARGE_TASKS)
        producer.request("GET", "/v1/events?queue=none")  # An idle connection would be evicted to make room.
        producer.getresponse()
        with socket.create_connection(("127.0.0.1", cluster.http_port["a"]), 20) as rejected:
            assert rejected.recv(12) == b"HTTP/1.1 503"
        eventually(lambda: list((tmp_path / "data/a").glob("snapshot-*")), 30.0)
        cluster.signal("a", signal.SIGRTMIN + 1)
        cluster.wait_until_ready()


def test_peer_recovers_from_a_limit_at_which_it_can_open_no_file(single: LiveCluster) -> None:
    pid = single.processes["a"].pid
    with ExitStack() as stack:
        producer = connect(stack, single)
        post(producer, LARGE_TASKS)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, LIMIT))

        def is_stalled() -> bool:
            status_of(producer, "/v1/tasks", LARGE_TASKS, timeout_s=1)
            return "disk.waiting_for_descriptor" in single.log("a")

        eventually(is_stalled, 60.0, "the WAL needs a new segment")
        assert status_of(producer, "/livez") == 200
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
        assert json.loads(post(producer, LARGE_TASKS))["tasks"][0]["state"] == "succeeded"
