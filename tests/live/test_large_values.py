"""Large values on real peers: over plain HTTP, from the clients and the CLI, and between shards."""

import asyncio
import base64
import json
import random
import re
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

import quorate
from quorate.conversion.blobs import identify
from quorate.errors import RequestRejectedError
from quorate.platforms.launcher import QUORATE_COMMAND
from tests.live.processes import LiveCluster
from tests.live.shards import ShardedCluster
from tests.polling import eventually
from tests.quorate.testing.test_large_values import PAGE, double, reverse, reverse_and_receive, shout

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("large_values")]

MODULES = "modules: [tests.quorate.testing.test_large_values]\n"
SCAN = random.Random(2).randbytes(5_000_000)
NUMBERS = list(range(800_000))
"""As JSON, this exceeds the size limit of a request."""
BINARY = {"Content-Type": "application/octet-stream"}
JSON = {"Content-Type": "application/json"}
WAIT = {"Prefer": "wait=60"}


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path_factory.mktemp("large"), "abc", MODULES).running() as cluster:
        yield cluster


def send(cluster: LiveCluster, peer: str, method: str, path: str, **options: Any) -> httpx.Response:
    return httpx.request(method, cluster.url(peer) + path, timeout=90.0, **options)


def test_both_clients_pass_50_mb_to_a_task_and_back(peers: LiveCluster) -> None:
    scan = SCAN * 10

    async def run() -> bytes:
        async with quorate.AsyncClient([peers.url("b")]) as client:
            return await client.run(reverse, scan[1:])

    with quorate.Client([peers.url("a")]) as client:
        assert client.submit(reverse, scan).result() == scan[::-1]
        with quorate.Executor(client) as executor:
            future = executor.submit(shout, "x" * 5_000_000)
    assert future.result() == "X" * 5_000_000
    assert asyncio.run(run()) == scan[:0:-1]


def test_value_above_the_limit_is_rejected(peers: LiveCluster) -> None:
    with quorate.Client([peers.url("a")]) as client, pytest.raises(RequestRejectedError, match="args_bytes") as raised:
        client.submit(reverse, bytes(65 * 1024 * 1024))
    assert (raised.value.status, raised.value.field) == (413, "args")


@pytest.mark.parametrize("is_chunked", [False, True])
def test_large_json_body_is_accepted_and_the_response_has_the_result(peers: LiveCluster, is_chunked: bool) -> None:
    body = json.dumps({"handler": "large.double", "args": {"numbers": NUMBERS}}).encode()
    response = send(peers, "a", "POST", "/v1/tasks", content=iter([body]) if is_chunked else body, headers=JSON | WAIT)
    assert response.status_code == 201, response.text
    assert response.json()["result"] == [2 * number for number in NUMBERS]
    assert peers.task("b", response.json()["id"])["args"]["numbers"]["$quorate"] == "document"


@pytest.mark.parametrize(
    ("ending", "field"), [(b',"x"]}}', "args.numbers[800000]"), (b'],"other":1}}', "args.other"), (b",]}}", "")]
)
def test_invalid_large_body_gets_400_with_the_field(peers: LiveCluster, ending: bytes, field: str) -> None:
    body = b'{"handler":"large.double","args":{"numbers":' + json.dumps(NUMBERS).encode()[:-1] + ending
    response = send(peers, "a", "POST", "/v1/tasks", content=body, headers=JSON)
    assert (response.status_code, response.json().get("field", "")) == (400, field), response.text


def test_uploaded_document_that_is_not_json_is_rejected_on_submission(peers: LiveCluster) -> None:
    reference = send(peers, "a", "POST", "/v1/blobs", content=b"[1,", headers=JSON).json()
    response = send(peers, "b", "POST", "/v1/tasks", json={"handler": "large.double", "args": [reference]})
    assert (response.status_code, response.json()["field"]) == (400, "args")


def test_stream_line_with_a_large_argument_is_accepted(peers: LiveCluster) -> None:
    lines = [{"handler": "large.double", "args": [[*range(60_000), last]]} for last in ("x", 1)]
    content, headers = "\n".join(map(json.dumps, lines)), {"Content-Type": "application/x-ndjson"}
    rejected, accepted = map(
        json.loads, send(peers, "a", "POST", "/v1/tasks", content=content, headers=headers).iter_lines()
    )
    assert rejected["field"] == "args.numbers[60000]"
    assert peers.wait_for_task("b", accepted["id"])["result"][-1] == 2


def test_file_is_uploaded_and_its_result_downloaded_through_other_peers(peers: LiveCluster) -> None:
    reference = send(peers, "a", "POST", "/v1/blobs", content=SCAN, headers=BINARY).json()
    request = {"handler": "large.reverse", "args": {"content": reference}}
    task = send(peers, "b", "POST", "/v1/tasks", json=request, headers=WAIT | {"Quorate-Blobs": "link"}).json()
    assert task["result"]["size"] == len(SCAN)
    assert send(peers, "c", "GET", task["result"]["url"]).content == SCAN[::-1]
    assert base64.b64decode(peers.task("c", task["id"])["result"]) == SCAN[::-1]
    assert "5.0 MB" in send(peers, "a", "GET", "/ui/tasks").text
    links = re.findall(r'href="(download\?[^"]+)"', send(peers, "a", "GET", f"/ui/task?id={task['id']}").text)
    assert [send(peers, "a", "GET", f"/ui/{link}").content for link in links] == [SCAN, SCAN[::-1]]


