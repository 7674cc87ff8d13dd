"""The simulations of a soak test.

Invariant: the scenario files run first, because they reach states that random scenarios rarely do.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from quorate.netsim.runner import loader
from quorate.netsim.runner.campaign import CampaignJob
from quorate.netsim.runner.profiles import PROFILES

SCENARIOS = "scenarios"
"""The label under which results from scenario files are counted, in place of the name of a profile."""
SCENARIOS_DIR = Path(loader.__file__).parents[1] / SCENARIOS


def generate_jobs(first_seed: int, profiles: Sequence[str] = ()) -> Iterator[CampaignJob]:
    """Yield simulations without end. If no profile is named, they cover the scenario files and all profiles."""
    if not profiles:
        yield from scenario_jobs(first_seed)
    for round_number in count():
        for name in profiles or PROFILES:
            factor = PROFILES[name].seed_factor
            start = first_seed + round_number * factor
            yield from (CampaignJob(name, seed) for seed in range(start, start + factor))


def scenario_jobs(first_seed: int) -> list[CampaignJob]:
    """Return one job per scenario file, with consecutive seeds."""
    return [job_of(SCENARIOS, seed) for seed in range(first_seed, first_seed + len(_list_files()))]


def job_of(profile: str, seed: int) -> CampaignJob:
    """Rebuild the job that produced a result."""
    if profile != SCENARIOS:
        return CampaignJob(profile, seed)
    files = _list_files()
    return CampaignJob(profile, seed, replace(loader.load_scenario(files[seed % len(files)]), seed=seed))


def _list_files() -> list[Path]:
    return sorted(SCENARIOS_DIR.glob("*.yaml"))
