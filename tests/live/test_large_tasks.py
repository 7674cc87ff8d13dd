"""Large tasks do not leave a real peer with more memory or disk space than its limits allow."""

import base64
import os
from pathlib import Path

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

MIB = 1024 * 1024
DATA = base64.b64encode(os.urandom(45_000)).decode()
"""This is just small enough to be written to the log and the history, instead of to a blob."""


def run_large_tasks(cluster: LiveCluster, count: int) -> list[str]:
    tasks = [cluster.submit("a", "builtin.echo", args={"data": DATA}, key=f"k{number}") for number in range(count)]
    eventually(lambda: "\nquorate_tasks_live 0.0" in read_metrics(cluster), 60.0, "all tasks have finished")
    return tasks


def read_metrics(cluster: LiveCluster) -> str:
    return str(cluster.request("a", "GET", "/metrics")[1].decode())


def resident_bytes(cluster: LiveCluster) -> int:
    return int(Path(f"/proc/{cluster.processes['a'].pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def disk_bytes(cluster: LiveCluster, *patterns: str) -> int:
    data = cluster.directory / "data" / "a"
    while True:
        try:
            return sum(file.stat().st_size for pattern in patterns for file in data.glob(pattern))
        except FileNotFoundError:  # Compaction has just deleted the file.
            continue


def test_memory_and_log_shrink_after_large_tasks_have_finished(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, "a").running() as cluster:
        idle = resident_bytes(cluster)
        tasks = run_large_tasks(cluster, 1_200)
        eventually(lambda: resident_bytes(cluster) <= 3 * idle, 40.0, "the peer has released its memory")
        eventually(
            lambda: disk_bytes(cluster, "wal-*", "snapshot-*") < 100 * MIB, 40.0, "the log and snapshots have shrunk"
        )
        assert cluster.task("a", tasks[0])["result"] == {"data": DATA}
        dependent = cluster.submit("a", "builtin.echo", args={"first": {"$result": tasks[0]}}, after=[tasks[0]])
        assert cluster.wait_for_task("a", dependent)["result"] == {"first": {"data": DATA}}
        repeated = {"handler": "builtin.echo", "args": {"data": DATA}, "key": "k0"}
        assert cluster.request("a", "POST", "/v1/tasks", repeated)[1]["id"] == tasks[0]


def test_history_drops_its_oldest_tasks_at_the_byte_limit(tmp_path: Path) -> None:
    limit = 16 * MIB
    with LiveCluster(tmp_path, "a", f"limits: {{history_bytes: {limit}}}\n").running() as cluster:
        tasks = run_large_tasks(cluster, 400)
        eventually(lambda: cluster.request("a", "GET", f"/v1/tasks/{tasks[0]}")[0] == 404, 40.0, "it has expired")
        eventually(lambda: disk_bytes(cluster, "history.*") < 1.1 * limit, 40.0, "the history has shrunk")
        pages = [cluster.request("a", "GET", "/v1/tasks?limit=1000")[1]]
        while cursor := pages[-1]["cursor"]:
            pages.append(cluster.request("a", "GET", f"/v1/tasks?limit=1000&cursor={cursor}")[1])
        listed = [task["id"] for page in pages for task in page["tasks"]]
        assert len(set(listed)) == len(listed) > 100
        assert set(tasks[-65:]) <= set(listed) <= set(tasks[-230:])
        assert f'quorate_state_limit_bytes{{kind="history"}} {limit:.7e}' in read_metrics(cluster)