@pytest.mark.parametrize("size_bytes", [3, 100_000])
def test_json_form_of_bytes_does_not_depend_on_their_size(peers: LiveCluster, size_bytes: int) -> None:
    text = base64.b64encode(bytes(size_bytes)).decode()
    tagged = {"$quorate": "bytes", "value": text}
    for handler, value, result in (("large.reverse", text, text), ("builtin.echo", tagged, [tagged])):
        response = send(peers, "a", "POST", "/v1/tasks", json={"handler": handler, "args": [value]}, headers=WAIT)
        assert response.json()["result"] == result


def test_unknown_blob_and_blob_of_another_namespace_are_rejected(peers: LiveCluster) -> None:
    unknown = identify("default", b"never uploaded")
    assert send(peers, "a", "GET", f"/v1/blobs/{unknown}").status_code == 404
    foreign = send(peers, "a", "POST", "/v1/blobs?namespace=bank", content=b"secret", headers=BINARY).json()
    for reference in (foreign, {"$quorate": "blob", "id": unknown}, {"$quorate": "document", "id": unknown}):
        assert (
            send(peers, "a", "POST", "/v1/tasks", json={"handler": "builtin.echo", "args": [reference]}).status_code
            == 400
        )


@pytest.mark.parametrize("size_bytes", [10, 5_000_000])
def test_cli_reads_arguments_from_files_and_writes_the_result(
    peers: LiveCluster, tmp_path: Path, size_bytes: int
) -> None:
    def submit(*words: str) -> bytes:
        command = [*QUORATE_COMMAND, "submit", *words, "--wait"]
        env = peers.environment({"QUORATE_ENDPOINTS": peers.url("a")})
        return subprocess.run(command, cwd=tmp_path, env=env, stdout=subprocess.PIPE, check=True, timeout=90).stdout

    (tmp_path / "scan").write_bytes(SCAN[:size_bytes])
    (tmp_path / "notes.txt").write_text("ä" * (size_bytes // 2))
    (tmp_path / "numbers.json").write_text(json.dumps([1] * (size_bytes // 10)))
    assert submit("large.reverse", "content=@scan", "--binary") == SCAN[:size_bytes][::-1]
    assert submit("large.shout", "text=@notes.txt").decode() == "Ä" * (size_bytes // 2) + "\n"
    assert json.loads(submit("large.double", "numbers=@numbers.json")) == [2] * (size_bytes // 10)


def test_upload_over_a_slow_link_outlasts_the_timeouts_of_client_and_peer(peers: LiveCluster) -> None:
    closing = threading.Event()

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError), source, target:
            while data := source.recv(16_384):
                target.sendall(data)
                closing.wait(len(data) / 100_000)

    def serve(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", peers.http_port["a"]))
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=(listener,), daemon=True).start()
        with quorate.Client([f"127.0.0.1:{listener.getsockname()[1]}"], timeout=4) as client:
            assert client.submit(reverse, SCAN[:800_000]).result() == SCAN[:800_000][::-1]
        closing.set()


def test_upload_moves_to_another_peer_if_the_first_is_frozen(peers: LiveCluster) -> None:
    frozen, other, *_ = sorted(peers.ids, key=lambda peer: peer == peers.leader())
    with quorate.Client([peers.url(frozen), peers.url(other)]) as client:
        peers.signal(frozen, signal.SIGSTOP)
        try:
            assert client.submit(reverse, SCAN * 4).result() == SCAN[::-1] * 4
        finally:
            peers.signal(frozen, signal.SIGCONT)


def test_large_values_are_forwarded_to_another_shard_and_wait_in_the_outbox(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path, {"office": "a", "north": "b"}, MODULES).running() as cluster:
        request = {"handler": "large.double", "args": [NUMBERS], "namespace": "north"}
        response = send(cluster, "a", "POST", "/v1/tasks", json=request, headers=WAIT)
        assert response.json()["result"][-1] == 2 * NUMBERS[-1]
        with quorate.Client([cluster.url("a")]) as client:
            assert client.options(namespace="north").run(reverse, SCAN) == SCAN[::-1]
            cluster.kill("b")
            entry = client.outbox.put(reverse.options(namespace="north").request(SCAN[1:]))
            inline = send(cluster, "a", "POST", "/v1/tasks?accept=local", json={**request, "args": [NUMBERS[1:]]})
            assert (entry.state, inline.status_code) == ("waiting", 202)
            cluster.kill("a")
            cluster.start("a", "b")
            cluster.wait_until_ready()
            number = inline.json()["number"]
            eventually(lambda: client.outbox.get(number).state != "waiting", 60.0, "the outbox has delivered the tasks")
            assert client.task(entry.ids[0], reverse).result() == SCAN[:0:-1]
            assert client.task(inline.json()["ids"][0], double).result()[0] == 2


def test_replay_check_reads_the_large_values_of_a_journal(peers: LiveCluster) -> None:
    with quorate.Client([peers.url("a")]) as client:
        handle = client.submit(reverse_and_receive, SCAN[:100_000])
        eventually(lambda: "page" in str(handle.info().workflow), 60.0, "it waits")
        command = [*QUORATE_COMMAND, "task", "replay", reverse.__module__]
        env = peers.environment({"QUORATE_ENDPOINTS": peers.url("a")})
        assert b"Replayed 1 " in subprocess.run(command, env=env, stdout=subprocess.PIPE, check=True, timeout=90).stdout
        handle.signal(PAGE, SCAN)
        assert handle.result() == SCAN[:100_000] + SCAN
