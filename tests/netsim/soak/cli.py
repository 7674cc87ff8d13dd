"""The command line of the soak test."""

import random
import time
from collections.abc import Sequence
from contextlib import closing

import click

from quorate.cli.common.errors import CommandError, ExitCode, describe_error
from quorate.cli.netsim.options import JOBS, PROFILE, validate_profiles
from quorate.cli.netsim.run import print_failure, print_stats, shrink_failures
from quorate.netsim.runner import campaign
from quorate.netsim.runner.play import RunResult
from quorate.netsim.scenario.violation import Violation
from quorate.testing.scripted import serve_scripts
from tests.netsim.crashes import campaign as crashes
from tests.netsim.soak.jobs import generate_jobs, job_of

PROGRESS_INTERVAL = 100


@click.command()
@click.option(
    "--seconds", type=click.FloatRange(0.0), default=600.0, show_default=True, help="Time limit in real seconds."
)
@click.option(
    "--from",
    "first_seed",
    type=click.IntRange(0),
    default=lambda: random.randrange(10**9),
    help="The first seed (default: random).",
)
@click.option(
    "--crash-states",
    type=click.IntRange(0),
    default=10_000,
    show_default=True,
    help="Test storage recovery on this many simulated crashes, and on as many corrupted data directories.",
)
@PROFILE
@JOBS
def soak(*, seconds: float, first_seed: int, crash_states: int, profiles: tuple[str, ...], jobs: int) -> None:
    """Simulate new seeds until the time limit or the first violation, and then test crash states.

    Unless --profile is given, the command first runs every scenario file with a new seed.

    Exits with code 7 if an invariant is violated, or if some fault or failpoint has not occurred in any run.
    """
    click.echo(f"Starting at seed {first_seed}.", err=True)
    planned = generate_jobs(first_seed, validate_profiles(profiles))
    deadline = time.monotonic() + seconds
    stats = campaign.empty_stats()
    with closing(campaign.run(planned, jobs, serve_scripts)) as results:
        for number, result in enumerate(results, 1):
            stats.add(result)
            if result.failed:
                raise _violation_error(result)
            if number % PROGRESS_INTERVAL == 0:
                click.echo(f"{number:,} seeds simulated.", err=True)
            if time.monotonic() >= deadline:
                break
    print_stats(stats, everything=True)
    if crash_states:
        _check_crash_states(crash_states, first_seed)
    if gaps := stats.coverage_gaps():
        hint = "Run for longer, or add a profile or scenario that covers them."
        raise CommandError(f"No simulation has exercised: {', '.join(gaps)}.", hint, ExitCode.FAILED)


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


def _check_crash_states(states: int, seed: int) -> None:
    click.echo(f"Testing {states:,} crash states ...", err=True)
    try:
        report = crashes.campaign(states, flips=states, truncations=states // 5, seed=seed)
    except Violation as violation:
        message = f"Recovery of a crashed or corrupted data directory violated an invariant: {violation}"
        hint = "The message identifies the case that reproduces it."
        raise CommandError(message, hint, ExitCode.FAILED) from violation
    click.echo(f"\n{report}")


def _violation_error(result: RunResult) -> CommandError:
    minimized = shrink_failures([job_of(result.profile, result.seed)], [result])
    for failure in minimized:
        print_failure(failure)
    file = minimized[0].file if minimized else f"{result.seed} --profile {result.profile}"
    message = f"{result.profile}-{result.seed} violated {result.check}: {campaign.last_line(result.text)}"
    return CommandError(message, f"To reproduce: quorate netsim replay {file}", ExitCode.FAILED)
