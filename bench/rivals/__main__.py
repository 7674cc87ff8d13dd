"""The command line of the comparison. `make bench-rivals ARGS=--help` lists the options."""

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
import msgspec

from bench import probes
from bench.rivals.publish import publish, save_json
from bench.rivals.results import ROWS, TITLES, Results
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
    help="Update the table in bench/README.md, its chart and its JSON file.",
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
    if load is not None:
        results = msgspec.json.decode(load.read_bytes(), type=Results)
    else:
        systems = systems or tuple(TITLES)
        rows = tuple(row for row in ROWS if (row in rows or not rows) and set(ROWS[row].systems) & set(systems))
        systems = tuple(name for name in TITLES if name in systems and any(name in ROWS[row].systems for row in rows))
        if not rows:
            raise click.ClickException("the selected systems have none of the selected rows")
        results = _measure(systems, rows, quick, directory)
    click.echo(format_table(results))
    if output is not None:
        save_json(results, output)
    if should_publish:
        if results.quick or list(results.samples) != list(ROWS) or results.systems != list(TITLES):
            raise click.ClickException("cannot publish a partial run; omit --quick, --system and --row")
        publish(results, BENCH_DIRECTORY)


def _measure(systems: tuple[str, ...], rows: tuple[str, ...], quick: bool, directory: Path) -> Results:
    os.sync()  # Writing back a fresh installation would slow down the first system.
    environment = f"{_describe_machine(directory)}\n{_describe_software(systems)}"
    samples: dict[str, dict[str, list[float]]] = {row: {} for row in rows}
    runs = 1 if quick else RUNS
    for run in range(1, runs + 1):
        for system in systems:
            click.echo(f"Run {run} of {runs}: {TITLES[system]}", err=True)
            own_rows = tuple(row for row in rows if system in ROWS[row].systems)
            try:
                values = run_trial(Trial(system, own_rows, quick), directory)
            except TrialError as error:
                raise click.ClickException(str(error)) from error
            for row, value in values.items():
                samples[row].setdefault(system, []).append(round(value, 4))
    return Results(environment, quick, samples)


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
