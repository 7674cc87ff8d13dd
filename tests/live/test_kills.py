"""Test with real processes and disks that acknowledged tasks survive `kill -9`."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import settings

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually


def kill_count() -> int:
    """Return how many times a test kills and restarts peers. Long-running soak tests use a higher number."""
    return 10 if settings.get_current_profile_name() == "soak" else 2


class Load:
    """Submits tasks through all peers until stopped, and records those acknowledged with 201."""

    def __init__(self, cluster: LiveCluster) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        self.acknowledged: dict[str, str] = {}
        """Task IDs by idempotency key."""
        self._threads = [threading.Thread(target=self._run, args=(n,), daemon=True) for n in range(3)]
        for thread in self._threads:
            thread.start()

    def _run(self, worker: int) -> None:
        for number in itertools.count():
            key = f"{worker}-{number}"
            for peer in itertools.islice(itertools.cycle(self._cluster.ids), number % 3, number % 3 + 60):
                if self._stop.is_set():
                    return
                task = {"handler": "builtin.echo", "args": {"key": key}, "key": key}
                status, response = self._cluster.request(peer, "POST", "/v1/tasks", task, timeout_s=5.0)
                if status == 201:
                    self.acknowledged[key] = response["id"]
                    break

    def wait_for_progress(self, by: int, within_s: float = 60.0) -> None:
        before = len(self.acknowledged)
        eventually(lambda: len(self.acknowledged) >= before + by, within_s, "more submissions are acknowledged")

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(30.0)


def assert_no_task_lost(cluster: LiveCluster, load: Load) -> None:
    """Assert that every peer reports the correct result for every acknowledged task."""
    assert len(set(load.acknowledged.values())) == len(load.acknowledged)
    for peer in cluster.ids:
        response = cluster.wait_for_tasks(peer, load.acknowledged.values())
        for key, task in load.acknowledged.items():
            line = response[task]
            assert line.get("state") == "succeeded", f"{key} was acknowledged; {peer} returned {line}"
            assert line["result"] == {"key": key}


@pytest.mark.timeout(600)
def test_acknowledged_tasks_survive_leader_kills(cluster: LiveCluster) -> None:
    load = Load(cluster)
    for _ in range(kill_count()):
        load.wait_for_progress(by=50)
        leader = cluster.leader()
        assert leader is not None
        cluster.kill(leader)
        load.wait_for_progress(by=20)
        cluster.start(leader)
        cluster.wait_until_ready(leader)
    load.stop()
    assert_no_task_lost(cluster, load)


@pytest.mark.slow  # Each round restarts all peers and needs an election.
@pytest.mark.timeout(600)
def test_acknowledged_tasks_survive_killing_all_peers(cluster: LiveCluster) -> None:
    load = Load(cluster)
    for _ in range(kill_count()):
        load.wait_for_progress(by=50)
        cluster.kill(*cluster.ids)
        cluster.start()
        cluster.wait_until_ready()
    load.stop()
    assert_no_task_lost(cluster, load)


@pytest.mark.slow
def test_peer_without_quorum_returns_503_before_deadline(cluster: LiveCluster) -> None:
    cluster.kill("b", "c")
    task = {"handler": "builtin.noop"}

    def is_rejected() -> bool:
        started = time.monotonic()
        status, response = cluster.request("a", "POST", "/v1/tasks", task, timeout_s=20.0)
        assert time.monotonic() - started < 13.0, "the deadline of a request is 10 s"
        return status == 503 and response["outcome"] == "refused"

    eventually(is_rejected, 60.0, "503 with outcome refused")
    assert cluster.request("a", "GET", "/livez")[0] == 200
    assert cluster.request("a", "GET", "/readyz")[0] == 503


@pytest.mark.slow
def test_shared_and_pipelined_submissions_create_each_task_once_when_the_leader_is_killed(tmp_path: Path) -> None:
    with (
        LiveCluster(tmp_path).running() as cluster,
        quorate.Client([cluster.url(peer) for peer in cluster.ids], timeout=120) as client,
        ThreadPoolExecutor(16) as threads,
    ):
        leader = eventually(cluster.leader, 30.0, "a leader")
        assert leader is not None
        calls = [threads.submit(client.run, "builtin.echo", n) for n in range(600)]
        calls[200].result()
        with quorate.pipeline():
            handles = [client.submit("builtin.echo", n) for n in range(600, 1_200)]
            cluster.kill(leader)
            handles += [client.submit("builtin.echo", n) for n in range(1_200, 1_500)]
        assert [call.result() for call in calls] + quorate.gather(handles) == [[n] for n in range(1_500)]
        assert sorted(task.args for task in client.tasks()) == [[n] for n in range(1_500)]
