"""Run each mutant (a deliberate bug) in the simulations that are expected to detect it.

A failing simulation counts as a detection only if it passes on unmodified code, which `test_mutants.py` and
`test_seeds.py` verify. A scenario that fails during its setup does not count. Each mutant is reverted before the next
run, even if its own run raised an exception.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import msgspec

from quorate.netsim.checkers.core.liveness import detect_busy_loop
from quorate.netsim.checkers.rules import SharedRules
from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.violation import Violation
from quorate.testing.scripted import serve_scripts
from tests.mutation.mutants.registry import MUTANTS, Mutant
from tests.mutation.patch import Patch, Patcher
from tests.mutation.scenarios import SCENARIOS
from tests.mutation.scenarios.harness import SETUP

SEEDS = 20
"""Number of random seeds to try for each simulation profile (a mix of workloads and faults)."""
MUTANT_SETTLE_S = 25.0
"""The time that the tests give a cluster to converge, so that a mutant that prevents convergence fails quickly."""


class MutantResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of testing one mutant.

    Attributes:
        caught_by: The profile or scenario that caught the mutant, or "" if it survived.
        check: The check that failed.
        seed: The failing seed, if a profile caught the mutant.
        runs: Number of runs performed.
    """

    mutant: str
    defect: str
    description: str
    caught_by: str = ""
    check: str = ""
    text: str = ""
    seed: int | None = None
    runs: int = 0
    seconds: float = 0.0

    @property
    def survived(self) -> bool:
        return not self.caught_by

    @property
    def is_stale(self) -> bool:
        """Whether the error shows that the mutant no longer fits the code that it patches, which detects no bug."""
        return any(name in self.text for name in ("AttributeError", "NameError", "TypeError"))


def disable_rules(patch: Patcher) -> None:
    """Let a test show that a particular checker detects a bug, which the shared rules would often report earlier."""
    for method in ("on_commit", "end"):
        patch.setattr(SharedRules, method, lambda *_: None)


def search_all(
    names: Sequence[str] | None = None,
    seeds: int = SEEDS,
    jobs: int = 1,
    progress: Callable[[MutantResult], None] | None = None,
    *,
    known_first: bool = False,
) -> list[MutantResult]:
    """Test the named mutants (default: all) and pass each result to `progress`.

    Uses `catch` if `known_first` is true, and `search` otherwise.

    Raises:
        KeyError: A name is not a registered mutant.
    """
    selected = list(MUTANTS) if names is None else [MUTANTS[name].name for name in names]
    results = []
    for result in _search_each(catch if known_first else search, selected, seeds, jobs):
        results.append(result)
        if progress is not None:
            progress(result)
    return results


def _search_each(
    strategy: Callable[[str, int], MutantResult], selected: list[str], seeds: int, jobs: int
) -> Iterator[MutantResult]:
    if jobs == 1:
        for name in selected:
            yield strategy(name, seeds)
        return
    with ProcessPoolExecutor(jobs, mp_context=get_context("spawn")) as pool:
        yield from pool.map(strategy, selected, [seeds] * len(selected))


def search(name: str, seeds: int) -> MutantResult:
    """Look for a run that detects the mutant: random simulations from seed 0 upwards, then scripted scenarios."""
    mutant = MUTANTS[name]
    candidates = [(profile, seed) for profile, _ in mutant.seeds for seed in _seeds_of(profile, seeds)]
    return _run_until_caught(mutant, [*candidates, *((scenario, None) for scenario in mutant.scenarios)])


def catch(name: str, seeds: int = SEEDS) -> MutantResult:
    """Look for a run that detects the mutant, starting with the scenarios and seeds that are known to do so."""
    mutant = MUTANTS[name]
    known: list[tuple[str, int | None]] = [(scenario, None) for scenario in mutant.scenarios]
    known += mutant.seeds
    others = [(profile, seed) for profile, first in mutant.seeds for seed in _seeds_of(profile, seeds) if seed != first]
    return _run_until_caught(mutant, [*known, *others])


def _seeds_of(profile: str, seeds: int) -> range:
    return range(seeds * PROFILES[profile].seed_factor)


def _run_until_caught(mutant: Mutant, candidates: Sequence[tuple[str | Scenario, int | None]]) -> MutantResult:
    started_at = time.perf_counter()
    candidates = [*candidates, *[(each, None) for _, each in mutant.checkers if isinstance(each, Scenario)]]
    for tried, (simulation, seed) in enumerate(candidates, 1):
        violation_found = run(mutant, simulation, seed)
        if violation_found is not None and violation_found.check != SETUP:
            return MutantResult(
                mutant=mutant.name,
                defect=mutant.defect,
                description=mutant.description,
                caught_by=simulation if isinstance(simulation, str) else simulation.name,
                check=violation_found.check,
                text=violation_found.text,
                seed=seed,
                runs=tried,
                seconds=time.perf_counter() - started_at,
            )
    return MutantResult(
        mutant=mutant.name,
        defect=mutant.defect,
        description=mutant.description,
        runs=len(candidates),
        seconds=time.perf_counter() - started_at,
    )


def run(mutant: Mutant, simulation: str | Scenario, seed: int | None) -> Violation | None:
    """Run one simulation with the mutant applied, and return the invariant violation that it finds, if any.

    `simulation` is a scenario, or the name of a scripted scenario or, with a seed, of a profile.
    """
    with Patch() as patch:
        mutant.apply(patch)
        if isinstance(simulation, Scenario):
            return play(simulation, runtime=serve_scripts).violation
        if seed is not None:
            scenario = generate_scenario(seed, PROFILES[simulation])
            return play(scenario, runtime=serve_scripts, observers=[detect_busy_loop]).violation
        try:
            SCENARIOS[simulation]()
        except Violation as violation:
            return violation
        except Exception as error:  # noqa: BLE001 - any exception from a peer counts as a detection
            return Violation("no_exception", f"{type(error).__name__}: {error}")
        return None
