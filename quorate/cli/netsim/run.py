"""The `quorate netsim run` command.

Progress is printed on stderr.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, OUTPUT, resolve_output
from quorate.cli.common.output import TABLE, Output
from quorate.cli.netsim.options import JOBS, OUT, PROFILE, validate_profiles

if TYPE_CHECKING:
    from quorate.netsim.runner.campaign import CampaignJob, CampaignStats
    from quorate.netsim.runner.failures import MinimizedFailure
    from quorate.netsim.runner.play import RunResult
    from quorate.netsim.scenario.scenario import Scenario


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
    The profile `raft` tests only Raft and leases, in much shorter runs, so give it a thousand seeds or more.

    The output shows the runs per profile, the injected faults, the failpoints reached (places in the code where a crash
    can be injected) and how often each invariant was checked. Exits with code 7 if an invariant was violated.
    """
    from quorate.netsim.runner import campaign

    planned = _build_jobs(validate_profiles(profiles), scenarios, seeds, first)
    if not planned:
        raise CommandError("No runs were selected.", "Specify --profile or --scenario.", ExitCode.REJECTED)
    stats, failed = campaign.empty_stats(), []
    deadline = None if seconds is None else time.monotonic() + seconds
    try:
        for result in with_progress(campaign.run(_until_deadline(planned, deadline), jobs), len(planned)):
            stats.add(result)
            if result.failed:
                failed.append(result)
    except KeyboardInterrupt:
        click.echo(f"\n{_partial_summary(stats, failed, len(planned))}", err=True)
        raise
    minimized = shrink_failures(planned, failed)
    if html is not None:
        _write_html(html, minimized[0].run.scenario if minimized else planned[0].build_scenario())
    printer = resolve_output(output)
    if printer.is_json:
        printer.document(_as_document(stats, failed, minimized))
    else:
        (print_stats if everything else print_covered)(stats)
        for failure in minimized:
            print_failure(failure)
        if not failed:
            click.echo(f"\n{_summary(stats)}")
    if failed:
        raise violation_error(stats, failed, minimized)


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


def _until_deadline(jobs: "list[CampaignJob]", deadline: float | None) -> "Iterator[CampaignJob]":
    for job in jobs:
        if deadline is not None and time.monotonic() >= deadline:
            return
        yield job


def shrink_failures(jobs: "list[CampaignJob]", failed: "list[RunResult]") -> "list[MinimizedFailure]":
    from quorate.netsim.runner.failures import FAILURES_DIR, minimize_failure

    scenarios = {(job.profile, job.seed): job for job in jobs}
    minimized = []
    for result in failed[:MAX_SHRUNK_RUNS]:
        name = f"{result.profile}-{result.seed}"
        click.echo(f"Shrinking {name}, which violated {result.check} ...", err=True)
        scenario = scenarios[result.profile, result.seed].build_scenario()
        failure = minimize_failure(scenario, name, Path(FAILURES_DIR))
        if failure is not None:
            minimized.append(failure)
    return minimized


def _write_html(path: Path, scenario: "Scenario") -> None:
    from quorate.cli.netsim.replay import write_html
    from quorate.netsim.runner.play import record_run

    write_html(path, record_run(scenario, messages=True))


def print_covered(stats: "CampaignStats") -> None:
    """Print the simulation statistics, listing only the faults and failpoints that some run exercised."""
    gaps = len(stats.coverage_gaps())
    _print_tables(stats, lambda counts: {name: count for name, count in counts.items() if count})
    if gaps:
        click.echo(f"\n{gaps} faults and failpoints were not covered (--all lists them).")


def print_stats(stats: "CampaignStats") -> None:
    """Print the simulation statistics, including the faults and failpoints that no run exercised."""
    _print_tables(stats, dict)


def _print_tables(stats: "CampaignStats", select: Callable[[Mapping[str, int]], dict[str, int]]) -> None:
    table = Output(TABLE)
    table.rows(("profile", "seeds", "failed", "first_failed", "virtual_s", "speed"), _profile_rows(stats))
    for title, counts, columns in (
        ("fault", select(stats.faults), ("fault", "injected")),
        ("failpoint", select(stats.failpoints), ("failpoint", "reached")),
    ):
        click.echo()
        rows = [{columns[0]: name, columns[1]: count or "never"} for name, count in sorted(counts.items())]
        table.rows(columns, rows or [{columns[0]: f"no {title}", columns[1]: ""}])
    click.echo()
    names = sorted({*stats.checks, *stats.violations})
    checks = [
        {"check": name, "evaluated": stats.checks.get(name, 0), "violations": stats.violations.get(name, 0)}
        for name in names
    ]
    table.rows(("check", "evaluated", "violations"), checks)


def _summary(stats: "CampaignStats") -> str:
    """Return the summary line that is printed when no run violated an invariant."""
    runs = sum(row.seeds for row in stats.profiles.values())
    virtual_s = sum(row.virtual_s for row in stats.profiles.values())
    return f"No violations in {runs:,} {'run' if runs == 1 else 'runs'}, {virtual_s:,.0f} virtual seconds."


def _partial_summary(stats: "CampaignStats", failed: "list[RunResult]", planned: int) -> str:
    runs = sum(row.seeds for row in stats.profiles.values())
    names = ", ".join(f"{result.profile}-{result.seed} ({result.check})" for result in failed)
    return f"After {runs:,} of {planned:,} runs: " + (f"violations in {names}." if failed else "no violations.")


def _profile_rows(stats: "CampaignStats") -> list[dict[str, Any]]:
    return [
        {
            "profile": name,
            "seeds": row.seeds,
            "failed": row.failed,
            "first_failed": row.first_failed,
            "virtual_s": round(row.virtual_s),
            "speed": f"{row.virtual_s / row.real_s:.0f} x" if row.real_s else "",
        }
        for name, row in stats.profiles.items()
    ]


def print_failure(failure: "MinimizedFailure") -> None:
    size = f"{len(failure.run.scenario.faults)} faults, {len(failure.run.scenario.operations)} operations"
    tried = f"{failure.shrunk.runs} smaller scenarios tried" + (
        "" if failure.shrunk.finished else ", shrinking stopped early"
    )
    click.echo(f"\n{failure.run.scenario.name}: {size} ({tried})\n\n{failure.run.transcript}")
    click.echo(f"Saved as {failure.file}. To reproduce: quorate netsim replay {failure.file}")


def _as_document(
    stats: "CampaignStats", failed: "list[RunResult]", minimized: "list[MinimizedFailure]"
) -> dict[str, Any]:
    return {
        "failed": [
            {name: getattr(result, name) for name in ("profile", "seed", "check", "text", "at", "digest")}
            for result in failed
        ],
        "files": [str(failure.file) for failure in minimized],
        "stats": stats,
    }


def violation_error(
    stats: "CampaignStats", failed: "list[RunResult]", minimized: "list[MinimizedFailure]"
) -> CommandError:
    from quorate.netsim.runner.campaign import last_line

    runs = sum(row.seeds for row in stats.profiles.values())
    first = failed[0]
    which = f"{first.profile}-{first.seed}: {first.check}: {last_line(first.text)}"
    replay_args = minimized[0].file if minimized else f"{first.seed} --profile {first.profile}"
    return CommandError(
        f"{len(failed)} of {runs} runs violated an invariant. The first was {which}",
        f"To reproduce: quorate netsim replay {replay_args}",
        ExitCode.FAILED,
    )
