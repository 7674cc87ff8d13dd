"""The command line of the soak test."""

import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from quorate.cli.common.errors import CommandError, ExitCode, describe_error
from quorate.cli.common.options import OUTPUT, resolve_output
from quorate.cli.netsim.options import JOBS, PROFILE, validate_profiles
from quorate.cli.netsim.run import print_failure, print_stats, shrink_failures
from quorate.netsim.runner.campaign import CampaignStats, last_line
from quorate.netsim.runner.failures import FAILURES_DIR
from quorate.netsim.runner.play import RunResult
from quorate.netsim.scenario.violation import Violation
from tests.netsim.soak import table as soak_table
from tests.netsim.soak.revision import code_revision
from tests.netsim.soak.table import SoakTable, job_of, remaining_seeds, soak_crash_states

SECONDS = 600.0
CRASH_STATES = 10_000
PROGRESS_INTERVAL = 100
COLUMNS = ("commit", "profile", "seeds", "failed", "first_failed", "virtual_s")


@click.command()
@click.option(
    "--seconds",
    type=click.FloatRange(0.0),
    default=SECONDS,
    show_default=True,
    help="Time limit in real seconds, or `inf`.",
)
@click.option(
    "--seeds",
    type=click.IntRange(1),
    help=(
        "Stop when each workload profile has this many seeds, counting earlier soak tests of this Git commit "
        "(default: no limit)."
    ),
)
@click.option(
    "--table",
    type=click.Path(dir_okay=False, path_type=Path),
    help="File that accumulates the results (default: .soak/table.json).",
)
@click.option(
    "--commit",
    help=(
        "Revision to record the results under (default: the last Git commit that changed the code under "
        "simulation, or else the package version)."
    ),
)
@click.option(
    "--crash-states",
    type=click.IntRange(0),
    default=CRASH_STATES,
    show_default=True,
    help="Test storage recovery on this many simulated crashes, and on as many corrupted data directories.",
)
@PROFILE
@JOBS
@OUTPUT
def soak(
    *,
    seconds: float,
    seeds: int | None,
    table: Path | None,
    commit: str | None,
    crash_states: int,
    profiles: tuple[str, ...],
    jobs: int,
    output: str | None,
) -> None:
    """Simulate new seeds, continuing from the previous soak test.

    Results accumulate for each Git commit. Unless --profile is given, the command first runs every scenario file with a
    new seed.

    Exits with code 7 if an invariant is violated, now or in an earlier soak test of the same commit. It also exits with
    code 7 if coverage is incomplete, meaning that some fault or failpoint has not occurred in any run of this commit.
    """
    names = validate_profiles(profiles)
    path = table or soak_table.TABLE
    commit_id = commit or code_revision()
    until = time.monotonic() + seconds
    failed = None
    runs = soak_table.soak(path, commit_id, jobs, lambda: time.monotonic() < until, names, goal=seeds or sys.maxsize)
    for number, (result, stats) in enumerate(runs, 1):
        failed = result if result.failed else None
        if number % PROGRESS_INTERVAL == 0:
            remaining = f" {_describe_remaining(stats, names, seeds, jobs)}" if seeds else ""
            click.echo(f"{number:,} seeds simulated.{remaining}", err=True)
    if failed is None:
        _check_crash_states(path, commit_id, crash_states)
    results = soak_table.load(path)
    printer = resolve_output(output)
    if printer.is_json:
        printer.document(results)
    else:
        print_stats(results.commits[commit_id], everything=True)
        click.echo()
        printer.rows(COLUMNS, _rows(results))
        click.echo()
        counts = results.crashes.get(commit_id, {})
        printer.rows(("crash states", "number"), ({"crash states": n, "number": c} for n, c in counts.items()))
        if seeds:
            click.echo(f"\n{_describe_remaining(results.commits[commit_id], names, seeds, jobs)}")
    if failed is not None:
        raise _violation_error(failed)
    _require_no_violations(results.commits[commit_id], commit_id)
    _require_full_coverage(results.commits[commit_id], commit_id)


def main(args: Sequence[str] | None = None) -> int:
    """Run the soak test and return its exit code."""
    try:
        soak.main(args, prog_name="python -m tests.netsim.soak", standalone_mode=False)
    except (CommandError, click.ClickException) as error:
        report = describe_error(error)
        assert report is not None
        click.echo(f"Error: {report.message}\n{report.hint}", err=True)
        return report.code
    return ExitCode.SUCCESS


def _describe_remaining(stats: CampaignStats, profiles: tuple[str, ...], goal: int, jobs: int) -> str:

    left = sum(remaining_seeds(stats, profiles, goal).values())
    if not left:
        return f"Every profile has reached {goal:,} seeds."
    rows = stats.profiles.values()
    each_s = sum(row.real_s for row in rows) / sum(row.seeds for row in rows)
    return f"{left:,} seeds remain to reach {goal:,} per profile (about {left * each_s / jobs / 3600:,.1f} hours)."


def _check_crash_states(path: Path, commit: str, states: int) -> None:

    try:
        for done in soak_crash_states(path, commit, states):
            click.echo(f"{done} of {states} crash states", err=True)
    except Violation as violation:
        message = f"Recovery of a crashed or corrupted data directory violated an invariant: {violation}"
        raise CommandError(
            message, "The message identifies the case that reproduces it.", ExitCode.FAILED
        ) from violation


def _rows(results: SoakTable) -> Iterator[dict[str, object]]:
    for commit, stats in results.commits.items():
        for profile, row in stats.profiles.items():
            yield {
                "commit": commit,
                "profile": profile,
                "seeds": row.seeds,
                "failed": row.failed,
                "first_failed": row.first_failed,
                "virtual_s": round(row.virtual_s),
            }


def _violation_error(result: RunResult) -> CommandError:

    minimized = shrink_failures([job_of(result.profile, result.seed)], [result])
    for failure in minimized:
        print_failure(failure)
    file = minimized[0].file if minimized else f"{result.seed} --profile {result.profile}"
    message = f"{result.profile}-{result.seed} violated {result.check}: {last_line(result.text)}"
    return CommandError(message, f"To reproduce: quorate netsim replay {file}", ExitCode.FAILED)


def _require_no_violations(stats: CampaignStats, commit: str) -> None:
    """Fail if an earlier soak test of this commit found a violation, even if all later seeds passed."""
    failed = [f"{profile}-{row.first_failed}" for profile, row in stats.profiles.items() if row.failed]
    if failed:
        raise CommandError(
            f"An earlier soak test of {commit} found violations: {', '.join(failed)}.",
            f"The scenarios are in {FAILURES_DIR}/. Results start afresh with the commit that fixes them.",
            ExitCode.FAILED,
        )


def _require_full_coverage(stats: CampaignStats, commit: str) -> None:
    gaps = stats.coverage_gaps()
    if gaps:
        seeds = sum(row.seeds for row in stats.profiles.values())
        raise CommandError(
            f"After {seeds} seeds of commit {commit}, no simulation has exercised: {', '.join(gaps)}.",
            "Run more seeds, or add a profile or scenario that covers them.",
            ExitCode.FAILED,
        )
