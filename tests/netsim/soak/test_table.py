"""Tests of resuming and stopping soak runs."""

from pathlib import Path

import pytest

from quorate.netsim.runner import campaign
from quorate.netsim.runner.campaign import CampaignJob
from quorate.netsim.runner.play import RunResult
from quorate.netsim.runner.profiles import PROFILES
from tests.netsim.soak import table as soak


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace simulations with a stub in which seed 5 fails."""

    def fake_job(job: CampaignJob, **_options: object) -> RunResult:
        fails = job.seed == 5 and job.scenario is None
        return RunResult(job.profile, job.seed, "fake_check" if fails else "ok", faults={"kill": 1}, virtual_s=1.0)

    monkeypatch.setattr(campaign, "run_job", fake_job)


def seeds(path: Path, commit: str, number: int) -> list[int]:
    left = iter(range(number))
    return [v.seed for v, _ in soak.soak(path, commit, 1, lambda: next(left, None) is not None, ("plain",), goal=100)]


def test_soak_resumes_at_first_unused_seed(tmp_path: Path) -> None:
    path = tmp_path / "soak" / "table.json"
    assert seeds(path, "one", 1) == [0, 1]
    assert seeds(path, "one", 0) == [2]
    assert seeds(path, "two", 0) == [3]
    table = soak.load(path)
    assert table.next_seed == {"plain": 4}
    assert [table.commits[name].profiles["plain"].seeds for name in ("one", "two")] == [3, 1]
    assert table.commits["one"].faults["kill"] == 3


def test_soak_stops_at_first_failure(tmp_path: Path) -> None:
    path = tmp_path / "table.json"
    assert seeds(path, "one", 100) == [0, 1, 2, 3, 4, 5]
    row = soak.load(path).commits["one"].profiles["plain"]
    assert (row.seeds, row.failed, row.first_failed) == (6, 1, 5)


def test_soak_starts_with_the_profile_that_has_run_the_fewest_seeds(tmp_path: Path) -> None:
    path = tmp_path / "table.json"
    assert seeds(path, "one", 1) == [0, 1]
    first, _ = next(soak.soak(path, "one", 1, lambda: True, ("plain", "five"), goal=100))
    assert (first.profile, first.seed) == ("five", 0)


def test_invalid_soak_progress_file_is_rejected_and_not_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "table.json"
    path.write_text('{"next_seed": [1]}')
    with pytest.raises(ValueError, match="move it away"):
        seeds(path, "one", 1)
    assert path.read_text() == '{"next_seed": [1]}'


def test_interrupted_soak_saves_progress(tmp_path: Path) -> None:
    path = tmp_path / "table.json"
    results = soak.soak(path, "one", 1, lambda: True, ("plain",), goal=100)
    next(results)
    results.close()
    assert soak.load(path).next_seed == {"plain": 1}


def test_soak_runs_bundled_scenarios_with_fresh_seeds_before_random_simulations(tmp_path: Path) -> None:
    path = tmp_path / "table.json"
    files = len(soak.scenario_jobs(0))
    for round_ in range(2):
        results = soak.soak(path, "one", 1, lambda: True, goal=100)
        played = [next(results)[0] for _ in range(files + 1)]
        results.close()
        assert {result.profile for result in played[:-1]} == {soak.SCENARIOS}
        assert played[-1].profile != soak.SCENARIOS
        assert [result.seed for result in played[:-1]] == [*range(round_ * files, (round_ + 1) * files)]
    names = {soak.job_of(soak.SCENARIOS, number).build_scenario().name for number in range(files)}
    assert len(names) == files
    assert soak.job_of(soak.SCENARIOS, files + 1).build_scenario().seed == files + 1
    assert soak.job_of("plain", 3) == CampaignJob("plain", 3)


def test_soak_ends_when_every_profile_has_run_the_target_number_of_seeds(tmp_path: Path) -> None:
    path = tmp_path / "table.json"
    assert seeds(path, "earlier", 0) == [0]
    assert seeds(path, "one", 0) == [1]

    def played() -> list[tuple[str, int]]:
        return [(v.profile, v.seed) for v, _ in soak.soak(path, "one", 1, lambda: True, ("plain", "five"), goal=2)]

    assert played() == [("five", 0), ("plain", 2), ("five", 1)]
    assert played() == []


def test_soak_runs_more_seeds_of_a_fast_profile_in_each_round(tmp_path: Path) -> None:
    path, factor = tmp_path / "table.json", PROFILES["raft"].seed_factor
    soak.save(path, soak.SoakTable(next_seed={"raft": 10}))
    results = [result for result, _ in soak.soak(path, "one", 1, lambda: True, ("plain", "raft"), goal=2)]
    assert [result.profile for result in results] == ["plain", *["raft"] * factor] * 2
    assert [result.seed for result in results if result.profile == "raft"] == [*range(10, 10 + 2 * factor)]
