"""Tests of the default placement and of rolling deploys, with real peer processes."""

import os
import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

OLD = """
import asyncio
import quorate

@quorate.task("shop.wait")
async def wait():
    await asyncio.sleep(600)

@quorate.task("shop.mail")
def mail(to):
    return "old"

@quorate.task("shop.rename")
def rename(before):
    return "old"

@quorate.task("shop.retype")
def retype(value: int):
    return "old"

@quorate.task("shop.stage")
def stage():
    return [quorate.current().submit(rename, before=number).id for number in range(12)]
"""
NEW = """
import quorate

@quorate.task("shop.mail")
def mail(to, language="en"):
    return "new"

@quorate.task("shop.rename")
def rename(after):
    return "new"

@quorate.task("shop.retype")
def retype(value: list[int]):
    return "new"
"""


def start(cluster: LiveCluster, peer: str, source: str) -> None:
    """Start a peer with its own copy of the handler module."""
    directory = cluster.directory / f"code-{len(list(cluster.directory.glob('code-*')))}"
    directory.mkdir()
    (directory / "shop_tasks.py").write_text(source)
    environment = cluster.environment({"PYTHONPATH": os.pathsep.join((str(ROOT), str(directory)))})
    cluster.processes.start(peer, cluster.command(peer), cwd=Path("/"), env=environment)


def stop(cluster: LiveCluster, peer: str) -> None:
    cluster.signal(peer, signal.SIGTERM)
    cluster.wait_for_exit(peer)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    live = LiveCluster(tmp_path, more="modules: [shop_tasks]\n")
    try:
        for peer in live.ids:
            start(live, peer, OLD)
        live.wait_until_ready()
        yield live
    finally:
        live.stop()


def run(cluster: LiveCluster, via: str, handler: str, args: Any) -> Any:
    task = cluster.wait_for_task(via, cluster.submit(via, handler, args=args))
    assert task["state"] == "succeeded", task["error"]
    return task


def test_default_placement_keeps_short_tasks_and_spreads_long_ones(cluster: LiveCluster) -> None:
    def peers_of(count: int, seconds: float) -> Counter[str]:
        return Counter(run(cluster, "a", "builtin.sleep", {"seconds": seconds})["peer"] for _ in range(count))

    def spreads_burst_after_short_tasks() -> bool:
        eventually(lambda: peers_of(10, 0).keys() == {"a"}, 30.0, "short tasks stay")
        requests = [{"handler": "builtin.sleep", "args": {"seconds": 2}}] * 12
        with quorate.Client(cluster.url("a")) as client:
            tasks = [handle.id for handle in client.submit_many(requests)]
        concurrent = Counter(cluster.wait_for_task("a", task)["peer"] for task in tasks)
        return min(concurrent[peer] for peer in cluster.ids) >= 2

    eventually(lambda: peers_of(3, 0.05).keys() == set("abc"), 30.0, "long tasks are spread")
    # On a busy host, a peer may count as distant until it has measured several round trips.
    eventually(spreads_burst_after_short_tasks, 60.0, "a burst of long tasks is spread")


def test_async_backlog_fills_the_async_slots_and_leaves_the_threads_to_sync_tasks(cluster: LiveCluster) -> None:
    status, _ = cluster.request("a", "POST", "/v1/tasks", {"tasks": [{"handler": "shop.wait"}] * 3_100})
    assert status == 201

    def running() -> list[int]:
        return [member["running"] for member in cluster.view("a")["peers"]]

    eventually(lambda: running() == [1_000] * 3, 60.0, "every peer runs 1,000 async attempts")
    assert [run(cluster, via, "shop.mail", [1])["result"] for via in cluster.ids] == ["old"] * 3


def test_task_claimed_for_a_frozen_peer_is_not_lost_with_its_lease(cluster: LiveCluster) -> None:
    leader = cluster.leader()
    assert leader is not None
    frozen = next(peer for peer in cluster.ids if peer != leader)
    cluster.signal(frozen, signal.SIGSTOP)
    try:
        tasks = [run(cluster, leader, "shop.mail", [number]) for number in range(6)]
    finally:
        cluster.signal(frozen, signal.SIGCONT)
    assert [task["attempt"] for task in tasks] == [1] * 6


def test_rolling_deploy_sends_each_task_to_a_peer_that_accepts_its_arguments(cluster: LiveCluster) -> None:
    stop(cluster, "c")
    start(cluster, "c", NEW)
    cluster.wait_until_ready("c")
    cases = [
        ("shop.mail", {"to": 1, "language": "de"}, "new"),
        ("shop.mail", [1, "de"], "new"),
        ("shop.rename", {"after": 1}, "new"),
        ("shop.rename", {"before": 1}, "old"),
        ("shop.retype", {"value": [1]}, "new"),
        ("shop.retype", {"value": 1}, "old"),
    ]
    for via in cluster.ids:
        for handler, args, expected in cases:
            tasks = [cluster.submit(via, handler, args=args) for _ in range(6)]
            assert [cluster.wait_for_task(via, task)["result"] for task in tasks] == [expected] * 6
        status, problem = cluster.request(via, "POST", "/v1/tasks", {"handler": "shop.rename", "args": {"other": 1}})
        assert (status, problem["outcome"]) == (400, "refused")
    staged = run(cluster, "c", "shop.stage", {})["result"]
    assert [cluster.wait_for_task("c", task)["result"] for task in staged] == ["old"] * 12

    stop(cluster, "c")
    waiting = cluster.submit("a", "shop.mail", args={"to": 1, "language": "de"})
    assert run(cluster, "a", "shop.mail", {"to": 1})["result"] == "old"
    _, why = cluster.request("a", "GET", f"/v1/tasks/{waiting}/why")
    assert why["reason"] == "no_suitable_peer"
    assert "shop.mail does not accept the arguments: no parameter 'language'" in str(why)
    start(cluster, "c", NEW)
    assert cluster.wait_for_task("a", waiting, 60.0)["result"] == "new"
