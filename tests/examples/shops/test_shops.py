"""The shops example passes on real peers, and each of its checks can fail."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from examples.shops import __main__ as example
from examples.shops.checks import Evidence, ShopEvidence, check
from examples.shops.network import Wan

ROOT = Path(__file__).resolve().parents[3]
CLAIMS = 8


def good_evidence() -> Evidence:
    orders = ["before", "cut", "killed"]
    shop = ShopEvidence(["cut", "killed"], ["killed"], {"before": 1, "cut": 4, "killed": 9}, rejects_stale_token=True)
    return Evidence({"north": shop}, ["before"], orders, dict.fromkeys(orders, 1))


@pytest.mark.parametrize(
    ("damage", "claim"),
    [
        (lambda evidence: evidence.shops["north"].after_kill.clear(), "kept taking orders"),
        (lambda evidence: evidence.shops["north"].during_cut.append("unrecorded"), "kept taking orders"),
        (lambda evidence: evidence.shops["north"].ledger.update(killed=4), "increasing fencing tokens"),
        (lambda evidence: setattr(evidence.shops["north"], "rejects_stale_token", False), "stale fencing token"),
        (lambda evidence: evidence.before_healing.append("cut"), "the cut was real"),
        (lambda evidence: evidence.tasks.remove("cut"), "exactly once"),
        (lambda evidence: evidence.tasks.append("cut"), "exactly once"),
        (lambda evidence: evidence.bookings.pop("cut"), "exactly once"),
        (lambda evidence: evidence.bookings.update(cut=2), "exactly once"),
    ],
)
def test_damaged_evidence_fails_exactly_one_check(damage: Callable[[Evidence], object], claim: str) -> None:
    evidence = good_evidence()
    assert all(holds for holds, _ in check(evidence))
    damage(evidence)
    (failed,) = [text for holds, text in check(evidence) if not holds]
    assert claim in failed


@pytest.mark.slow  # Starts nine peer processes.
@pytest.mark.timeout(300)
def test_head_office_has_every_order_once_after_wan_cut_and_leader_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    command = [sys.executable, "-m", "examples.shops"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=280, check=False)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout
    assert sum(line.startswith("ok ") for line in result.stdout.splitlines()) == CLAIMS
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow  # Starts nine peer processes.
@pytest.mark.timeout(300)
def test_example_fails_if_the_wan_is_not_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(Wan, "cut", lambda _wan: None)
    assert example.main() == 1
    (failed,) = [line for line in capsys.readouterr().out.splitlines() if line.startswith("FAILED")]
    assert "the cut was real" in failed
