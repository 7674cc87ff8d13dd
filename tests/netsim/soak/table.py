"""Resumable soak tests, which run thousands of simulations and accumulate the results in a JSON file (the table).

Invariants:
- The scenario files run first, each with a new seed, because they reach states that random scenarios rarely do.
- Results are attributed to a revision. Each profile continues with the first seed that it has never run.
- The table is replaced atomically, so a killed soak test keeps its saved results.
"""

import os
from collections.abc import Callable, Generator, Iterator
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.netsim.runner import loader
from quorate.netsim.runner.campaign import CampaignJob, CampaignStats, ProfileStats, empty_stats, run
from quorate.netsim.runner.play import RunResult
from quorate.netsim.runner.profiles import PROFILES
from quorate.testing.scripted import serve_scripts
from tests.netsim.crashes.campaign import campaign

TABLE = Path(".soak/table.json")
MAX_TABLE_BYTES = 64 * 1024 * 1024
SAVE_EVERY = 20
"""The soak test saves its results file each time this many simulations have finished."""
CRASH_BATCH_SIZE = 1_000
SCENARIOS = "scenarios"
"""The label under which results from scenario files are counted, in place of the name of a scenario profile."""
SCENARIOS_DIR = Path(loader.__file__).parents[1] / SCENARIOS


class SoakTable(msgspec.Struct):
    """The persistent state of a soak test.

    Attributes:
        next_seed: The next seed of each profile.
        commits: Results by revision, oldest first.
        next_crashes: The next seed for crash-state tests.
        crashes: Counts of crash-state and corruption outcomes, by revision.
    """

    next_seed: dict[str, int] = {}
    commits: dict[str, CampaignStats] = {}
    next_crashes: int = 0
    crashes: dict[str, dict[str, int]] = {}


def load(path: Path) -> SoakTable:
    """Load the saved soak test results, or return empty results if the file does not exist.

    Raises `ValueError` if the file is invalid.
    """
    if not path.exists():
        return SoakTable()
    raw = path.read_bytes()
    if len(raw) > MAX_TABLE_BYTES:
        raise ValueError(
            f"{path} is too large to be a soak test results file (over {MAX_TABLE_BYTES:,} bytes); check that "
            "it is the right file"
        )
    try:
        return msgspec.json.decode(raw, type=SoakTable)
    except msgspec.MsgspecError as error:
        raise ValueError(
            f"cannot parse the soak test results file {path}: {error}; move it away, and the next soak test "
            "will create a new file"
        ) from error


def save(path: Path, state: SoakTable) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".new")
    temporary.write_bytes(msgspec.json.format(msgspec.json.encode(state)))
    os.replace(temporary, path)


def soak(
    path: Path,
    commit: str,
    processes: int,
    should_continue: Callable[[], bool],
    profiles: tuple[str, ...] = (),
    *,
    goal: int,
) -> Generator[tuple[RunResult, CampaignStats], None, None]:
    """Run simulations with new seeds and add their results to the file at `path`.

    Yields each result together with the totals for the current code revision. Stops at the first failure, when
    `should_continue` returns False, or when each scenario profile has run `goal` seeds, times its
    `seed_factor`, on this revision.
    """
    state = load(path)
    stats = state.commits.setdefault(commit, empty_stats())
    files = () if profiles else scenario_jobs(state.next_seed.get(SCENARIOS, 0))
    results = run(
        chain(files, _generate_jobs(remaining_seeds(stats, profiles, goal), dict(state.next_seed))),
        processes,
        serve_scripts,
    )
    try:
        for number, result in enumerate(results, 1):
            stats.add(result)
            state.next_seed[result.profile] = result.seed + 1
            if number % SAVE_EVERY == 0:
                save(path, state)
            yield result, stats
            if result.failed or not should_continue():
                return
    finally:
        results.close()
        save(path, state)


def remaining_seeds(stats: CampaignStats, profiles: tuple[str, ...], goal: int) -> dict[str, int]:
    """Return the number of seeds that each profile still has to run. Empty `profiles` means all profiles."""
    return {
        name: max(0, goal * PROFILES[name].seed_factor - stats.profiles.get(name, ProfileStats()).seeds)
        for name in profiles or PROFILES
    }


def _generate_jobs(remaining: dict[str, int], first: dict[str, int]) -> Iterator[CampaignJob]:
    """Yield the simulations to run, starting with the scenario profiles that have the most seeds left.

    This keeps the profiles about equally covered if the soak test is interrupted.
    """
    factors = {name: PROFILES[name].seed_factor for name in remaining}
    for rounds in range(max(-(-count // factors[name]) for name, count in remaining.items()), 0, -1):
        for name, count in remaining.items():
            for left in range(min(count, rounds * factors[name]), (rounds - 1) * factors[name], -1):
                yield CampaignJob(name, first.get(name, 0) + count - left)


def scenario_jobs(first: int) -> list[CampaignJob]:
    """Return one job per scenario file, with consecutive seeds starting at `first`."""
    return [job_of(SCENARIOS, number) for number in range(first, first + len(_files()))]


def job_of(profile: str, seed: int) -> CampaignJob:
    """Rebuild the job that produced a result."""
    if profile != SCENARIOS:
        return CampaignJob(profile, seed)
    files = _files()
    return CampaignJob(profile, seed, replace(loader.load_scenario(files[seed % len(files)]), seed=seed))


def _files() -> list[Path]:
    return sorted(SCENARIOS_DIR.glob("*.yaml"))


def soak_crash_states(path: Path, commit: str, states: int) -> Iterator[int]:
    """Test recovery from `states` simulated crashes, `states` bit flips and `states / 5` file truncations.

    Trials run in batches. After each complete batch, this yields the number of crashes tested so far. Raises
    `Violation` on failure.
    """
    state = load(path)
    counts = state.crashes.setdefault(commit, {})
    done = 0
    while done < states:
        size = min(CRASH_BATCH_SIZE, states - done)
        table = msgspec.to_builtins(campaign(size, size, -(-size // 5), state.next_crashes))
        for name, count in _flatten(table):
            counts[name] = counts.get(name, 0) + count
        state.next_crashes += 1
        save(path, state)
        done += size
        yield done


def _flatten(table: dict[str, Any]) -> Iterator[tuple[str, int]]:
    """Flatten nested counts. For example, `{"a": {"b": 3}}` yields `("a: b", 3)`."""
    for name, value in table.items():
        if isinstance(value, dict):
            yield from ((f"{name}: {inner}", count) for inner, count in _flatten(value))
        else:
            yield name.replace("_", " "), value
