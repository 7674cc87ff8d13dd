"""A cluster that receives more bulk submissions than it can apply keeps its leader and rejects the excess."""

import http.client
import json
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from quorate import Client
from tests.live.processes import LiveCluster

pytestmark = pytest.mark.slow

BATCH_SIZE = 10_000
NOOP = {"handler": "builtin.noop"}
SLOW_APPLY = """
import time
from quorate.consensus.fsm import StateMachine

apply = StateMachine.apply

def slow_apply(self, index, term, entry):
    before, started = self.last_seq, time.monotonic()
    result = apply(self, index, term, entry)
    time.sleep(max(0.0, started + (self.last_seq - before) * 0.0001 - time.monotonic()))
    return result

StateMachine.apply = slow_apply
"""
"""Makes applying a batch take a second, which exceeds the minimum election timeout, even on a fast and idle host."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path)
    yield cluster
    cluster.kill(*cluster.ids)
    cluster.stop()


def post_batch(cluster: LiveCluster, peer: str, task: object) -> int:
    with closing(http.client.HTTPConnection("127.0.0.1", cluster.http_port[peer], timeout=120)) as connection:
        body = json.dumps({"tasks": [task] * BATCH_SIZE})
        connection.request("POST", "/v1/tasks", body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        content = response.read()
    if response.status == 429:
        assert int(response.headers["Retry-After"]) >= 1
        assert json.loads(content)["outcome"] == "refused"
    return response.status


def flood(cluster: LiveCluster, requests: int, task: object) -> list[int]:
    """Send batches from 16 clients and return their statuses. Check that the cluster stays available meanwhile."""
    term = cluster.view("a")["term"]
    with ThreadPoolExecutor(16) as clients:
        batches = [clients.submit(post_batch, cluster, cluster.ids[n % 3], task) for n in range(requests)]
        small = set()
        while not all(batch.done() for batch in batches):
            small |= {cluster.request(peer, "POST", "/v1/tasks", NOOP)[0] for peer in cluster.ids}
    statuses = [batch.result() for batch in batches]
    assert [cluster.view(peer)["term"] for peer in cluster.ids] == [term] * 3
    assert small == {201}
    assert 201 in statuses
    assert set(statuses) <= {201, 429}
    return statuses


def test_excess_batches_are_rejected_without_an_election(cluster: LiveCluster) -> None:
    for peer in cluster.ids:
        cluster.start_patched(peer, SLOW_APPLY)
    cluster.wait_until_ready()
    statuses = flood(cluster, 15, {**NOOP, "held": True})
    assert 429 in statuses
    assert cluster.request("a", "GET", "/v1/tasks?limit=1")[0] == 200  # A linearizable read updates the replica.
    metrics = cluster.request("a", "GET", "/metrics")[1].decode()
    assert f'quorate_tasks{{queue="default",state="held"}} {statuses.count(201) * BATCH_SIZE}.0' in metrics


@pytest.fixture
def busy_cluster(cluster: LiveCluster) -> Iterator[LiveCluster]:
    """Start a cluster that competes for the CPU with two busy processes."""
    cluster.start()
    cluster.wait_until_ready()
    with ExitStack() as stack:
        for _ in range(2):
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"])).kill)
        yield cluster


@pytest.mark.soak
def test_48_batches_on_a_busy_host_cause_no_election(busy_cluster: LiveCluster) -> None:
    flood(busy_cluster, 48, NOOP)


@pytest.mark.soak
def test_clients_complete_their_batches_on_a_busy_host(busy_cluster: LiveCluster) -> None:
    def submit(_number: int) -> int:
        with Client([busy_cluster.url(peer) for peer in busy_cluster.ids], timeout=120) as client:
            return len(client.submit_many([NOOP] * BATCH_SIZE))

    term = busy_cluster.view("a")["term"]
    with ThreadPoolExecutor(16) as clients:
        assert list(clients.map(submit, range(16))) == [BATCH_SIZE] * 16
    assert busy_cluster.view("a")["term"] == term
