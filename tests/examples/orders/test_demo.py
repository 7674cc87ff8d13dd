"""Run the shop's own tests, and the whole demo on real peers with a small number of orders."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import psutil
import pytest

import quorate
from examples.orders.deployment import ROOT
from tests.polling import eventually

pytestmark = pytest.mark.slow


def demo_command(*options: str) -> list[str]:
    return [sys.executable, "-m", "examples.orders", "--orders", "600", *options]


@contextmanager
def start_demo(directory: Path, *options: str) -> Iterator[subprocess.Popen[str]]:
    """Start the demo, and check afterwards that its peers have stopped."""
    environment = {**os.environ, "TMPDIR": str(directory)}
    with subprocess.Popen(
        demo_command(*options), cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as demo:
        try:
            yield demo
        finally:
            demo.kill()
    commands = (" ".join(process.info["cmdline"] or ()) for process in psutil.process_iter(["cmdline"]))
    assert [command for command in commands if f"peer {directory}/" in command] == []


def read_output(demo: subprocess.Popen[str], until: str = "") -> str:
    assert demo.stdout is not None
    output = ""
    for line in demo.stdout:
        output += line
        if until and until in line:
            return output
    assert not until, output
    demo.wait()
    return output


def test_demo_passes_audit_and_cleans_up(tmp_path: Path) -> None:
    with start_demo(tmp_path) as demo:
        output = read_output(demo)
    assert demo.returncode == 0, output
    for expected in ("/ui", "Fault 1", "kill -9", "SIGSTOP", "] 600 of 600 orders", "The books balance."):
        assert expected in output
    assert "no errors logged" not in output
    assert "\x1b" not in output
    assert len(output.splitlines()) <= 30, output
    assert list(tmp_path.iterdir()) == []


def test_audit_detects_double_charges_when_bank_ignores_idempotency_keys(tmp_path: Path) -> None:
    with start_demo(tmp_path, "--no-key-check") as demo:
        output = read_output(demo)
    assert demo.returncode == 1, output
    assert re.search(r"payments made once .*\n.*'bank\.\w+'.*: found [2-9], expected 1", output), output
    assert "The books balance." not in output


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_demo_stops_its_processes(tmp_path: Path, number: signal.Signals) -> None:
    with start_demo(tmp_path) as demo:
        read_output(demo, until="Fault 1")
        demo.send_signal(number)
        output = read_output(demo)
    assert demo.returncode == 130, output
    assert "The demo was interrupted" in output
    assert "Traceback" not in output


def test_explore_mode_fills_dashboard_and_stops_on_ctrl_c(tmp_path: Path) -> None:
    with start_demo(tmp_path, "--explore") as demo:
        (url,) = re.findall(r"Open the dashboard at (\S+)/ui", read_output(demo, until="Press Ctrl-C"))

        def read(path: str) -> str:
            with urlopen(url + path, timeout=30) as response:
                return str(response.read().decode())

        eventually(lambda: "warehouse.count_stock" in read("/ui/reconciliation"), 60, "the conflict is listed")
        eventually(lambda: "Traceback" in read("/v1/tasks?state=failed&error=KeyError"), 60, "an invoice fails")
        eventually(lambda: "orders.void" in read("/v1/tasks?handler=orders.void"), 60, "a sale is undone")
        assert "export_ledger" in read("/v1/schedules")
        with quorate.Client([url]) as client, pytest.raises(quorate.ConflictError):
            client.lock("price-list", wait=0).acquire()
        demo.send_signal(signal.SIGINT)
        output = read_output(demo)
    assert demo.returncode == 0, output
    assert "Traceback" not in output
    assert list(tmp_path.iterdir()) == []


@pytest.mark.timeout(600)
def test_shop_passes_its_tests_on_a_simulated_cluster() -> None:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "examples/orders"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert result.returncode == 0, result.stdout
