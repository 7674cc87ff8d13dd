"""Run the whole demo on real peers with a small number of orders, while it kills and freezes peers."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

import quorate
from examples.orders.processes import ROOT
from tests.polling import eventually

ORDERS = 400
CHECKS = 24
PEERS = 3
STOPPED = 130


def demo_command(orders: int) -> list[str]:
    return [sys.executable, "-m", "examples.orders", "--orders", str(orders)]


def environment(directory: Path) -> dict[str, str]:
    return {**os.environ, "COLUMNS": "200", "TMPDIR": str(directory)}


def expect_gone(output: str) -> None:
    pids = re.findall(r"\(process (\d+)\)", output)
    assert len(pids) == PEERS
    for pid in pids:
        assert not (Path("/proc") / pid).exists(), f"process {pid} outlived the demo"


# This test is slow because the freeze must outlast the session TTL.
@pytest.mark.slow
@pytest.mark.timeout(200)
def test_demo_passes_audit_and_cleans_up(tmp_path: Path) -> None:
    demo = subprocess.run(
        demo_command(ORDERS),
        cwd=ROOT,
        env=environment(tmp_path),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=180,
        check=False,
    )
    assert demo.returncode == 0, demo.stdout
    assert "The books balance." in demo.stdout
    assert len(re.findall(r"│ ok +│", demo.stdout)) >= CHECKS, demo.stdout
    assert "/ui" in demo.stdout
    assert "make explore" in demo.stdout
    assert "kill -9 of" in demo.stdout
    assert "frozen (SIGSTOP) with" in demo.stdout
    assert list(tmp_path.iterdir()) == []
    expect_gone(demo.stdout)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_demo_stops_its_processes(tmp_path: Path, number: signal.Signals) -> None:
    with subprocess.Popen(
        demo_command(ORDERS),
        cwd=ROOT,
        env=environment(tmp_path),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        # A background test run may ignore SIGINT, and child processes would inherit that.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),  # noqa: PLW1509 -- no threads
    ) as demo:
        assert demo.stdout is not None
        output = ""
        while "submitted" not in output.partition("peer c")[2]:
            line = demo.stdout.readline()
            assert line, output
            output += line
        demo.send_signal(number)
        output += demo.stdout.read()
    assert demo.returncode == STOPPED
    assert "The demo was interrupted" in output
    assert "Traceback" not in output
    expect_gone(output)


@pytest.mark.slow
@pytest.mark.timeout(200)
def test_explore_mode_fills_dashboard_and_stops_on_ctrl_c(tmp_path: Path) -> None:
    with subprocess.Popen(
        [*demo_command(ORDERS), "--explore"],
        cwd=ROOT,
        env=environment(tmp_path),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as demo:
        assert demo.stdout is not None
        output = ""
        try:
            while "Press Ctrl-C" not in output:
                line = demo.stdout.readline()
                assert line, output
                output += line
            (url,) = re.findall(r"Open the dashboard at (\S+)/ui", output)

            def read(path: str) -> str:
                with urlopen(url + path, timeout=30) as response:
                    return str(response.read().decode())

            eventually(lambda: "warehouse.count_stock" in read("/ui/reconciliation"), 60, "the conflict is listed")
            eventually(lambda: "Traceback" in read("/v1/tasks?state=failed&error=KeyError"), 60, "an invoice fails")
            eventually(
                lambda: "orders.void" in read("/ui/tasks?handler=orders.void&state=succeeded").partition("<tbody")[2],
                60,
                "a saga compensates",
            )
            assert "ledger-export" in read("/v1/schedules")
            with quorate.Client([url]) as client, pytest.raises(quorate.ConflictError):
                client.lock("price-list", wait=0).acquire()
        finally:
            demo.send_signal(signal.SIGINT)
            output += demo.stdout.read()
    assert demo.returncode == 0, output
    assert "Traceback" not in output
    assert list(tmp_path.iterdir()) == []
    expect_gone(output)
