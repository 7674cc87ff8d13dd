"""Run new seeds of the fuzzer until the time is used up or one of them fails."""

import argparse
import gc
import multiprocessing
import secrets
import sys
import time
import traceback
from functools import partial
from itertools import count
from typing import NamedTuple

from tests.consensus.fsm.fuzzer import runs, situations


class Report(NamedTuple):
    seeds: int
    situations: set[str]
    failed_seed: int | None = None


def run_seeds(first: int, stride: int, seconds: float, *, is_soak: bool) -> Report:
    """Run every `stride`-th seed until one fails or this process has used some CPU time."""
    gc.freeze()
    seen: set[str] = set()
    end = time.process_time() + seconds
    for number in count():
        if time.process_time() >= end:
            break
        seed = first + number * stride
        if runs.play(seed, observe=lambda fuzzer: seen.update(situations.iter_situations(fuzzer) if is_soak else ())):
            return Report(number + 1, seen, seed)
    return Report(number, seen)


def print_failure(seed: int, *, reduces: bool) -> None:
    failure = runs.play(seed)
    assert failure is not None, f"seed {seed} fails only after other seeds"
    print(f"Seed {seed} fails:", "".join(traceback.format_exception(failure.error, limit=-4)), sep="\n", flush=True)
    if reduces:
        print(runs.format_test(runs.reduce(seed, failure)))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.consensus.fsm.fuzzer", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="CPU time of each process (default: 60)")
    parser.add_argument(
        "--start", type=int, default=secrets.randbelow(10**9), help="first seed (default: a random one)"
    )
    parser.add_argument("--jobs", type=int, default=1, help="number of processes (default: 1)")
    parser.add_argument("--no-reduce", action="store_true", help="print only the error of a failing seed")
    parser.add_argument("--soak", action="store_true", help="also fail if a required situation never occurs")
    options = parser.parse_args()
    run = partial(run_seeds, stride=options.jobs, seconds=options.seconds, is_soak=options.soak)
    reports: list[Report] = []
    # Leaving the block ends the other processes.
    with multiprocessing.get_context("fork").Pool(options.jobs) as pool:
        for report in pool.imap_unordered(run, range(options.start, options.start + options.jobs)):
            reports.append(report)
            if report.failed_seed is not None:
                break
    if (seed := reports[-1].failed_seed) is not None:
        print_failure(seed, reduces=not options.no_reduce)
        return 1
    print(f"{sum(report.seeds for report in reports)} seeds from {options.start} follow the rules.")
    missing = situations.list_required().difference(*[report.situations for report in reports]) if options.soak else ()
    for situation in sorted(missing):
        print(f"Never occurred: {situation}")
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
