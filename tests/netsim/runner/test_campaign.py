"""Tests of running many simulations and aggregating their results."""

import pytest

from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.netsim.runner.campaign import CampaignJob, CampaignStats, empty_stats, interleave_jobs, run, run_job
from quorate.netsim.runner.play import OK, RunResult
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from quorate.netsim.world.failpoints import DISK_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS
from tests.netsim import fake_play

BAD = Scenario(faults=(Fault(at=1.0, do="kill", on=("a",)),), operations=(Operation(at=0.5, do="submit", key="k"),))


@pytest.mark.slow
def test_results_of_parallel_simulations_arrive_in_submission_order() -> None:
    jobs = list(interleave_jobs(("single", "pair"), range(5, 7)))
    assert [(job.profile, job.seed) for job in jobs] == [("single", 5), ("pair", 5), ("single", 6), ("pair", 6)]
    parallel = list(run(jobs, 2))
    assert [(result.profile, result.seed) for result in parallel] == [(job.profile, job.seed) for job in jobs]
    assert [result.digest for result in parallel] == [result.digest for result in run(jobs, 1)]
    assert all(result.check == OK for result in parallel)


def test_closing_result_iterator_stops_remaining_simulations(monkeypatch: pytest.MonkeyPatch) -> None:
    played = []

    def runner(job: CampaignJob, **_options: object) -> RunResult:
        played.append(job.seed)
        return RunResult(job.profile, job.seed, OK)

    monkeypatch.setattr("quorate.netsim.runner.campaign.run_job", runner)
    results = run(interleave_jobs(("x",), range(1_000)), 1)
    assert next(results).seed == 0
    results.close()
    assert played == [0]


def test_result_of_failing_simulation_contains_the_invariant_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_play.install(monkeypatch)
    result = run_job(CampaignJob("mine", 0, BAD))
    assert (result.check, result.text, result.at, result.failed) == ("fake_check", "a peer was killed", 1.0, True)


def test_simulation_that_expects_an_invariant_violation_fails_when_none_occurs(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_play.install(monkeypatch)
    expected_failure = Scenario(faults=BAD.faults, operations=BAD.operations, expect="fake_check")
    assert not run_job(CampaignJob("mine", 0, expected_failure)).failed
    assert run_job(CampaignJob("mine", 0, Scenario(expect="fake_check"))).failed


def test_combined_statistics_list_faults_and_failpoints_that_no_simulation_exercised() -> None:
    stats: CampaignStats = empty_stats()
    points = {*FAILPOINTS, *DISK_FAILPOINTS.values()}
    assert set(stats.coverage_gaps()) == {f"fault {kind}" for kind in FAULT_KINDS} | {
        f"failpoint {point}" for point in points
    }
    stats.add(
        RunResult("p", 3, OK, faults={"kill": 2}, failpoints={"flush.done": 1}, checks={"fake_check": 5}, virtual_s=2.0)
    )
    stats.add(RunResult("p", 4, "fake_check", faults={"kill": 1}, checks={"fake_check": 1}, virtual_s=3.0))
    stats.add(RunResult("p", 5, "fake_check"))
    row = stats.profiles["p"]
    assert (row.seeds, row.failed, row.first_failed, row.virtual_s) == (3, 2, 4, 5.0)
    assert (stats.faults["kill"], stats.checks["fake_check"], stats.violations) == (3, 6, {"fake_check": 2})
    assert not {"fault kill", "failpoint flush.done"} & set(stats.coverage_gaps())
    assert stats.faults["freeze"] == 0
