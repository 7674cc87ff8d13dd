"""Record the results in the repository: the raw samples, the chart and the tables in the two READMEs.

Invariant: the two values of a published ratio come from the same invocation.
"""

from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from bench.rivals.chart import draw_chart
from bench.rivals.results import Results
from bench.rivals.rounds import LONG_ROUNDS_MIN, ROUNDS
from bench.rivals.rows import OTHER, ROWS, TITLES
from bench.rivals.table import format_summary, format_table

BEGIN = "<!-- Start of the generated results. -->"
END = "<!-- End of the generated results. -->"


class PublishError(Exception):
    """A run lacks something that the published table needs."""


def load_json(path: Path) -> Results:
    return msgspec.json.decode(path.read_bytes(), type=Results)


def save_json(results: Results, path: Path) -> None:
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")


def check_publishable(systems_by_row: Mapping[str, Collection[str]], scale: float) -> None:
    """Raise PublishError unless a run of these rows and systems contains both values of each ratio that it affects."""
    if scale != 1:
        raise PublishError(f"cannot publish workloads that are scaled by {scale:g}; omit --scale")
    for name, systems in systems_by_row.items():
        if OTHER in systems:
            raise PublishError("cannot publish a comparison with another checkout; omit --against")
        missing = [system for system in ROWS[name].systems if system not in systems]
        if missing:
            raise PublishError(f"cannot publish the row {name} without {TITLES[missing[0]]}; add --system {missing[0]}")
    for name, row in ROWS.items():
        if row.baseline and (name in systems_by_row) != (row.baseline in systems_by_row):
            raise PublishError(f"cannot publish only one of the rows {name} and {row.baseline}; select both with --row")


def check_rounds(name: str, rounds: int) -> None:
    """Raise PublishError if a row has too few rounds to be published."""
    required = {"short": ROUNDS, "long": LONG_ROUNDS_MIN, "once": 1}[ROWS[name].pace]
    if rounds < required:
        raise PublishError(f"cannot publish {rounds} rounds of the row {name}, which needs {required}; omit --rounds")


def publish(measured: Results, directory: Path) -> None:
    """Replace the measured rows in the benchmarks' directory and in the README above it, and keep the other rows."""
    check_publishable(measured.samples, measured.scale)
    for name in measured.samples:
        check_rounds(name, measured.count_rounds(name))
    results = _merge(load_json(directory / "results.json"), measured)
    save_json(results, directory / "results.json")
    (directory / "results.svg").write_text(draw_chart(results), "utf-8")
    chart = "![Bar charts of the results in the table above](results.svg)"
    _replace_results(directory / "README.md", f"{format_table(results)}\n\n{chart}")
    _replace_results(directory.parent / "README.md", format_summary(results))


def _replace_results(readme: Path, generated: str) -> None:
    text = readme.read_text("utf-8")
    before, after = text[: text.index(BEGIN)], text[text.index(END) :]
    readme.write_text(f"{before}{BEGIN}\n\n{generated}\n\n{after}", "utf-8")


def _merge(published: Results, measured: Results) -> Results:
    environments = published.environments | measured.environments
    samples = published.samples | measured.samples
    rows = [row for row in ROWS if row in samples]
    return Results({row: environments[row] for row in rows}, {row: samples[row] for row in rows})
