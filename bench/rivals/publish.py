"""Record the results in the repository: the raw samples, the chart and the table in the README.

Invariant: the two values of a published ratio come from the same invocation.
"""

from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from bench.rivals.chart import draw_chart
from bench.rivals.results import ROWS, TITLES, Results
from bench.rivals.table import format_table

BEGIN = "<!-- Start of the generated results. -->"
END = "<!-- End of the generated results. -->"


class PublishError(Exception):
    """A run lacks something that the published table needs."""


def load_json(path: Path) -> Results:
    return msgspec.json.decode(path.read_bytes(), type=Results)


def save_json(results: Results, path: Path) -> None:
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")


def check_publishable(systems_by_row: Mapping[str, Collection[str]], *, quick: bool) -> None:
    """Raise PublishError unless a run of these rows and systems contains both values of each ratio that it affects."""
    if quick:
        raise PublishError("cannot publish shortened workloads; omit --quick")
    for name, systems in systems_by_row.items():
        missing = [system for system in ROWS[name].systems if system not in systems]
        if missing:
            raise PublishError(f"cannot publish the row {name} without {TITLES[missing[0]]}; add --system {missing[0]}")
    pairs = [(name, target.baseline) for name, row in ROWS.items() for target in row.targets if target.baseline]
    for name, baseline in pairs:
        if (name in systems_by_row) != (baseline in systems_by_row):
            raise PublishError(f"cannot publish only one of the rows {name} and {baseline}; select both with --row")


def publish(measured: Results, directory: Path) -> None:
    """Replace the measured rows in the `results.json`, `results.svg` and README of a directory, and keep the others."""
    check_publishable(measured.samples, quick=measured.quick)
    results = _merge(load_json(directory / "results.json"), measured)
    save_json(results, directory / "results.json")
    (directory / "results.svg").write_text(draw_chart(results), "utf-8")
    readme = directory / "README.md"
    text = readme.read_text("utf-8")
    before, after = text[: text.index(BEGIN)], text[text.index(END) :]
    chart = "![Bar charts of the results in the table above](results.svg)"
    readme.write_text(f"{before}{BEGIN}\n\n{format_table(results)}\n\n{chart}\n\n{after}", "utf-8")


def _merge(published: Results, measured: Results) -> Results:
    environments = published.environments | measured.environments
    samples = published.samples | measured.samples
    rows = [row for row in ROWS if row in samples]
    return Results({row: environments[row] for row in rows}, False, {row: samples[row] for row in rows})
