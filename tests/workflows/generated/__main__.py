"""Run a campaign of generated workflow programs: `python -m tests.workflows.generated --programs 2000 --jobs 2`."""

import argparse
import functools
import gc
import multiprocessing
import random
import sys
import time

from tests.workflows.generated.campaign import check_seeds
from tests.workflows.generated.features import Coverage
from tests.workflows.generated.generator import generate, generate_retried

BATCH = 20
PROGRESS_INTERVAL = 100


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.workflows.generated", description=__doc__)
    parser.add_argument("--programs", type=int, default=500, help="the number of programs (default: 500)")
    parser.add_argument("--start", type=int, default=random.randrange(10**9), help="the first seed (default: random)")
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes (default: 1)")
    parser.add_argument("--no-shrink", action="store_true", help="report only the seeds and their differences")
    parser.add_argument("--retries", action="store_true", help="retry each program after each of its failures")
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


if __name__ == "__main__":
    sys.exit(main())
