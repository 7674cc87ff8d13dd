"""Follow the guide that grows a lone peer to three, and check that its tasks survive."""

import re
import subprocess
from pathlib import Path

import pytest

import quorate
from quorate.connections.unix import locate_peer
from tests.live.processes import ROOT, START_TIMEOUT_S
from tests.operations.runbook import run_runbook
from tests.operations.supervised_cluster import SupervisedCluster
from tests.polling import eventually

HANDLERS = """
import quorate

@quorate.task("shop.double")
def double(value: int) -> int:
    return 2 * value

@quorate.workflow("shop.order")
def order() -> int:
    return double(double(1) + quorate.Signal("paid", int).get())
"""
LONE_PEER = "quorate peer --data data/a --module shop.tasks >lone.log 2>&1 & echo $! >quorate.pid; wait; rm quorate.pid"


def write_cluster_file(cluster: SupervisedCluster) -> None:
    """Write the guide's cluster file with local addresses and directories."""
    text = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/operations/growing.md").read_text("utf-8"), re.DOTALL)[0]
    for number, peer in enumerate(cluster.ids, start=1):
        text = text.replace(f"10.0.{number}.10:7101", f"127.0.0.1:{cluster.raft_port[peer]}")
        text = text.replace(f"10.0.{number}.10:8101", f"127.0.0.1:{cluster.http_port[peer]}")
    cluster.file.write_text(text.replace("/var/lib/quorate", "data"))


@pytest.mark.timeout(600)
def test_tasks_of_a_lone_peer_survive_growth_and_the_loss_of_the_first_host(tmp_path: Path) -> None:
    cluster = SupervisedCluster(tmp_path)
    write_cluster_file(cluster)
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/tasks.py").write_text(HANDLERS)
    with subprocess.Popen(["sh", "-c", LONE_PEER], cwd=tmp_path, env=cluster.environment({})):
        try:
            log = tmp_path / "lone.log"
            eventually(lambda: log.exists() and " serving " in log.read_text(), START_TIMEOUT_S, "the peer is ready")
            with quorate.Client([locate_peer(tmp_path / "data/a")], timeout=START_TIMEOUT_S) as client:
                finished, waiting = client.submit("shop.double", 4), client.submit("shop.order")
                delayed = client.options(delay=3_600).submit("shop.double", 5)
                assert finished.result(START_TIMEOUT_S) == 8

            run_runbook("growing", cluster)

            endpoints = [f"https://127.0.0.1:{port}" for port in cluster.http_port.values()]
            token, ca = (tmp_path / "web.token").read_text().strip(), str(tmp_path / "certs/ca.pem")
            with quorate.Client(endpoints, token=token, ca=ca, timeout=START_TIMEOUT_S) as client:
                assert client.cluster().missing_voters == ""
                cluster.systemctl("stop", "a")
                client.signal(waiting.id, "paid", 10)
                assert client.task(waiting.id).result(START_TIMEOUT_S) == 24
                assert (client.task(finished.id).result(), client.task(delayed.id).state) == (8, "scheduled")
                assert (client.count(), client.count(handler="shop.double", state="succeeded")) == (5, 3)
        finally:
            cluster.shut_down()
