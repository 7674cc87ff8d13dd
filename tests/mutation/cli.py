"""The command behind `make mutants`: apply each mutant and report which check catches it."""

import os
from difflib import get_close_matches

import click
import msgspec

from tests.mutation.mutants import MUTANTS, MutantResult, search_all
from tests.mutation.mutants.runner import SEEDS

EXIT_SURVIVORS = 7


@click.command()
@click.argument("names", metavar="[MUTANT]...", nargs=-1)
@click.option(
    "--seeds",
    type=click.IntRange(1),
    default=SEEDS,
    show_default=True,
    help="Try this many random seeds for each simulation profile.",
)
@click.option("--known", is_flag=True, help="Save time by starting with the simulations known to detect each mutant.")
@click.option(
    "--jobs",
    type=click.IntRange(1),
    default=os.cpu_count() or 1,
    help="Run this many processes in parallel. Defaults to one per CPU.",
)
@click.option("-o", "--output", type=click.Choice(["table", "json"]), default="table", help="Output format.")
def main(names: tuple[str, ...], seeds: int, known: bool, jobs: int, output: str) -> None:
    """Apply deliberate bugs (mutants) in memory, one at a time, and verify that the simulator detects each.

    Runs all mutants by default, and exits with status 7 if any goes undetected. For each mutant, the output shows the
    simulation that detected it, the check that failed and the number of runs needed.

    Example: make mutants ARGS="--known skip_fence_check"
    """
    for name in names:
        if name not in MUTANTS:
            similar = ", ".join(get_close_matches(name, MUTANTS, n=3))
            hint = f"did you mean {similar}?" if similar else "see tests/mutation/mutants/registry.py"
            raise click.BadParameter(f"unknown mutant {name!r}; {hint}")
    results = search_all(names or None, seeds, jobs, _print_progress, known_first=known)
    if output == "json":
        rows = [{**msgspec.structs.asdict(result), "survived": result.survived} for result in results]
        click.echo(msgspec.json.encode(rows))
    else:
        _print_table(results)
    if survivors := [result.mutant for result in results if result.survived]:
        click.echo(f"{len(survivors)} of {len(results)} mutants survived: {', '.join(survivors)}.", err=True)
        click.echo("Add a checker, a profile or a directed scenario that catches each of them.", err=True)
        raise SystemExit(EXIT_SURVIVORS)
    if stale := [result.mutant for result in results if result.is_stale]:
        click.echo(f"These mutants no longer fit the code that they patch: {', '.join(stale)}.", err=True)
        raise SystemExit(EXIT_SURVIVORS)
    click.echo(f"Every mutant was caught ({len(results)} of {len(results)}).", err=True)


def _print_progress(result: MutantResult) -> None:
    outcome = "SURVIVED" if result.survived else f"caught by {result.caught_by}"
    runs = "1 run" if result.runs == 1 else f"{result.runs} runs"
    click.echo(f"{result.mutant}: {outcome} ({runs}, {result.seconds:.1f} s)", err=True)


def _print_table(results: list[MutantResult]) -> None:
    rows = [("MUTANT", "CAUGHT BY", "CHECK", "RUNS", "BUG")]
    rows += [(row.mutant, row.caught_by, row.check, str(row.runs), row.description) for row in results]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        click.echo("  ".join(map(str.ljust, row, widths)).rstrip())
