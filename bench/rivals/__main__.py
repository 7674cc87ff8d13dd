"""The command line of the comparison. `make bench-rivals ARGS=--help` lists the options."""

import functools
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
from bench.rivals.contestant import INTERPRETER, ContestantError, start_contestant
from bench.rivals.publish import PublishError, check_publishable, check_rounds, load_json, publish, save_json
from bench.rivals.results import Results
from bench.rivals.rounds import LONG_ROW_S, ROUNDS, measure_rows
from bench.rivals.rows import OTHER, ROWS, TITLES
from bench.rivals.table import format_table

BENCH_DIRECTORY = Path(__file__).parents[1]
PRODUCTS = tuple(system for system in TITLES if system != OTHER)


@click.command()
@click.option("--row", "rows", multiple=True, type=click.Choice(list(ROWS)), help="Measure only this row. Repeatable.")
@click.option(
    "--system", "systems", multiple=True, type=click.Choice(PRODUCTS), help="Measure only this system. Repeatable."
)
@click.option(
    "--against",
    "other_checkout",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help=f"Compare with this checkout of Quorate, which needs {INTERPRETER}. Rivals run only if --system names them.",
)
@click.option(
    "--rounds",
    type=click.IntRange(min=1),
    help=f"The number of rounds. Defaults to {ROUNDS}, or for rows with long bursts to about {LONG_ROW_S:g} seconds.",
)
@click.option(
    "--scale",
    type=click.FloatRange(min=0, min_open=True),
    default=1.0,
    help="Multiply the size of each burst, for example by 0.01 for a smoke test.",
)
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
    help="Update the measured rows in both READMEs, the chart and the JSON file.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=BENCH_DIRECTORY,
    help="Directory for temporary data, on the disk under test. Defaults to bench/.",
)
def main(  # noqa: PLR0913 - one parameter per option
    *,
    rows: tuple[str, ...],
    systems: tuple[str, ...],
    other_checkout: Path | None,
    rounds: int | None,
    scale: float,
    output: Path | None,
    load: Path | None,
    should_publish: bool,
    directory: Path,
) -> None:
    """Compare Quorate with Celery, Dramatiq, DBOS and Restate, or with another checkout of Quorate."""
    try:
        if load is not None:
            results = load_json(load)
        else:
            systems_by_row = _select(rows or tuple(ROWS), systems, other_checkout)
            if should_publish:  # Fail before the measurement, which takes minutes.
                check_publishable(systems_by_row, scale)
                for row in systems_by_row:
                    check_rounds(row, rounds or ROUNDS)
            results = _measure(systems_by_row, rounds, scale, directory, other_checkout)
        click.echo(format_table(results))
        if output is not None:
            save_json(results, output)
        if should_publish:
            publish(results, BENCH_DIRECTORY)
    except (PublishError, ContestantError) as error:
        raise click.ClickException(str(error)) from error


def _select(rows: tuple[str, ...], systems: tuple[str, ...], other_checkout: Path | None) -> dict[str, list[str]]:
    """Return the selected systems of each selected row that has any. A row brings its baseline with it."""
    selected = {*rows, *(ROWS[row].baseline for row in rows)}
    if other_checkout is None:
        systems, others = systems or PRODUCTS, []
    elif (other_checkout / INTERPRETER).exists():
        systems, others = ("quorate", *systems), [OTHER]
    else:
        raise click.ClickException(f"{other_checkout / INTERPRETER} does not exist; run `make venv` in that checkout")
    candidates = {row: [system for system in ROWS[row].systems if system in systems] for row in ROWS if row in selected}
    if not any(candidates.values()):
        raise click.ClickException("the selected systems have none of the selected rows")
    return {row: own_systems + others for row, own_systems in candidates.items() if own_systems}


def _measure(
    systems_by_row: dict[str, list[str]], rounds: int | None, scale: float, directory: Path, other_checkout: Path | None
) -> Results:
    os.sync()  # Writing back a fresh installation would slow down the first rounds.
    systems = tuple(system for system in PRODUCTS if any(system in selected for selected in systems_by_row.values()))
    environment = f"{_describe_machine(directory)}\n{_describe_software(systems)}"
    if "slow-disk" in systems_by_row and "celery" in systems and shutil.which("cc") is None:
        raise click.ClickException("the row slow-disk needs a C compiler to delay the flushes of Redis; install `cc`")
    start = functools.partial(start_contestant, scale=scale, parent=directory, other_checkout=other_checkout)
    samples = measure_rows(systems_by_row, start, rounds, functools.partial(click.echo, err=True))
    return Results(dict.fromkeys(samples, environment), samples, scale)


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
        versions.append(_describe_restate() if system == "restate" else f"{TITLES[system]} {metadata.version(system)}")
    if {"celery", "dramatiq"} & set(systems):
        if shutil.which("redis-server") is None:
            raise click.ClickException("redis-server is not on the PATH; install Redis, or run `make bench-rivals`")
        banner = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
        versions.append(f"Redis {banner.partition('v=')[2].partition(' ')[0]}")
    return f"Versions: {', '.join(versions)}."


def _describe_restate() -> str:
    if shutil.which("restate-server") is None:
        raise click.ClickException("restate-server is not on the PATH; run `make bench-rivals`")
    banner = subprocess.run(["restate-server", "--version"], capture_output=True, text=True, check=True).stdout
    return f"Restate {banner.split()[-1]} with its Python SDK {metadata.version('restate-sdk')}"


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
