"""Simulator speed in virtual seconds per real second, with three peers and all checkers enabled.

Only the phase with load and faults is timed. The recovery and idle phases that follow run much faster.
"""

import os
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import NamedTuple

from msgspec.structs import replace

from bench.cases import BenchOptions
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.world.world import World

SECONDS = 60.0
SEEDS = 16


class SeedResult(NamedTuple):
    """Statistics of one simulation run. `duration_s` is the wall-clock time spent simulating load and faults."""

    duration_s: float
    operations: int
    tasks: int
    faults: int


def run_seed(seed: int) -> SeedResult:
    """Run the simulation with one random seed. Raise an error if the run violates an invariant."""
    started, duration_s = 0.0, 0.0

    def watch(world: World) -> None:
        nonlocal started
        started = time.perf_counter()
        world.after(SECONDS, stop_timer)

    def stop_timer() -> None:
        nonlocal duration_s
        duration_s = time.perf_counter() - started

    outcome = play(generate_scenario(seed, replace(PROFILES["plain"], seconds=SECONDS)), observers=[watch])
    if outcome.violation is not None:
        raise outcome.violation
    report = outcome.report
    return SeedResult(duration_s, report.operations, report.accepted, sum(report.faults.values()))


def simulator(options: BenchOptions) -> Iterator[Measurement]:
    """Measure the simulator's speed with one simulation per CPU core in parallel, as in `quorate netsim run`."""
    cores, seeds = os.cpu_count() or 1, options.choose(SEEDS, 4)
    with ProcessPoolExecutor(cores, get_context("spawn")) as pool, monitor_host(options.directory) as monitor:
        results = list(pool.map(run_seed, range(seeds)))
    virtual_s = SECONDS * seeds
    per_core = virtual_s / sum(seed.duration_s for seed in results)
    host = monitor.host
    yield Measurement("simulator", f"virtual seconds per second on {cores} cores", per_core * cores, "", host)
    yield Measurement("simulator", "  per core", per_core, "", host)
    for label, count in (
        ("operations completed", sum(seed.operations for seed in results)),
        ("tasks accepted", sum(seed.tasks for seed in results)),
        ("faults", sum(seed.faults for seed in results)),
    ):
        yield Measurement("simulator", f"  {label} per virtual second", count / virtual_s, "/s", host)
