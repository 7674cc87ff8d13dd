"""Tests of `quorate netsim live`, which injects faults into real peer processes of a new or an existing cluster."""

import asyncio
import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.cli import main
from quorate.netsim.live.evidence import DONE, SUBMIT
from quorate.netsim.live.harness import LiveHarness, LiveRunSettings, poll
from quorate.netsim.live.plan import FAMILIES
from quorate.netsim.live.workload import TaskWorkload
from tests.live.processes import ROOT, LiveCluster
from tests.live.shards import ShardedCluster
from tests.netsim.live.shards import run_shards
from tests.netsim.orders.run import run as run_orders
from tests.polling import eventually

SEED = "1"
LIVE = [sys.executable, "-m", "quorate.cli", "netsim", "live"]
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}


def run_live(directory: Path, *options: str, within_s: float = 240.0) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [*LIVE, *options],
        capture_output=True,
        text=True,
        timeout=within_s,
        check=False,
        cwd=directory,
        env={**ENVIRONMENT, "TMPDIR": str(directory)},
    )


def peer_pids(directory: Path) -> list[int]:
    """Return the PIDs of processes whose command line mentions the directory."""
    found = []
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            if entry.name.isdigit() and str(directory).encode() in (entry / "cmdline").read_bytes():
                found.append(int(entry.name))
    return found


def prolong_load(monkeypatch: pytest.MonkeyPatch, is_enough: Callable[[LiveHarness, TaskWorkload], bool]) -> None:
    """Keep the clients and the faults running after their time is up, until a slow machine has done enough too."""
    run_load = LiveHarness.run_load

    async def run_longer(harness: LiveHarness, seconds: float, clients: TaskWorkload, *faults: Any) -> None:
        time_is_up = asyncio.Event()

        async def has_done_enough() -> bool:
            return is_enough(harness, clients)

        async def stop_later() -> None:
            await time_is_up.wait()
            await poll(has_done_enough, 120.0)
            clients.stop()

        prolonged: Any = SimpleNamespace(run=clients.run, stop=time_is_up.set)
        await run_load(harness, seconds, prolonged, stop_later(), *faults)

    monkeypatch.setattr(LiveHarness, "run_load", run_longer)


def count_submissions(clients: TaskWorkload) -> int:
    return sum((request.action, request.outcome) == (SUBMIT, DONE) for request in clients.requests)


