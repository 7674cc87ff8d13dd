"""A pause of a whole host, as during the migration of a virtual machine."""

import time
from pathlib import Path

import pytest

from tests.live import gated_handlers
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

PAUSE_S = 9.0
"""Longer than the lease and its grace period together."""
KINDS = ("blocking", "isolated", "awaiting", "computing", "cooperative", "blocking_workflow", "awaiting_workflow")


def test_pause_of_the_host_restarts_no_handler(tmp_path: Path) -> None:
    settings = f"modules: [{gated_handlers.__name__}]\nworkers: {{processes: 1, unresponsive_s: 60}}\n"
    with LiveCluster(tmp_path, "a", settings).running() as cluster:
        tasks = {}
        for kind in KINDS:
            tasks[kind] = cluster.submit("a", getattr(gated_handlers, kind).name, args=[str(tmp_path / kind)])
            eventually((tmp_path / kind).exists, 60, f"{kind} runs")
        attempts = {kind: cluster.task("a", task)["attempt"] for kind, task in tasks.items()}
        cluster.processes.freeze("a")
        time.sleep(PAUSE_S)
        cluster.processes.thaw("a")
        cluster.wait_until_ready()
        cluster.wait_for_task("a", cluster.submit("a", "builtin.sleep", args={"seconds": 1}))
        (tmp_path / "gate").touch()
        ended = {kind: cluster.wait_for_task("a", task) for kind, task in tasks.items()}
    assert {task["state"] for task in ended.values()} == {"succeeded"}
    assert {kind: (tmp_path / kind).read_text() for kind in KINDS} == dict.fromkeys(KINDS, "x")
    assert {kind: task["attempt"] for kind, task in ended.items()} == attempts
