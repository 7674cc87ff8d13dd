"""Tests for priorities, expiry and declared options on real peers."""

import json
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

HANDLERS = """
import os, time
import quorate

@quorate.task("mine.record")
def record(label):
    with open(os.environ["EFFECTS"], "a") as order:
        order.write(label)
    time.sleep(0.02)

@quorate.task("mine.block")
def block():
    while not os.path.exists(os.environ["EFFECTS"] + ".go"):
        time.sleep(0.01)

@quorate.task("mine.limited", throttle={"starts": 1, "per": 3600}, labels={"team": "mail"})
def limited():
    pass
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[LiveCluster]:
    (tmp_path / "mine.py").write_text(HANDLERS)
    cluster = LiveCluster(tmp_path, "a", "modules: [mine]\nworkers: {min: 1, max: 1}\n")
    with cluster.running({"EFFECTS": str(tmp_path / "order")}):
        yield cluster


def test_urgent_tasks_overtake_an_old_backlog_that_keeps_a_share(site: LiveCluster) -> None:
    with quorate.Client([site.url("a")]) as client:
        client.pause("cluster")
        backlog = client.submit_many({"handler": "mine.record", "args": ["."]} for _ in range(30))
        why = f"/v1/tasks/{backlog[0].id}/why"
        eventually(lambda: site.request("a", "GET", why)[1]["position"]["waiting_s"] > 11, 60)
        urgent = client.submit_many({"handler": "mine.record", "args": ["!"], "priority": 1} for _ in range(100))
        client.resume("cluster")
        quorate.gather([*backlog, *urgent], timeout=60)
    order = (site.directory / "order").read_text()
    assert order[0] == "!"
    assert 3 <= order[: order.rindex("!")].count(".") <= 20


def test_task_expires_behind_a_busy_worker_instead_of_being_prefetched(site: LiveCluster) -> None:
    with quorate.Client([site.url("a")]) as client:
        quorate.gather(client.submit_many({"handler": "builtin.noop"} for _ in range(200)), timeout=60)
        blocker = client.submit("mine.block")
        late = client.options(expires=timedelta(seconds=1)).submit("builtin.noop")
        with pytest.raises(quorate.TaskCancelledError, match="expired"):
            late.result(30)
        (site.directory / "order.go").touch()
        blocker.result(30)
        assert client.options(expires=60).run("builtin.noop") is None


def test_declared_throttle_holds_for_the_cli(site: LiveCluster) -> None:
    site.wait_for_task("a", site.submit("a", "mine.limited"))
    argv = ["--endpoints", site.url("a"), "-o", "json", "submit", "mine.limited", "--expires", "600"]
    task = json.loads(
        subprocess.run([sys.executable, "-m", "quorate.cli", *argv], capture_output=True, check=True).stdout
    )
    assert (task["state"], task["reason"], task["labels"]) == ("ready", "throttled", {"team": "mail"})
    assert task["expires"]


def test_debounced_task_runs_with_the_latest_arguments_from_any_client(site: LiveCluster) -> None:
    with quorate.Client([site.url("a")]) as client:
        first = client.options(unique_key="u", debounce=timedelta(hours=1)).submit("mine.record", label="old")
        argv = ["--endpoints", site.url("a"), "submit", "mine.record", "label=new", "--unique-key", "u"]
        command = [sys.executable, "-m", "quorate.cli", *argv, "--debounce", "0.1", "--debounce-max", "60"]
        assert subprocess.run(command, capture_output=True, check=True, text=True).stdout.strip() == first.id
        first.result(30)
    assert (site.directory / "order").read_text() == "new"
