"""Run the FastAPI example under uvicorn with two worker processes."""

import json
import os
import shutil
import signal
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from quorate.netsim.live.network.ports import free_ports
from tests.live.processes import ROOT, START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

EXAMPLE = ROOT / "examples" / "fastapi_app"
HEALTH_CHECK_S = 60
"""Workers start slowly on a busy host. If one is killed during a check, Uvicorn waits this long to replace it."""


class Server:
    def __init__(self, directory: Path) -> None:
        self.cluster = LiveCluster(directory, "a")
        for name in ("main.py", "cluster.yaml"):
            shutil.copy(EXAMPLE / name, directory)
        (self.port,) = free_ports(1)

    def start(self) -> None:
        command = [sys.executable, "-m", "uvicorn", "main:app", "--workers", "2", "--port", str(self.port)]
        command += ["--timeout-worker-healthcheck", str(HEALTH_CHECK_S)]
        self.cluster.processes.start("uvicorn", command, cwd=self.cluster.directory, env=self.cluster.environment({}))

    def log(self) -> str:
        return self.cluster.log("uvicorn")

    def wait_for_workers(self, started: int) -> None:
        def are_up() -> bool:
            assert self.log().count("Application startup complete") >= started, self.log()
            return True

        eventually(are_up, HEALTH_CHECK_S + START_TIMEOUT_S, f"{started} workers have started")

    def host(self) -> int:
        return int((self.cluster.directory / "data/a/lock").read_text() or 0)

    def request(self, method: str, path: str) -> Any:
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", method=method)
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)

    def submit(self, words: int) -> str:
        return str(self.request("POST", f"/counts?text={'word+' * words}")["id"])

    def result(self, task: str) -> int:
        return int(eventually(lambda: self.request("GET", f"/counts/{task}")["words"], 60, "the task has succeeded"))


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    server = Server(tmp_path)
    server.start()
    try:
        server.wait_for_workers(2)
        yield server
    finally:
        server.cluster.processes.terminate_all(60)
        server.cluster.stop()


def test_guide_shows_the_example_files() -> None:
    guide = (ROOT / "docs/guide/embedded.md").read_text("utf-8")
    assert (EXAMPLE / "main.py").read_text("utf-8") in guide
    assert (EXAMPLE / "cluster.yaml").read_text("utf-8") in guide


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "recycled"])
def test_another_worker_takes_over_the_peer(server: Server, number: int) -> None:
    tasks = {server.submit(words): words for words in range(1, 11)}
    first_host = server.host()

    os.kill(first_host, number)
    eventually(lambda: server.host() not in (0, first_host), 60, "another worker hosts the peer")
    tasks |= {server.submit(words): words for words in range(11, 21)}

    assert {task: server.result(task) for task in tasks} == tasks
    server.wait_for_workers(3)
    assert server.cluster.processes.terminate_all(60)
    assert "Traceback" not in server.log()


@pytest.mark.slow
def test_routes_submit_read_and_cancel_without_a_client(server: Server) -> None:
    task = server.request("POST", "/counts?text=one&delay=3600")["id"]
    assert server.request("GET", f"/counts/{task}")["state"] == "scheduled"
    assert server.request("DELETE", f"/counts/{task}") == {"cancelled": True}
    assert server.request("GET", f"/counts/{task}")["state"] == "cancelled"
