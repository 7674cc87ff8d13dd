"""Print a table that compares unmodified PySyncObj with Quorate on the same seeds."""

import argparse
import sys

from tests.netsim.stock.run import COMPARED, compare


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.netsim.stock", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds per profile, starting at 0")
    parser.add_argument("--profile", action="append", choices=COMPARED, help="run only this profile (repeatable)")
    options = parser.parse_args()
    out = sys.stdout.write
    out(
        "| profile | PySyncObj failures | first seed | violations (seeds) | Quorate failures |\n|---|---|---|---|---|\n"
    )
    for profile in options.profile or COMPARED:
        row = compare(profile, range(options.seeds))
        violations = ", ".join(
            f"{invariant} {count}" for invariant, count in sorted(row.violations.items(), key=lambda item: -item[1])
        )
        first = "" if row.first is None else row.first
        out(f"| {profile} | {row.stock_failures}/{row.seeds} | {first} | {violations} | {row.quorate_failures} |\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
