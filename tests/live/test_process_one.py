"""Signals to commands that run as process 1, for which the kernel discards every signal that has no handler."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from quorate.platforms.launcher import QUORATE_COMMAND, list_descendants
from tests.live import gated_handlers
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

UNSHARE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
SCRIPT = (str(Path(sys.executable).with_name("quorate")),)
HANGING_MODULE = "import time\nprint('hanging', flush=True)\nwhile True: time.sleep(0.05)\n"
TERMINATED = 128 + signal.SIGTERM


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    if not shutil.which("unshare") or subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create a PID namespace")
    cluster = LiveCluster(tmp_path, "a", f"modules: [{gated_handlers.__name__}]\ntimeouts: {{shutdown_s: 600}}\n")
    with cluster.processes:
        yield cluster


def start(cluster: LiveCluster, command: Sequence[str], until_logged: str) -> int:
    """Run a command as process 1 until it has logged a text, and return its ID outside the namespace."""
    env = cluster.environment({"PYTHONPATH": f"{cluster.directory}{os.pathsep}{ROOT}"})
    parent = cluster.processes.start("a", [*UNSHARE, *command], cwd="/", env=env)
    eventually(lambda: until_logged in cluster.log("a"), 60, f"the log has {until_logged!r}")
    return list_descendants(parent.pid, recursive=False)[0]


@pytest.mark.parametrize(
    ("program", "module"), [(SCRIPT, "msgspec"), (QUORATE_COMMAND, "msgspec"), (SCRIPT, "click"), (SCRIPT, "uvloop")]
)
def test_sigterm_ends_a_peer_during_its_imports(cluster: LiveCluster, program: Sequence[str], module: str) -> None:
    (cluster.directory / f"{module}.py").write_text(HANGING_MODULE)
    os.kill(start(cluster, [*program, "peer", str(cluster.file), "a"], "hanging"), signal.SIGTERM)
    assert cluster.wait_for_exit("a") == TERMINATED


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_a_peer_that_waits_for_its_worker(cluster: LiveCluster, number: int) -> None:
    (cluster.directory / "application.py").write_text(HANGING_MODULE)
    cluster.write_file("modules: [application]\n")
    os.kill(start(cluster, cluster.command("a"), "hanging"), number)
    assert cluster.wait_for_exit("a") == 0


def test_sigint_ends_a_draining_peer(cluster: LiveCluster) -> None:
    pid = start(cluster, cluster.command("a"), "started")
    cluster.wait_until_ready()
    cluster.submit("a", gated_handlers.blocking.name, args=[str(cluster.directory / "starts")])
    eventually((cluster.directory / "starts").exists, 60, "the handler runs")
    os.kill(pid, signal.SIGTERM)
    eventually(lambda: "stopping" in cluster.log("a"), 60, "the peer drains")
    os.kill(pid, signal.SIGINT)
    assert cluster.wait_for_exit("a") == 128 + signal.SIGINT


def test_importing_quorate_leaves_the_signals_of_an_application_alone(cluster: LiveCluster) -> None:
    program = "import quorate, signal; assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL"
    subprocess.run([*UNSHARE, sys.executable, "-c", program], env=cluster.environment({}), check=True)
