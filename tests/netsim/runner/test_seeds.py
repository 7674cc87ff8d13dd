"""Run every simulation profile (a mix of faults and workloads) with fixed seeds and all invariant checkers."""

from collections import Counter
from functools import cache
from unittest import mock

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.store import tables, task_records
from quorate.netsim.checkers.core.liveness import detect_busy_loop
from quorate.netsim.runner import campaign
from quorate.netsim.runner.campaign import CampaignJob
from quorate.netsim.runner.loader import parse_scenario
from quorate.netsim.runner.play import OK, RunResult, play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.scheduling.model.task import Task
from quorate.testing.scripted import serve_scripts
from tests.mutation.mutants import MUTANTS
from tests.mutation.mutants.runner import MUTANT_SETTLE_S
from tests.netsim.cluster import run

ESSENTIAL = {
    "clocks",
    "compaction",
    "five",
    "kill-anywhere",
    "stale-frames",
    "members",
    "overload",
    "pipelining",
    "plain",
    "power",
    "raft",
    "failing-disks",
    "slow-disks",
    "versions",
    "faulty-release",
}
"""The simulation profiles that run the most seeds, because each targets a distinct failure mode."""
FAST = {"kill-anywhere", "raft", "workflows"}
"""The profiles whose first seed runs in `make test`."""
SEEDS = {profile: 20 if profile in ESSENTIAL else 5 for profile in sorted(PROFILES)}
SEEDS |= {"raft": 100, "workflows": 50, "procedures": 8}
MUTANT_SEEDS = {known for mutant in MUTANTS.values() if not mutant.scenarios for known in mutant.seeds}
"""The profiles and seeds that detect the mutants for which no scripted scenario exists."""
SOAK_SEEDS = {("mixed-workflows", 445928705), ("mixed-workflows", 490486615), ("crossed", 81500007)}
"""Seeds on which a checker has rejected correct behaviour during a soak."""
SOAK_SEEDS.add(("expiring-backups", 7000))  # Two new peers copy the history while one of them leads.
ALL_SEEDS = sorted({(profile, seed) for profile in SEEDS for seed in range(SEEDS[profile])} | MUTANT_SEEDS | SOAK_SEEDS)


def profile_param(profile: str, *values: object, slow: bool = True) -> object:
    """Group a profile's tests on one pytest worker, so that they share cached results."""
    group = pytest.mark.xdist_group(f"seeds of {profile}")
    return pytest.param(profile, *values, marks=[group, pytest.mark.slow] if slow else [group])


@cache
def run_seed(profile: str, seed: int) -> RunResult:
    if (profile, seed) in SOAK_SEEDS:  # These were found with new clusters.
        return play(generate_scenario(seed, replace(PROFILES[profile], old_share=0.0)), runtime=serve_scripts)
    if (profile, seed) not in MUTANT_SEEDS:
        return campaign.run_job(CampaignJob(profile, seed), serve_scripts)
    # A mutant counts as caught only if unmodified code passes the same seed under the same, stricter conditions.
    with mock.patch("quorate.netsim.runner.play.SETTLE_WITHIN_S", MUTANT_SETTLE_S):
        scenario = CampaignJob(profile, seed).build_scenario()
        return play(scenario, runtime=serve_scripts, observers=[detect_busy_loop])


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("profile", "seed"),
    [profile_param(profile, seed, slow=seed > 0 or profile not in FAST) for profile, seed in ALL_SEEDS],
)
def test_seed_passes_all_checkers(profile: str, seed: int) -> None:
    result = run_seed(profile, seed)
    assert result.check == OK, f"{result.text}\nquorate netsim replay {seed} --profile {profile}"
    if not PROFILES[profile].conditions.raft_only:
        assert result.failpoints["claim.grant"] > 0, "no task was started"


@pytest.mark.sampled
@pytest.mark.parametrize("profile", [profile_param(profile) for profile in SEEDS])
def test_each_simulation_profile_injects_the_faults_that_it_is_meant_to_test(profile: str) -> None:
    injected: Counter[str] = Counter()
    for seed in range(SEEDS[profile]):
        injected.update(run_seed(profile, seed).faults)
    always = set(PROFILES[profile].always)
    assert injected.total() >= SEEDS[profile]
    assert always <= injected.keys()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "profile", [profile_param(name) for name in ("installs", "islands", "mixed-workflows", "scheduling")]
)
def test_packing_waiting_tasks_does_not_change_a_run(profile: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """No profile has a backlog that is large enough for packing, so this test lowers the threshold."""
    expected = run_seed(profile, 0).digest
    monkeypatch.setattr(tables, "PACK_ABOVE", 0)
    monkeypatch.setattr(task_records, "MAX_CACHED", 2)
    unpacked: list[bytes] = []

    def unpack(packed: bytes) -> Task:
        unpacked.append(packed)
        return unpack_task(packed)

    monkeypatch.setattr(task_records, "unpack_task", unpack)
    assert run(0, PROFILES[profile]).digest == expected
    assert unpacked


@pytest.mark.slow
def test_same_seed_gives_same_trace_hash_in_another_process() -> None:
    jobs = [CampaignJob("all-faults", 1), *[CampaignJob("workflows", seed) for seed in range(6)]]
    elsewhere = [result.digest for result in campaign.run(jobs, processes=2, runtime=serve_scripts)]
    assert [run(job.seed, PROFILES[job.profile]).digest for job in jobs] == elsewhere


def test_different_seeds_give_different_trace_hashes() -> None:
    assert run_seed("single", 1).digest != run_seed("single", 2).digest


def test_checkers_see_whole_task_records_when_only_voter_first_applies_an_entry_after_restart() -> None:
    """The peer applies a failure in its first step after a power loss. Its buffered copy has no retry policy."""
    scenario = parse_scenario(
        """
        name: failure applied after restart
        seed: 52
        seconds: 2.625
        conditions: {peers: 1, step_delay_s: 0.00223}
        faults: [{at: 2.52, do: torn_write, on: [a], for_s: 1.0}]
        operations: [{at: 2.425, do: submit, via: a, key: k30, flow: {type: task, run_s: 0.0865, failures: 4}}]
        """
    )
    assert play(scenario).violation is None


def test_checker_forgets_the_signature_that_a_deploy_removed() -> None:
    scenario = parse_scenario(
        """
        name: deploy to an outdated peer
        seed: 74
        seconds: 6.075
        conditions: {snapshot_entries: 400, outdated: [a]}
        operations: [{at: 6.0, do: deploy, via: c, key: declared0}]
        """
    )
    assert play(scenario).violation is None


@pytest.mark.slow
def test_checker_allows_duplicate_that_the_leader_of_a_merging_island_assigned() -> None:
    """Peer c already counts peer d as a member and assigns it a task, while d still leads an island of its own."""
    run(153, PROFILES["members"])
