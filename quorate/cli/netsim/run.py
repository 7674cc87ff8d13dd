"""The `quorate netsim run` command.

Progress is printed on stderr.
"""

import math
import time
from collections.abc import Iterable, Iterator
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, OUTPUT, resolve_output
from quorate.cli.common.output import TABLE, Output
from quorate.cli.netsim.options import JOBS, OUT, PROFILE, validate_profiles
from quorate.cli.netsim.replay import write_html

if TYPE_CHECKING:
    from quorate.netsim.runner.campaign import CampaignJob, CampaignStats
    from quorate.netsim.runner.failures import MinimizedFailure
    from quorate.netsim.runner.play import RunResult


LINE_INTERVAL_S = 10.0


def with_progress(results: "Iterable[RunResult]", total: int) -> "Iterator[RunResult]":
    """Yield the results, and report each violation at once and the progress periodically."""
    started = printed_at = time.monotonic()
    failed = 0
    for number, result in enumerate(results, 1):
        if result.failed:
            failed += 1
            click.echo(_describe_violation(result), err=True)
        now = time.monotonic()
        if now - printed_at >= LINE_INTERVAL_S:
            printed_at = now
            so_far = f"{failed} failed" if failed else "no violations"
            click.echo(f"{number:,} of {total:,} runs in {now - started:.0f} s, {so_far}", err=True)
        yield result


def _describe_violation(result: "RunResult") -> str:
    from quorate.netsim.runner.campaign import last_line

    return f"{result.profile}-{result.seed} violated {result.check}: {last_line(result.text)}"


SEEDS = 20
FAILURE_FIELDS = ("profile", "seed", "check", "text", "at", "digest")
MAX_SHRUNK_RUNS = 3
"""The maximum number of failing runs to reduce to a minimal scenario. Further failures are only listed by name."""


@click.command(
    epilog=examples("netsim run --profile power --seeds 5", "netsim run --scenario scenario.yaml --seeds 50")
)
@click.option(
    "--seeds",
    type=click.IntRange(1, 10_000_000),
    help=(f"Number of seeds to simulate for each workload profile (default: {SEEDS}) or scenario file (default: 1)."),
)
@click.option(
    "--from",
    "first",
    type=click.IntRange(0),
    help="Seed of the first run (default: 0, or the seed in the scenario file).",
)
@PROFILE
@click.option(
    "--scenario",
    "scenarios",
    type=EXISTING_FILE,
    multiple=True,
    help="Run this scenario file instead of randomly generated scenarios. Repeatable.",
)
@JOBS
@click.option("--seconds", type=click.FloatRange(0.1), help="Start no new runs after this many seconds of real time.")
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Also list the kinds of fault and the crash injection points (failpoints) that no run exercised.",
)
@click.option(
    "--html", type=OUT, help="Write an HTML report of the first failing run, or of the first run if none fails."
)
@OUTPUT
def run(  # noqa: PLR0917  # Click passes options by name.
    seeds: int | None,
    first: int | None,
    profiles: tuple[str, ...],
    scenarios: tuple[Path, ...],
    jobs: int,
    seconds: float | None,
    everything: bool,
    html: Path | None,
    output: str | None,
) -> None:
    """Simulate many seeds and check the invariants.

    Each run simulates about 30 seconds of cluster time in about one second. A profile is a named mix of workload and
    faults. A failing run is reduced to a minimal example, printed and saved as a scenario file that reproduces it.
    The profiles `raft` and `workflows` have much shorter runs, so give them hundreds of seeds or more.

    The output shows the runs per profile, the injected faults, the failpoints reached (places in the code where a crash
    can be injected) and how often each invariant was checked. Exits with code 7 if an invariant was violated.
    """
    from quorate.netsim.runner import campaign
    from quorate.netsim.runner.play import record_run
    from quorate.testing.scripted import serve_scripts

    planned = _build_jobs(validate_profiles(profiles), scenarios, seeds, first)
    stats = campaign.empty_stats()
    failed = []
    runs = 0
    deadline = time.monotonic() + (seconds or math.inf)
    in_time = takewhile(lambda _job: time.monotonic() < deadline, planned)
    try:
        for result in with_progress(campaign.run(in_time, jobs, serve_scripts), len(planned)):
            stats.add(result)
            runs += 1
            if result.failed:
                failed.append(result)
    except KeyboardInterrupt:
        names = ", ".join(f"{result.profile}-{result.seed} ({result.check})" for result in failed)
        verdict = f"violations in {names}" if failed else "no violations"
        click.echo(f"\nAfter {runs:,} of {len(planned):,} runs: {verdict}.", err=True)
        raise
    minimized = shrink_failures(planned, failed)
    if html is not None:
        scenario = minimized[0].run.scenario if minimized else planned[0].build_scenario()
        write_html(html, record_run(scenario, runtime=serve_scripts, messages=True))
    printer = resolve_output(output)
    if printer.is_json:
        summaries = [{name: getattr(result, name) for name in FAILURE_FIELDS} for result in failed]
        printer.document({"failed": summaries, "files": [str(failure.file) for failure in minimized], "stats": stats})
    else:
        print_stats(stats, everything=everything)
        for failure in minimized:
            print_failure(failure)
        if not failed:
            virtual_s = sum(row.virtual_s for row in stats.profiles.values())
            click.echo(f"\nNo violations in {_format_count(runs, 'run')}, {virtual_s:,.0f} virtual seconds.")
    if failed:
        source = minimized[0].file if minimized else f"{failed[0].seed} --profile {failed[0].profile}"
        message = f"{len(failed)} of {runs} runs violated an invariant. First, {_describe_violation(failed[0])}"
        raise CommandError(message, f"To reproduce: quorate netsim replay {source}", ExitCode.FAILED)


