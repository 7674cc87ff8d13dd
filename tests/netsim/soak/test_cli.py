"""Tests of the soak test."""

from collections.abc import Callable
from itertools import islice
from pathlib import Path

import pytest

from quorate.netsim.runner import campaign
from quorate.netsim.runner.profiles import PROFILES
from tests.netsim import fake_play
from tests.netsim.soak.cli import main
from tests.netsim.soak.jobs import SCENARIOS_DIR, generate_jobs
from tests.quorate.cli.test_netsim import BAD, GOOD, CliResult

Soak = Callable[..., CliResult]


@pytest.fixture
def soak(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Soak:
    monkeypatch.chdir(tmp_path)
    fake_play.install(monkeypatch)
    return lambda *args: CliResult(main(args), *capsys.readouterr())


SOAK = ("--seconds", "0", "--jobs", "1", "--profile", "single", "--crash-states", "0")


def test_each_soak_starts_at_a_new_seed_and_reports_unused_fault_types(
    soak: Soak, monkeypatch: pytest.MonkeyPatch
) -> None:
    seeds: list[int] = []

    def generate(seed: int, _profile: object) -> object:
        seeds.append(seed)
        return GOOD

    monkeypatch.setattr(campaign, "generate_scenario", generate)
    for _ in range(2):
        result = soak(*SOAK)
        assert result.code == 7
        assert f"Starting at seed {seeds[-1]}." in result.error
        assert "No simulation has exercised: fault " in result.error
    assert len(set(seeds)) == 2


def test_soak_stops_at_first_violation_and_saves_scenario(soak: Soak, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda seed, _profile: BAD if seed >= 5 else GOOD)
    result = soak(*SOAK, "--seconds", "1000", "--from", "3")
    assert result.code == 7
    assert "single-5 violated fake_check: a peer was killed" in result.error
    assert "quorate netsim replay netsim-failures/single-5.yaml" in result.error
    assert Path("netsim-failures/single-5.yaml").exists()


def test_soak_runs_every_scenario_file_with_a_new_seed_before_the_profiles() -> None:
    files = len(list(SCENARIOS_DIR.glob("*.yaml")))
    *jobs, following = islice(generate_jobs(1_000), files + 1)
    scenarios = [job.build_scenario() for job in jobs]
    assert len({scenario.name for scenario in scenarios}) == files
    assert [scenario.seed for scenario in scenarios] == [*range(1_000, 1_000 + files)]
    assert following.profile in PROFILES


def test_soak_runs_more_seeds_of_a_fast_profile_in_each_round() -> None:
    factor = PROFILES["raft"].seed_factor
    jobs = list(islice(generate_jobs(10, ("plain", "raft")), 2 * (1 + factor)))
    assert [job.profile for job in jobs] == ["plain", *["raft"] * factor] * 2
    assert [job.seed for job in jobs if job.profile == "raft"] == [*range(10, 10 + 2 * factor)]
