"""Fixed seeds of every profile: whole clusters under faults, safety checked at every step, progress demanded after."""

from collections import Counter
from functools import cache

import pytest

from quorate.netsim.runner import campaign
from quorate.netsim.runner.campaign import OK, CampaignJob, JobResult
from quorate.netsim.runner.play import run
from quorate.netsim.runner.profiles import PROFILES

ESSENTIAL = {
    "clocks",
    "compaction",
    "five",
    "kill-anywhere",
    "leftovers",
    "members",
    "overload",
    "pipelining",
    "plain",
    "power",
    "sick-disks",
    "slow-disks",
    "versions",
}
"""Each of these goes after a failure of its own; the others mix and narrow them, and get fewer seeds."""
SEEDS = {profile: 20 if profile in ESSENTIAL else 5 for profile in sorted(PROFILES)}


def profile_param(profile: str, *values: object) -> object:
    """All of a profile is played by the same process, once."""
    return pytest.param(profile, *values, marks=pytest.mark.xdist_group(f"seeds of {profile}"))


@cache
def run_seed(profile: str, seed: int) -> JobResult:
    return campaign.run_job(CampaignJob(profile, seed))


@pytest.mark.parametrize(
    ("profile", "seed"), [profile_param(profile, seed) for profile in SEEDS for seed in range(SEEDS[profile])]
)
def test_no_promise_breaks_on_this_seed(profile: str, seed: int) -> None:
    """Nothing acknowledged is lost, nothing runs to a result twice, and once all is healed everything ends."""
    verdict = run_seed(profile, seed)
    assert verdict.check == OK, f"{verdict.text}\nquorate netsim replay {seed} --profile {profile}"
    assert verdict.points["claim.grant"] > 0, "no task was ever begun"


@pytest.mark.parametrize("profile", [profile_param(profile) for profile in SEEDS])
def test_what_a_profile_is_for_goes_wrong_in_it(profile: str) -> None:
    """Otherwise its seeds would show nothing."""
    struck: Counter[str] = Counter()
    for seed in range(SEEDS[profile]):
        struck.update(run_seed(profile, seed).faults)
    always = set(PROFILES[profile].always)
    assert struck.total() >= SEEDS[profile]
    assert always <= struck.keys()


def test_the_same_seed_is_the_same_run() -> None:
    """A failing seed can be looked at again: every step of it comes back, in another process too."""
    (elsewhere,) = campaign.run([CampaignJob("anything", 1)], processes=2)
    assert run(1, PROFILES["anything"]).digest == elsewhere.digest


def test_another_seed_is_another_run() -> None:
    """Otherwise a thousand seeds would prove as much as one."""
    assert run_seed("alone", 1).digest != run_seed("alone", 2).digest
