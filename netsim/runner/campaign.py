"""Run many simulations in parallel and aggregate the results by profile, fault, failpoint and checker.

Invariant: results arrive in job order, regardless of the number of processes.
"""

import signal
import time
from collections import deque
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import islice
from multiprocessing import get_context

import msgspec

from quorate.netsim.runner.play import RunResult, WorkflowRuntime, play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.world.failpoints import ALL_FAILPOINTS
from quorate.netsim.world.faults.registry import FAULT_KINDS

JOBS_PER_PROCESS = 2
"""Number of jobs queued for each worker process."""


class CampaignJob(msgspec.Struct, frozen=True):
    """One simulation to run: either a scenario generated from a profile and a seed, or an explicit scenario.

    If `scenario` is set, `profile` is only the label under which the result is counted.
    """

    profile: str
    seed: int
    scenario: Scenario | None = None

    def build_scenario(self) -> Scenario:
        return generate_scenario(self.seed, PROFILES[self.profile]) if self.scenario is None else self.scenario


def run_job(job: CampaignJob, runtime: WorkflowRuntime | None = None) -> RunResult:
    started = time.perf_counter()
    result = play(job.build_scenario(), runtime=runtime)
    return msgspec.structs.replace(result, profile=job.profile, seed=job.seed, real_s=time.perf_counter() - started)


def last_line(text: str) -> str:
    """Return the last line of a text, such as the error line of a traceback."""
    return text.strip().rpartition("\n")[2]


def run(
    jobs: Iterable[CampaignJob], processes: int, runtime: WorkflowRuntime | None = None
) -> Generator[RunResult, None, None]:
    """Yield the results in job order. Closing the generator cancels queued jobs and waits for running ones."""
    runner = partial(run_job, runtime=runtime)
    if processes == 1:
        yield from map(runner, jobs)
        return
    remaining = iter(jobs)
    pool = ProcessPoolExecutor(processes, get_context("spawn"), initializer=_ignore_sigint)
    try:
        waiting = deque(pool.submit(runner, job) for job in islice(remaining, processes * JOBS_PER_PROCESS))
        while waiting:
            yield waiting.popleft().result()
            waiting.extend(pool.submit(runner, job) for job in islice(remaining, 1))
    finally:
        pool.shutdown(cancel_futures=True)


def _ignore_sigint() -> None:
    """Leave Ctrl-C to the parent. The terminal sends the signal to the whole process group."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)


class ProfileStats(msgspec.Struct):
    """Totals for the simulations generated from one scenario profile. `first_failed` is the first seed that failed."""

    seeds: int = 0
    failed: int = 0
    first_failed: int | None = None
    virtual_s: float = 0.0
    real_s: float = 0.0


class CampaignStats(msgspec.Struct):
    """Totals for a batch of simulations. Failpoints and fault kinds that never occurred have a count of 0."""

    profiles: dict[str, ProfileStats] = {}
    faults: dict[str, int] = {}
    failpoints: dict[str, int] = {}
    checks: dict[str, int] = {}
    violations: dict[str, int] = {}

    def add(self, result: RunResult) -> None:
        row = self.profiles.setdefault(result.profile, ProfileStats())
        row.seeds += 1
        row.virtual_s += result.virtual_s
        row.real_s += result.real_s
        if result.failed:
            row.failed += 1
            row.first_failed = result.seed if row.first_failed is None else row.first_failed
            self.violations[result.check] = self.violations.get(result.check, 0) + 1
        for table in ("faults", "failpoints", "checks"):
            totals = getattr(self, table)
            for name, count in getattr(result, table).items():
                totals[name] = totals.get(name, 0) + count

    @property
    def failed(self) -> int:
        return sum(row.failed for row in self.profiles.values())

    def coverage_gaps(self) -> list[str]:
        """Return the fault kinds and failpoints that no run exercised."""
        kinds = [f"fault {kind}" for kind in FAULT_KINDS if not self.faults.get(kind)]
        return kinds + [f"failpoint {point}" for point in sorted(ALL_FAILPOINTS) if not self.failpoints.get(point)]


def empty_stats() -> CampaignStats:
    """Return statistics with a count of 0 for every known fault kind and failpoint."""
    return CampaignStats(
        faults=dict.fromkeys(sorted(FAULT_KINDS), 0), failpoints=dict.fromkeys(sorted(ALL_FAILPOINTS), 0)
    )


def interleave_jobs(profiles: Sequence[str], seeds: range) -> Iterator[CampaignJob]:
    """Yield one job per profile for the first seed, then for the second seed, and so on."""
    return (CampaignJob(name, seed) for seed in seeds for name in profiles)