@pytest.mark.slow  # 16 s of faults, plus startup and recovery.
@pytest.mark.timeout(300)
def test_cluster_keeps_its_guarantees_under_process_network_and_disk_faults(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    prolong_load(
        monkeypatch, lambda harness, clients: harness.injected.total() >= 6 and count_submissions(clients) > 50
    )
    artifacts, html = tmp_path / "artifacts", tmp_path / "run.html"
    options = ["--seconds", "16", "--seed", SEED, "--rate", "30", "-o", "json"]
    exit_code = main(["netsim", "live", *options, "--keep", str(artifacts), "--html", str(html)])
    output = capsys.readouterr()
    assert exit_code == 0, f"{output.out}\n{output.err}"
    report = json.loads(output.out)
    assert report["passed"]
    assert report["seed"] == int(SEED)
    assert sum(row["injected"] for row in report["faults"]) >= 6
    assert report["requests"]["submit done"] > 50
    checks = {row["check"]: row for row in report["checks"]}
    unexercised = {name for name, row in checks.items() if not row["checked"]}
    assert unexercised <= {
        "corruption_prevents_startup",
        "rejected_submissions_have_no_effect",
        "cancelled_stays_cancelled",
    }, unexercised
    assert checks["client_history_is_linearizable"]["verdict"] == "passed"
    assert "All checks passed" in html.read_text("utf-8")
    assert not peer_pids(tmp_path)
    check_command = [sys.executable, "-m", "quorate.cli", "netsim", "check", str(artifacts / "history.jsonl")]
    checked = subprocess.run(
        [*check_command, "--model", "submissions"], capture_output=True, text=True, check=False, env=ENVIRONMENT
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "settings",
    [
        pytest.param(LiveRunSettings(8.0, 1, 20.0, ("kill", "partition")), marks=pytest.mark.slow, id="short"),
        pytest.param(LiveRunSettings(120.0, 2, 20.0, tuple(FAMILIES)), marks=pytest.mark.soak, id="long"),
    ],
)
def test_two_shards_keep_their_guarantees_and_fail_independently(tmp_path: Path, settings: LiveRunSettings) -> None:
    results = asyncio.run(run_shards(settings, tmp_path / "run"))
    assert [result for result in results if result.violations] == []
    checked = {result.check: result.examined or 0 for result in results}
    assert checked["shards_fail_independently"] > 20
    assert checked["requests_are_forwarded"] > 10
    assert checked["results_belong_to_attempts_that_ran"] > 20
    assert not peer_pids(tmp_path)


@pytest.mark.slow  # Starts real peers.
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_run_cleans_up_processes_and_files(tmp_path: Path, number: signal.Signals) -> None:
    running = subprocess.Popen(
        [*LIVE, "--seconds", "60", "--faults", "freeze", "--seed", SEED],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        cwd=tmp_path,
        env={**ENVIRONMENT, "TMPDIR": str(tmp_path)},
    )
    assert running.stderr is not None
    lines = [next(running.stderr), next(running.stderr)]
    assert "SIGSTOP" in lines[1]
    assert len(peer_pids(tmp_path)) == 3
    running.send_signal(number)
    rest = running.communicate(timeout=30)[1]
    assert running.returncode == 130, rest
    assert not peer_pids(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.soak  # Two partitions of up to 20 s, plus startup and recovery.
@pytest.mark.parametrize("peers", [3, 5])
def test_ledger_of_orders_balances_after_network_partitions(tmp_path: Path, peers: int) -> None:
    settings = LiveRunSettings(40.0, secrets.randbelow(1_000_000), 20.0, ("partition",))
    result = asyncio.run(run_orders(settings, peers, 20.0, tmp_path / "run"))
    assert result.passed, "\n".join(
        [*result.harness.lines, *(text for row in result.verdicts for text in row.violations)]
    )
    checks = {row.check: row.examined or 0 for row in result.verdicts}
    assert checks["ledger_matches_order_amounts"] > 100
    assert checks["offline_runs_are_reported"] > 10
    assert not peer_pids(tmp_path)


@pytest.mark.slow
def test_invalid_options_are_rejected_before_starting_peers(tmp_path: Path) -> None:
    for options, expected in (
        (["--faults", "kill,flood"], "'flood'"),
        (["--faults", ","], "no faults given"),
        (["--peers", "2"], "--peers"),
        (["--keep", str(tmp_path)], "exists"),
    ):
        result = run_live(tmp_path, *options)
        assert result.returncode == 1, options
        assert expected in result.stderr
    assert not list(tmp_path.iterdir())


# --- drills -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def drillable(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path, more="drills: {allowed: true}\n")
    cluster.start()
    try:
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


def list_tasks(cluster: LiveCluster) -> list[Any]:
    status, report = cluster.request("a", "GET", "/v1/tasks?limit=1000")
    assert status == 200, report
    return list(report["tasks"])


@pytest.mark.slow
def test_fault_injection_into_existing_cluster_requires_opt_in(cluster: LiveCluster) -> None:
    result = run_live(cluster.directory, "--cluster", str(cluster.file), "--seconds", "5")
    assert result.returncode == 1
    assert "`drills.allowed: true`" in result.stderr
    assert "was not changed" in result.stderr
    assert list_tasks(cluster) == []


@pytest.mark.slow  # Runs a 10 s drill.
def test_chaos_drill_freezes_peers_and_leaves_cluster_healthy(drillable: LiveCluster) -> None:
    before = {peer: process.pid for peer, process in drillable.processes.items()}
    result = run_live(
        drillable.directory, "--cluster", str(drillable.file), "--seconds", "10", "--seed", "5", "-o", "json"
    )
    assert result.returncode == 0, f"{result.stdout}\n{result.stderr}"
    report = json.loads(result.stdout)
    (row,) = report["faults"]
    assert row["fault"] == "freeze"
    assert row["injected"] >= 1
    assert report["mechanisms"] == "signals to a, b, c"
    assert {check["verdict"] for check in report["checks"]} <= {"passed", "not exercised"}
    assert {peer: process.pid for peer, process in drillable.processes.items()} == before
    assert all(process.poll() is None for process in drillable.processes.values())
    eventually(lambda: all(map(drillable.is_ready, drillable.ids)), 10.0, "all are ready")
    namespaces = {task["namespace"] for task in list_tasks(drillable)}
    assert namespaces == {"drill"}


@pytest.mark.slow
def test_chaos_drill_refuses_to_start_with_forbidden_options_or_on_an_unhealthy_cluster(drillable: LiveCluster) -> None:
    file = str(drillable.file)
    for options, expected in (
        (["--faults", "kill"], "`drills.auto_restart: true`"),
        (["--faults", "partition"], "not available in a drill"),
        (["--keep", "somewhere"], "tests an existing cluster and starts no peers"),
    ):
        result = run_live(drillable.directory, "--cluster", file, *options)
        assert result.returncode == 1
        assert expected in result.stderr, result.stderr
    drillable.kill("c")
    result = run_live(drillable.directory, "--cluster", file, "--seconds", "5")
    assert result.returncode == 1
    assert "peer c" in result.stderr
    assert "The cluster was not changed" in result.stderr
    assert list_tasks(drillable) == []


@pytest.mark.slow  # Runs a 10 s drill.
def test_chaos_drill_on_a_sharded_cluster_tests_the_shard_that_owns_its_namespace(tmp_path: Path) -> None:
    cluster = ShardedCluster(tmp_path, {"office": "a", "drill": "bcd"}, "drills: {allowed: true}\n")
    cluster.start()
    try:
        cluster.wait_until_ready()
        result = run_live(tmp_path, "--cluster", str(cluster.file), "--seconds", "10", "--seed", "5", "-o", "json")
    finally:
        cluster.stop()
    assert result.returncode == 0, f"{result.stdout}\n{result.stderr}"
    assert "tests only shard drill" in result.stderr
    report = json.loads(result.stdout)
    assert report["mechanisms"] == "signals to b, c, d"
    assert report["tasks"] > 0
