"""Record the results in the repository: the raw samples, the chart and the table in the README."""

from pathlib import Path

import msgspec

from bench.rivals.chart import draw_chart
from bench.rivals.results import Results
from bench.rivals.table import format_table

BEGIN = "<!-- Start of the generated results. -->"
END = "<!-- End of the generated results. -->"


def save_json(results: Results, path: Path) -> None:
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")


def publish(results: Results, directory: Path) -> None:
    """Write `results.json` and `results.svg` to a directory, and replace the generated part of its README."""
    save_json(results, directory / "results.json")
    (directory / "results.svg").write_text(draw_chart(results), "utf-8")
    readme = directory / "README.md"
    text = readme.read_text("utf-8")
    before, after = text[: text.index(BEGIN)], text[text.index(END) :]
    chart = "![Bar charts of the results in the table above](results.svg)"
    readme.write_text(f"{before}{BEGIN}\n\n{format_table(results)}\n\n{chart}\n\n{after}", "utf-8")
