"""The command line of the comparison. `make bench-rivals ARGS=--help` lists the options."""

import itertools
import os
import platform
import re
import shutil
import signal
import subprocess
import time
from importlib import metadata, util
from pathlib import Path

import click

from bench import probes
from bench.rivals.publish import PublishError, check_publishable, load_json, publish, save_json
from bench.rivals.results import ROWS, TASK_ROWS, TITLES, WORKFLOW_ROWS, Results
from bench.rivals.table import format_table
from bench.rivals.trial import Trial, TrialError, run_trial

BENCH_DIRECTORY = Path(__file__).parents[1]
RUNS = 3


@click.command()
@click.option("--quick", is_flag=True, help="Run once, with shorter workloads.")
@click.option(
    "--system", "systems", multiple=True, type=click.Choice(list(TITLES)), help="Measure only this system. Repeatable."
)
@click.option("--row", "rows", multiple=True, type=click.Choice(list(ROWS)), help="Measure only this row. Repeatable.")
@click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this JSON file."
)
@click.option(
    "--load",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Read the results from this JSON file instead of measuring.",
)
@click.option(
    "--publish",
    "should_publish",
    is_flag=True,
    help="Update the measured rows in bench/README.md, its chart and its JSON file.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=BENCH_DIRECTORY,
    help="Directory for temporary data, on the disk under test. Defaults to bench/.",
)
def main(
    *,
    quick: bool,
    systems: tuple[str, ...],
    rows: tuple[str, ...],
    output: Path | None,
    load: Path | None,
    should_publish: bool,
    directory: Path,
) -> None:
    """Compare three Quorate peers with Celery and Dramatiq on Redis, and with DBOS."""
    try:
        if load is not None:
            results = load_json(load)
        else:
            systems_by_row = _select(systems or tuple(TITLES), rows or tuple(ROWS))
            if should_publish:
                check_publishable(systems_by_row, quick=quick)  # Fail before the measurement, which takes minutes.
            results = _measure(systems_by_row, quick, directory)
        click.echo(format_table(results))
        if output is not None:
            save_json(results, output)
        if should_publish:
            publish(results, BENCH_DIRECTORY)
    except (PublishError, TrialError) as error:
        raise click.ClickException(str(error)) from error


def _select(systems: tuple[str, ...], rows: tuple[str, ...]) -> dict[str, list[str]]:
    """Return the selected systems of each selected row that has any."""
    candidates = {row: [system for system in ROWS[row].systems if system in systems] for row in ROWS if row in rows}
    if not any(candidates.values()):
        raise click.ClickException("the selected systems have none of the selected rows")
    return {row: own_systems for row, own_systems in candidates.items() if own_systems}


def _measure(systems_by_row: dict[str, list[str]], quick: bool, directory: Path) -> Results:
    os.sync()  # Writing back a fresh installation would slow down the first system.
    systems = tuple(system for system in TITLES if any(system in selected for selected in systems_by_row.values()))
    environment = f"{_describe_machine(directory)}\n{_describe_software(systems)}"
    samples: dict[str, dict[str, list[float]]] = {row: {} for row in systems_by_row}
    runs = 1 if quick else RUNS
    # Each group has servers of its own, so its values are the same whether or not the other group is selected.
    groups = {"tasks": TASK_ROWS, "workflows": WORKFLOW_ROWS}
    for group, run, system in itertools.product(groups, range(1, runs + 1), systems):
        rows = tuple(row for row in groups[group] if system in systems_by_row.get(row, ()))
        if not rows:
            continue
        click.echo(f"Run {run} of {runs}: {TITLES[system]}, {group}", err=True)
        for row, value in run_trial(Trial(system, rows, quick), directory).items():
            samples[row].setdefault(system, []).append(round(value, 4))
    return Results(dict.fromkeys(samples, environment), quick, samples)


def _describe_machine(directory: Path) -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    processor = model[1] if model else platform.machine()
    return (
        f"Measured on {time.strftime('%Y-%m-%d')} with {os.cpu_count()} cores ({processor}), of which "
        f"{probes.idle_cores():.1f} were idle. An fsync took {probes.flush_ms(directory):.2f} ms."
    )


def _describe_software(systems: tuple[str, ...]) -> str:
    """List the versions of the systems. Raises ClickException if one of them is not installed."""
    versions = [f"Python {platform.python_version()}"]
    for system in systems:
        if util.find_spec(system) is None:
            raise click.ClickException(
                f"{TITLES[system]} is not installed in this environment; run `make bench-rivals`"
            )
        versions.append(f"{TITLES[system]} {metadata.version(system)}")
    if {"celery", "dramatiq"} & set(systems):
        if shutil.which("redis-server") is None:
            raise click.ClickException("redis-server is not on the PATH; install Redis, or run `make bench-rivals`")
        banner = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
        versions.append(f"Redis {banner.partition('v=')[2].partition(' ')[0]}")
    return f"Versions: {', '.join(versions)}."


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
