"""Tests for channels between the real clients and real peers."""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from quorate import AsyncClient, Client
from quorate.netsim.live.harness import LiveRunSettings
from quorate.netsim.live.network.ports import free_ports
from tests.live.channel_chaos import run_chaos, serve_nginx
from tests.live.processes import LiveCluster

pytestmark = pytest.mark.slow

GEVENT_PROGRAM = """
import sys, quorate
client = quorate.Client(sys.argv[1])

def call(n):
    return client.submit("builtin.echo", n).result()

def count_idle():
    return sum(len(state.idle) for state in client._core.transport.channels._endpoints.values())

assert [call(n) for n in range(3)] and count_idle() == 1

from gevent import monkey
monkey.patch_all(ssl=False)
import gevent, os

jobs = [gevent.spawn(lambda n=n: [call(n) for _ in range(5)]) for n in range(12)]
assert [job.get() for job in jobs] == [[[n]] * 5 for n in range(12)]
assert [call(n) for n in range(3)] and count_idle()

held = client.options(held=True).submit("builtin.echo", "late")
with gevent.Timeout(0.05, False):
    held.result()
    raise AssertionError("the wait has blocked the hub")
client.ready(held.id)
assert held.result() == ["late"]

assert [call(n) for n in range(3)] and count_idle()
child = os.fork()
assert [call(child + n) for n in range(10)] == [[child + n] for n in range(10)]
if child == 0:
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
client.close()
"""


def count_requests(cluster: LiveCluster, operation: str) -> float:
    texts = [cluster.request(peer, "GET", "/metrics")[1] or b"" for peer in cluster.ids]
    pattern = rf'^quorate_http_requests_total{{operation="{operation}".*}} (\S+)$'
    return sum(map(float, re.findall(pattern, b"".join(texts).decode(), re.MULTILINE)))


def test_gevent_and_fork_after_a_channel_was_opened(shared: LiveCluster) -> None:
    command = [sys.executable, "-c", GEVENT_PROGRAM, shared.url("a")]
    ended = subprocess.run(
        command, capture_output=True, text=True, timeout=120, env=shared.environment({}), check=False
    )
    assert (ended.returncode, ended.stderr) == (0, "")


def test_threads_with_small_and_large_values_get_their_own_results(shared: LiveCluster) -> None:
    values = [str(n) * (1, 50_000, 1, 1, 300_000)[n % 5] for n in range(10)] * 6
    with Client(shared.url("b")) as client, ThreadPoolExecutor(12) as threads:
        results = threads.map(lambda value: client.submit("builtin.echo", value).result(), values)
        assert list(results) == [[value] for value in values]


def test_no_task_is_lost_or_repeated_when_the_leader_freezes_and_dies(cluster: LiveCluster) -> None:
    leader = cluster.leader() or "a"
    endpoints = [cluster.url(peer) for peer in sorted(cluster.ids, key=leader.__ne__)]

    async def submit_async() -> list[object]:
        async with AsyncClient(endpoints) as client:
            return [await (await client.submit("builtin.echo", n)).result() for n in range(60)]

    with Client(endpoints) as client, ThreadPoolExecutor(1) as threads:
        handles = [client.submit("builtin.echo", n) for n in range(30)]
        assert count_requests(cluster, "channel") >= 1
        other = threads.submit(asyncio.run, submit_async())
        cluster.signal(leader, signal.SIGSTOP)
        handles += [client.submit("builtin.echo", n) for n in range(30, 60)]
        cluster.kill(leader)
        assert [handle.result() for handle in handles] == other.result() == [[n] for n in range(60)]
        assert len(list(client.tasks())) == 120


@pytest.fixture
def nginx() -> str:
    program = os.environ.get("QUORATE_TEST_NGINX") or shutil.which("nginx")
    if not program:
        pytest.skip("nginx is not installed; `.ci/run` installs it")
    return program


def test_documented_nginx_configuration_preserves_encoded_names(nginx: str, shared: LiveCluster) -> None:
    page = (Path(__file__).parents[2] / "docs" / "reference" / "client.md").read_text("utf-8")
    (location,) = re.findall(r"^    location /quorate/ \{.*?^    \}", page, re.DOTALL | re.MULTILINE)
    (port,) = free_ports(1)
    upstream = f"upstream quorate {{ server {shared.url('a').removeprefix('http://')}; }}"
    with (
        serve_nginx(nginx, f"{upstream} server {{ listen 127.0.0.1:{port}; {location} }}"),
        Client(f"http://127.0.0.1:{port}/quorate") as proxied,
        Client(shared.url("a")) as direct,
    ):
        proxied.kv.put("invoices:2027", 1)
        assert direct.kv.get("invoices:2027").value == 1
        with proxied.lock("invoices/2027"):
            assert direct.lock("invoices/2027").info().holders


def test_chaos_behind_nginx_that_drops_idle_channels(
    nginx: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    result, responses = run_chaos(LiveRunSettings(10.0, 1, 20.0, ["kill", "freeze"]), nginx)
    assert [violation for verdict in result.verdicts for violation in verdict.violations] == []
    assert responses["channel"] > 0
