"""`quorate standby` against three real peers."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0
PRINT_FENCE_AND_SLEEP = "import os, time; print(os.environ['QUORATE_FENCE'], flush=True); time.sleep(600)"


class Candidates:
    def __init__(self, cluster: LiveCluster) -> None:
        endpoints = ",".join(f"127.0.0.1:{port}" for port in cluster.http_port.values())
        self._environment = {**os.environ, "QUORATE_ENDPOINTS": endpoints}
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
        with quorate.Client(self._environment["QUORATE_ENDPOINTS"]) as client:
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


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["billing", "invoices", "--", "sh", "-c", "exit 9"], 9, ""),
        (["billing", "invoices"], 1, "Put it after `--`"),
        (["billing", "--", "true"], 1, "task_id: got nothing"),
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
