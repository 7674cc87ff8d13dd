"""On a real cluster, invalid input gets a 4xx response that names the field, and never reaches the Raft log."""

import contextlib
import json
import socket
import time
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.live.processes import LiveCluster

pytestmark = pytest.mark.slow

TASKS = "/v1/tasks"
UNKNOWN_ID = "01ARZ3NDEKTSV4RRFFQ69G5FAV"

HUGE_BLOB = f"{48 * '0'}-{65 << 20}-default"


class InvalidRequest(NamedTuple):
    name: str
    body: bytes
    status: int
    field: str
    content_type: str = "application/json"
    path: str = TASKS
    headers: bytes = b""


def task_body(**fields: object) -> bytes:
    return json.dumps({"handler": "builtin.noop", **fields}).encode()


def cyclic_batch() -> bytes:
    tasks = [{"handler": "builtin.noop", "ref": r, "after": [other]} for r, other in ("xy", "yx")]
    return json.dumps({"tasks": tasks}).encode()


INVALID_REQUESTS = [
    InvalidRequest("no JSON", b'{"handler": ', 400, ""),
    InvalidRequest("nothing", b"", 400, ""),
    InvalidRequest("invalid UTF-8", b'{"handler": "builtin.noop", "queue": "\xff\xfe"}', 400, ""),
    InvalidRequest("half a surrogate", b'{"handler": "builtin.noop", "queue": "\\ud800"}', 400, ""),
    InvalidRequest("too deep", b'{"handler": "builtin.echo", "args": ' + b"[" * 5_000 + b"]" * 5_000 + b"}", 400, ""),
    InvalidRequest("a wrong type", task_body(priority="high"), 400, "priority"),
    InvalidRequest(
        "a wrong type in a batch", b'{"tasks": [{"handler": "builtin.noop"}, {"handler": 7}]}', 400, "tasks[1].handler"
    ),
    InvalidRequest("out of range", task_body(priority=101), 400, "priority"),
    InvalidRequest("an unknown field", task_body(colour="red"), 400, "colour"),
    InvalidRequest("no handler", b"{}", 400, "handler"),
    InvalidRequest("an unknown handler", task_body(handler="no.such"), 400, "handler"),
    InvalidRequest("a cycle", cyclic_batch(), 400, "after"),
    InvalidRequest("an unknown dependency", task_body(after=[UNKNOWN_ID]), 400, "after"),
    InvalidRequest("a deadline without zone", task_body(deadline="2030-01-01T00:00:00"), 400, "deadline"),
    InvalidRequest("a float overflow", b'{"handler": "builtin.noop", "timeout": 1e999}', 400, "timeout"),
    InvalidRequest("too large arguments", task_body(args=[{"$quorate": "blob", "id": HUGE_BLOB}]), 413, "args"),
    InvalidRequest(
        "10,001 tasks", json.dumps({"tasks": [{"handler": "builtin.noop"}] * 10_001}).encode(), 413, "tasks"
    ),
    InvalidRequest(
        "5 MiB", b'{"handler": "builtin.echo", "labels": {"x": "' + b"y" * 5 * 1024 * 1024 + b'"}}', 413, ""
    ),
    InvalidRequest(
        "a wrong content type", b"handler=builtin.noop", 415, "Content-Type", "application/x-www-form-urlencoded"
    ),
    InvalidRequest("an unknown query parameter", task_body(), 400, "colour", path=f"{TASKS}?colour=red"),
    InvalidRequest("a wait without number", task_body(), 400, "Prefer", headers=b"Prefer: wait=soon\r\n"),
    InvalidRequest("a timeout below zero", task_body(), 400, "Quorate-Timeout", headers=b"Quorate-Timeout: -1\r\n"),
    InvalidRequest("a megabyte header", task_body(), 431, "", headers=b"X-Long: " + b"x" * 1024 * 1024 + b"\r\n"),
]


CONNECTION_RESET = (431, {"outcome": "refused", "status": 431})
"""The response that the test substitutes if the server resets the connection while receiving an oversized header."""


@pytest.fixture(scope="module", autouse=True)
def log_unchanged(module_cluster: LiveCluster) -> Iterator[None]:
    """Check after the module's tests that no request created a task."""
    yield
    for peer in module_cluster.ids:
        status, response = module_cluster.request(peer, "GET", f"{TASKS}?limit=100")
        assert (status, response["tasks"]) == (200, [])


def send_raw(cluster: LiveCluster, bad: InvalidRequest) -> tuple[int, dict[str, object]]:
    """Send an invalid request over a raw socket, because HTTP libraries refuse to send malformed requests."""
    with socket.create_connection(("127.0.0.1", cluster.http_port["a"]), timeout=20) as client:
        head = (
            f"POST {bad.path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
            f"Content-Type: {bad.content_type}\r\nContent-Length: {len(bad.body)}\r\n"
        )
        # The server may respond and close before it has read the whole request.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            client.sendall(head.encode() + bad.headers + b"\r\n" + bad.body)
        response = read_until_closed(client)
    response_head, _, body = response.partition(b"\r\n\r\n")
    return (int(response_head.split()[1]), json.loads(body)) if response_head else CONNECTION_RESET


def read_until_closed(client: socket.socket) -> bytes:
    response = b""
    try:
        while part := client.recv(65_536):
            response += part
    except ConnectionResetError:
        return response
    return response


@pytest.mark.parametrize("bad", INVALID_REQUESTS, ids=lambda bad: bad.name)
def test_invalid_request_is_rejected_without_side_effects(shared: LiveCluster, bad: InvalidRequest) -> None:
    before = shared.view("a")
    status, response = send_raw(shared, bad)
    assert status == bad.status, response
    assert response["outcome"] == "refused"
    assert response["status"] == bad.status
    if bad.field:
        assert bad.field in str(response.get("field")), response
    after = shared.view("a")
    assert after["live_tasks"] == before["live_tasks"] == 0
    assert after["leader"] == before["leader"]


UNFINISHED = {
    "half a body": b"POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{",
    "half a head": b"POST /v1/tasks HTTP/1.1\r\nHost: loc",
    "nothing": b"",
    "TLS": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc",
    "garbage": b"GET / HTTP/9.9\r\n\r\n\x00\x00\xff",
}


def test_incomplete_request_times_out_without_blocking_others(shared: LiveCluster) -> None:
    started = time.monotonic()
    clients = [socket.create_connection(("127.0.0.1", shared.http_port["a"]), timeout=15) for _ in UNFINISHED]
    for client, data in zip(clients, UNFINISHED.values(), strict=True):
        client.sendall(data)
    assert shared.request("a", "GET", "/livez")[0] == 200
    for client in clients:
        with client:
            read_until_closed(client)
    assert time.monotonic() - started < 10.0