def _build_jobs(
    profiles: tuple[str, ...], scenarios: tuple[Path, ...], seeds: int | None, first: int | None
) -> "list[CampaignJob]":
    import msgspec

    from quorate.netsim.runner import loader
    from quorate.netsim.runner.campaign import CampaignJob, interleave_jobs
    from quorate.netsim.runner.profiles import PROFILES

    jobs: list[CampaignJob] = []
    for file in scenarios:
        scenario = loader.load_scenario(file)
        start = scenario.seed if first is None else first
        jobs += (
            CampaignJob(file.stem, seed, msgspec.structs.replace(scenario, seed=seed))
            for seed in range(start, start + (seeds or 1))
        )
    names = profiles or (() if scenarios else tuple(PROFILES))
    start = first or 0
    jobs += interleave_jobs(names, range(start, start + (seeds or SEEDS)))
    return jobs


def shrink_failures(jobs: "list[CampaignJob]", failed: "list[RunResult]") -> "list[MinimizedFailure]":
    from quorate.netsim.runner.failures import FAILURES_DIR, minimize_failure
    from quorate.testing.scripted import serve_scripts

    scenarios = {(job.profile, job.seed): job for job in jobs}
    minimized = []
    for result in failed[:MAX_SHRUNK_RUNS]:
        name = f"{result.profile}-{result.seed}"
        click.echo(f"Shrinking {name}, which violated {result.check} ...", err=True)
        scenario = scenarios[result.profile, result.seed].build_scenario()
        failure = minimize_failure(scenario, name, Path(FAILURES_DIR), serve_scripts)
        if failure is not None:
            minimized.append(failure)
    return minimized


def print_stats(stats: "CampaignStats", *, everything: bool) -> None:
    """Print the simulation statistics. `everything` includes the faults and failpoints that no run exercised."""
    table = Output(TABLE)
    profiles = [
        {"profile": name, "seeds": row.seeds, "failed": row.failed, "first_failed": row.first_failed}
        | {"virtual_s": round(row.virtual_s), "speed": f"{row.virtual_s / row.real_s:.0f} x" if row.real_s else ""}
        for name, row in stats.profiles.items()
    ]
    table.rows(("profile", "seeds", "failed", "first_failed", "virtual_s", "speed"), profiles)
    for title, column, counts in (("fault", "injected", stats.faults), ("failpoint", "reached", stats.failpoints)):
        click.echo()
        rows = [{title: name, column: n or "never"} for name, n in sorted(counts.items()) if n or everything]
        table.rows((title, column), rows or [{title: f"no {title}", column: ""}])
    click.echo()
    checks = [
        {"check": name, "evaluated": stats.checks.get(name, 0), "violations": stats.violations.get(name, 0)}
        for name in sorted({*stats.checks, *stats.violations})
    ]
    table.rows(("check", "evaluated", "violations"), checks)
    if not everything and (gaps := stats.coverage_gaps()):
        click.echo(f"\nFaults and failpoints that were not covered: {len(gaps)} (--all lists them).")


def _format_count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def print_failure(failure: "MinimizedFailure") -> None:
    scenario = failure.run.scenario
    size = f"{_format_count(len(scenario.faults), 'fault')}, {_format_count(len(scenario.operations), 'operation')}"
    tried = f"{_format_count(failure.shrunk.runs, 'smaller scenario')} tried" + (
        "" if failure.shrunk.finished else ", shrinking stopped early"
    )
    click.echo(f"\n{scenario.name}: {size} ({tried})\n\n{failure.run.transcript}")
    click.echo(f"Saved as {failure.file}. To reproduce: quorate netsim replay {failure.file}")
