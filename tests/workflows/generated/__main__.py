"""Run a campaign of generated workflow programs: `python -m tests.workflows.generated --programs 2000 --jobs 2`."""

import argparse
import functools
import gc
import multiprocessing
import random
import sys
import time
from collections import Counter

from tests.workflows.generated.campaign import check_seeds
from tests.workflows.generated.features import Coverage
from tests.workflows.generated.generator import generate, generate_retried
from tests.workflows.generated.ledgers import check_sagas

BATCH = 20
PROGRESS_INTERVAL = 100


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.workflows.generated", description=__doc__)
    parser.add_argument("--programs", type=int, default=500, help="the number of programs (default: 500)")
    parser.add_argument("--start", type=int, default=random.randrange(10**9), help="the first seed (default: random)")
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes (default: 1)")
    parser.add_argument("--no-shrink", action="store_true", help="report only the seeds and their differences")
    parser.add_argument("--retries", action="store_true", help="retry each program after each of its failures")
    parser.add_argument("--sagas", action="store_true", help="fail sagas at every call, and check a ledger")
    parser.add_argument("--show", action="store_true", help="print the programs instead of running them")
    options = parser.parse_args()
    seeds = range(options.start, options.start + options.programs)
    if options.show:
        for seed in seeds:
            print(f"# Seed {seed}\n{(generate_retried if options.retries else generate)(seed)[0].describe()}\n")
        return 0
    gc.freeze()
    gc.set_threshold(10_000)
    batches = [seeds[start : start + BATCH] for start in range(0, len(seeds), BATCH)]
    if options.sagas:
        return _check_sagas(batches, options.jobs)
    started, failures, coverage = time.monotonic(), 0, Coverage()
    with multiprocessing.Pool(options.jobs) as pool:
        results = pool.imap(
            functools.partial(check_seeds, shrinks=not options.no_shrink, retries=options.retries), batches
        )
        for batch, (reports, features) in zip(batches, results, strict=True):
            for each in features:
                coverage.add(each)
            failures += len(reports)
            for report in reports:
                print(f"{report}\n", flush=True)
            done = batch.stop - seeds.start
            if done % PROGRESS_INTERVAL == 0 or done == len(seeds):
                elapsed_s = time.monotonic() - started
                print(f"{done:,} programs from seed {seeds.start}: {failures} failed in {elapsed_s:.0f} s", flush=True)
    if len(seeds) >= PROGRESS_INTERVAL and not options.retries:
        print(coverage.describe())
    return 1 if failures else 0


def _check_sagas(batches: list[range], jobs: int) -> int:
    started, failures, outcomes = time.monotonic(), 0, Counter[str]()
    with multiprocessing.Pool(jobs) as pool:
        for batch, results in zip(batches, pool.imap(check_sagas, batches), strict=True):
            outcomes += results.outcomes
            failures += len(results.reports)
            for report in results.reports:
                print(f"{report}\n", flush=True)
            done = batch.stop - batches[0].start
            if done % PROGRESS_INTERVAL == 0 or batch is batches[-1]:
                summary = f"{failures} failed in {time.monotonic() - started:.0f} s; runs: {dict(outcomes)}"
                print(f"{done:,} programs from seed {batches[0].start}: {summary}", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
