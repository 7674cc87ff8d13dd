"""`quorate standby` against three real peers."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0
PRINT_FENCE_AND_SLEEP = "import os, time; print(os.environ['QUORATE_FENCE'], flush=True); time.sleep(600)"
LOG_TIME_UNTIL_KILLED = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
with open(os.path.join(sys.argv[1], os.environ["QUORATE_FENCE"]), "w") as log:
    while True:
        print(time.monotonic(), file=log, flush=True)
        time.sleep(0.005)
"""


class Candidates:
    def __init__(self, cluster: LiveCluster) -> None:
        self.endpoints = ",".join(f"127.0.0.1:{port}" for port in cluster.http_port.values())
        self._environment = {**os.environ, "QUORATE_ENDPOINTS": self.endpoints}
        self._started: list[subprocess.Popen[str]] = []

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "quorate.cli", "standby", *arguments]
        candidate = subprocess.Popen(
            command, cwd=ROOT, env=self._environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        self._started.append(candidate)
        return candidate

    @property
    def election_state(self) -> tuple[int, int]:
        """The active instance's fencing token (0 if there is none) and the number of standbys."""
        with quorate.Client(self.endpoints) as client:
            info = client.election("billing/invoices").info()
        return info.leader.fence or 0 if info.leader else 0, info.waiting

    def status(self) -> list[dict[str, object]]:
        process = self.start("billing", "invoices", "--status", "-o", "json")
        output, _ = process.communicate(timeout=TIMEOUT_S)
        return list(json.loads(output))

    def close(self) -> None:
        for candidate in self._started:
            candidate.kill()
            candidate.communicate()


@pytest.fixture
def candidates(shared: LiveCluster) -> Iterator[Candidates]:
    candidates = Candidates(shared)
    yield candidates
    candidates.close()


def test_standby_takes_over_when_active_instance_is_killed(candidates: Candidates, tmp_path: Path) -> None:
    file = tmp_path / "standby.yaml"
    file.write_text("group_id: billing\ntask_id: invoices\nliveness_check_interval: 2\n")
    started = [
        candidates.start("--settings", str(file), "--", sys.executable, "-c", PRINT_FENCE_AND_SLEEP) for _ in range(3)
    ]
    eventually(
        lambda: candidates.election_state[0] and candidates.election_state[1] == 2,
        TIMEOUT_S,
        "one active instance and two standbys",
    )
    active, *waiting = candidates.status()
    assert [active["state"], *(candidate["state"] for candidate in waiting)] == ["active", "waiting", "waiting"]
    active_process = next(candidate for candidate in started if f":{candidate.pid} " in str(active["candidate"]))
    assert active_process.stdout is not None
    # On a busy host, this process may already have been active more than once.
    assert str(active["fence"]) in (line.strip() for line in active_process.stdout)
    active_process.kill()
    eventually(lambda: candidates.election_state[0] > int(str(active["fence"])), TIMEOUT_S, "a standby takes over")
    assert candidates.status()[0]["candidate"] in {candidate["candidate"] for candidate in waiting}


def start_pair(candidates: Candidates, logs: Path, interval_s: int) -> subprocess.Popen[str]:
    """Start two instances whose commands log the time into `logs`, and return the active one."""
    logs.mkdir()
    options = ("billing", "invoices", "--liveness-check-interval", str(interval_s))
    command = ("--", sys.executable, "-S", "-c", LOG_TIME_UNTIL_KILLED, str(logs))
    eventually(lambda: candidates.election_state == (0, 0), TIMEOUT_S, "the end of earlier instances")
    active = candidates.start(*options, *command)
    eventually(lambda: read_logs(logs), TIMEOUT_S, "an active instance")
    candidates.start(*options, *command)
    eventually(lambda: candidates.election_state[1], TIMEOUT_S, "a standby")
    return active


def read_logs(logs: Path) -> list[list[float]]:
    """Return the times at which each command ran, in the order of the fencing tokens."""
    files = sorted(logs.iterdir(), key=lambda file: int(file.name))
    return [times for file in files if (times := [float(line) for line in file.read_text().split("\n")[:-1]])]


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_forced_failover_never_runs_two_commands(candidates: Candidates, tmp_path: Path, is_cut_off: bool) -> None:
    logs = tmp_path / "logs"
    active = start_pair(candidates, logs, 5)
    if is_cut_off:
        active.send_signal(signal.SIGSTOP)  # The command keeps running, but its supervisor hears nothing.
    with quorate.Client(candidates.endpoints) as client:
        assert client.election("billing/invoices").force_release("drill")
    eventually(lambda: len(read_logs(logs)) > 1, TIMEOUT_S, "the takeover")
    old, new, *_ = read_logs(logs)
    assert old[-1] < new[0]


def test_election_does_not_postpone_takeover(tmp_path: Path) -> None:
    logs, interval_s = tmp_path / "logs", 12
    with LiveCluster(tmp_path).running() as cluster, closing(Candidates(cluster)) as candidates:
        start_pair(candidates, logs, interval_s).kill()
        killed_at = time.monotonic()
        eventually(lambda: time.monotonic() > killed_at + 0.6 * interval_s, TIMEOUT_S, "most of the interval")
        cluster.kill(eventually(lambda: cluster.leader() or "", TIMEOUT_S, "a leader"))
        eventually(lambda: len(read_logs(logs)) > 1, TIMEOUT_S, "the takeover")
        assert read_logs(logs)[1][0] - killed_at < 1.4 * interval_s  # Restarting the lease would take 1.6 intervals.


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["billing", "invoices", "--", "sh", "-c", "exit 9"], 9, ""),
        (["billing", "invoices"], 1, "Put it after `--`"),
        (["billing", "--", "true"], 1, "task_id: required key is missing"),
        (["billing", "invoices", "--liveness-check-interval", "1", "--", "true"], 1, "expected 2 to"),
        (["billing", "invoices", "--grace", "60", "--", "true"], 1, "--grace"),
        (["billing", "unused", "--status"], 3, "No instances are running for billing/unused"),
    ],
)
def test_standby_command_exits_with_expected_code_and_error_message(
    candidates: Candidates, arguments: list[str], code: int, message: str
) -> None:
    candidate = candidates.start(*arguments)
    _, errors = candidate.communicate(timeout=TIMEOUT_S)
    assert message in errors
    assert candidate.returncode == code, errors
