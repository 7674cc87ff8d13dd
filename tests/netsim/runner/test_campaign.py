"""Many runs: told in order, none left out, whatever goes wrong in one of them."""

import pytest

from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.netsim.runner import campaign
from quorate.netsim.runner.campaign import (
    ERROR,
    OK,
    CampaignJob,
    CampaignStats,
    JobResult,
    empty_stats,
    interleave_jobs,
    run,
    run_job,
)
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from quorate.netsim.world.failpoints import DISK_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS
from tests.netsim import fake_play

BAD = Scenario(faults=(Fault(at=1.0, do="kill", on=("a",)),), operations=(Operation(at=0.5, do="submit", key="k"),))


def test_verdicts_come_in_the_order_of_the_jobs_from_several_processes_too() -> None:
    jobs = list(interleave_jobs(("alone", "pair"), range(5, 7)))
    assert [(job.profile, job.seed) for job in jobs] == [("alone", 5), ("pair", 5), ("alone", 6), ("pair", 6)]
    together = list(run(jobs, 2))
    assert [(verdict.profile, verdict.seed) for verdict in together] == [(job.profile, job.seed) for job in jobs]
    assert [verdict.digest for verdict in together] == [verdict.digest for verdict in run(jobs, 1)]
    assert all(verdict.check == OK for verdict in together)


def test_whoever_stops_listening_stops_the_campaign() -> None:
    played = []

    def judging(job: CampaignJob) -> JobResult:
        played.append(job.seed)
        return JobResult(job.profile, job.seed, OK)

    verdicts = run(interleave_jobs(("x",), range(1_000)), 1, judging)
    assert next(verdicts).seed == 0
    verdicts.close()
    assert played == [0]


def test_what_a_run_broke_is_its_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "play", fake_play.play)
    verdict = run_job(CampaignJob("mine", 0, BAD))
    assert (verdict.check, verdict.text, verdict.at, verdict.failed) == ("kept", "somebody was killed", 1.0, True)


def test_a_scenario_that_shows_a_bug_is_bad_when_it_no_longer_does(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "play", fake_play.play)
    shows = Scenario(faults=BAD.faults, operations=BAD.operations, expect="kept")
    assert not run_job(CampaignJob("mine", 0, shows)).failed
    assert run_job(CampaignJob("mine", 0, Scenario(expect="kept"))).failed


def test_an_error_of_the_simulator_is_no_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    def fails(_scenario: Scenario) -> None:
        raise ZeroDivisionError("by zero")

    monkeypatch.setattr(campaign, "play", fails)
    verdict = run_job(CampaignJob("mine", 0, BAD))
    assert (verdict.check, verdict.text, verdict.failed) == (ERROR, "ZeroDivisionError: by zero", True)


def test_tables_add_up_and_show_what_was_never_met() -> None:
    tally: CampaignStats = empty_stats()
    points = {*FAILPOINTS, *DISK_FAILPOINTS.values()}
    assert set(tally.coverage_gaps()) == {f"fault {kind}" for kind in FAULT_KINDS} | {
        f"point {point}" for point in points
    }
    tally.add(JobResult("p", 3, OK, faults={"kill": 2}, points={"flush.done": 1}, checks={"kept": 5}, virtual_s=2.0))
    tally.add(JobResult("p", 4, "kept", faults={"kill": 1}, checks={"kept": 1}, virtual_s=3.0))
    tally.add(JobResult("p", 5, "kept"))
    row = tally.profiles["p"]
    assert (row.seeds, row.bad, row.first_bad, row.virtual_s) == (3, 2, 4, 5.0)
    assert (tally.faults["kill"], tally.checks["kept"], tally.violations) == (3, 6, {"kept": 2})
    assert not {"fault kill", "point flush.done"} & set(tally.coverage_gaps())
    assert tally.faults["freeze"] == 0
