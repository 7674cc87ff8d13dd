"""Tests of the command line of the soak test."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.netsim.runner import campaign
from tests.netsim import fake_play
from tests.netsim.soak.cli import main
from tests.quorate.cli.test_netsim import BAD, GOOD, CliResult

Soak = Callable[..., CliResult]


@pytest.fixture
def soak(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Soak:
    monkeypatch.chdir(tmp_path)
    fake_play.install(monkeypatch)
    return lambda *args: CliResult(main(args), *capsys.readouterr())


SOAK = ("--seconds", "0", "--jobs", "1", "--profile", "single", "--commit", "abc", "--crash-states", "0")


def test_soak_command_continues_previous_run_and_reports_unused_fault_types(
    soak: Soak, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: GOOD)
    assert soak(*SOAK).code == 7
    result = soak(*SOAK, "-o", "json")
    assert result.code == 7
    assert "After 2 seeds of commit abc, no simulation has exercised: fault " in result.error
    table = json.loads(result.out)
    assert table == json.loads(Path(".soak/table.json").read_text())
    assert table["next_seed"] == {"single": 2}


def test_soak_stops_at_first_violation_and_saves_scenario(soak: Soak, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: BAD)
    result = soak(*SOAK, "--seconds", "1000")
    assert result.code == 7
    assert "single-0 violated fake_check: a peer was killed" in result.error
    assert "quorate netsim replay netsim-failures/single-0.yaml" in result.error
    assert Path("netsim-failures/single-0.yaml").exists()
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: GOOD)
    again = soak(*SOAK)
    assert again.code == 7
    assert "An earlier soak test of abc found violations: single-0." in again.error


def test_soak_command_reports_remaining_seeds_only_if_a_limit_is_given(
    soak: Soak, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: GOOD)
    unlimited = soak(*SOAK)
    assert "single" in unlimited.out
    assert "remain" not in unlimited.out
    assert "48 seeds remain to reach 50 per profile" in soak(*SOAK, "--seeds", "50").out
    assert "Every profile has reached 3 seeds." in soak(*SOAK, "--seconds", "inf", "--seeds", "3").out
