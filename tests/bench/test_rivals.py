"""The ratios, verdicts and reports of the comparison with Celery and Dramatiq. No test starts a system."""

import shutil
from pathlib import Path
from xml.etree import ElementTree

import msgspec
import pytest
from click.testing import CliRunner

from bench.rivals import __main__ as cli
from bench.rivals.results import ROWS, Results
from bench.rivals.table import format_table
from bench.rivals.workloads import WrongResultError, check_results


def results_of(row: str, **samples: list[float]) -> Results:
    return Results("A test machine.", False, {row: samples})


def full_results(*, quick: bool = False) -> Results:
    return Results(
        "A test machine.", quick, {row: {system: [0.0, 2.0, 3.0] for system in ROWS[row].systems} for row in ROWS}
    )


def test_ratio_divides_medians() -> None:
    assert results_of("latency", quorate=[2, 90, 3], celery=[1, 6, 7]).ratio("latency", "celery") == 0.5


@pytest.mark.parametrize(
    ("row", "quorate", "verdict"),
    [
        ("latency", 101, "missed"),
        ("latency", 100, "met"),
        ("latency", 70, "goal met"),
        ("loop", 99, "missed"),
        ("loop", 199, "met"),
        ("loop", 200, "goal met"),
        ("bulk", 1_399, "missed"),
        ("bulk", 1_400, "met"),
        ("idle-writes", 1.1, "missed"),
        ("idle-writes", 1, "met"),
        ("idle-writes", 0, "goal met"),
        ("idle-memory", 1_000, ""),
    ],
)
def test_verdict_follows_direction_and_rival_of_each_target(row: str, quorate: float, verdict: str) -> None:
    assert results_of(row, quorate=[quorate], celery=[100], dramatiq=[200]).verdict(row) == verdict


def test_verdict_needs_the_systems_that_the_target_names() -> None:
    assert results_of("bulk", quorate=[9_000], celery=[1]).verdict("bulk") == ""
    assert results_of("idle-writes", celery=[0]).verdict("idle-writes") == ""
    assert results_of("loop", quorate=[9_000], celery=[1]).verdict("loop") == "met"


def test_table_shows_median_range_ratios_targets_and_verdict() -> None:
    table = format_table(results_of("loop", quorate=[500, 300, 400], celery=[200] * 3, dramatiq=[800] * 3))
    assert [cell.strip() for cell in table.splitlines()[2].split("|")[2:-1]] == [
        "400 (300–500)",
        "200 (200–200)",
        "800 (800–800)",
        "2.00x Celery, 0.50x Dramatiq",
        "≥ 1x Celery",
        "≥ 1x Dramatiq",
        "met",
    ]


@pytest.mark.parametrize("results", [[1], [1, None], [1, 1, 1]])
def test_missing_wrong_or_extra_result_fails_the_run(results: list[object]) -> None:
    with pytest.raises(WrongResultError):
        check_results(results, [1, 1])


@pytest.fixture
def bench_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    shutil.copy(cli.BENCH_DIRECTORY / "README.md", tmp_path)
    monkeypatch.setattr(cli, "BENCH_DIRECTORY", tmp_path)
    return tmp_path


def publish(results: Results, directory: Path) -> int:
    (directory / "input.json").write_bytes(msgspec.json.encode(results))
    return CliRunner().invoke(cli.main, ["--load", str(directory / "input.json"), "--publish"]).exit_code


def test_publishing_replaces_the_table_and_keeps_the_rest_of_the_readme(bench_directory: Path) -> None:
    assert [publish(full_results(), bench_directory) for _ in range(2)] == [0, 0]
    readme = (bench_directory / "README.md").read_text("utf-8")
    assert readme.count(format_table(full_results())) == 1
    assert readme.startswith("# Benchmarks")
    assert "## Method" in readme
    chart = ElementTree.parse(bench_directory / "results.svg")
    assert len(chart.findall(".//*[@class='bar quorate']")) == len(ROWS)


@pytest.mark.parametrize("results", [full_results(quick=True), results_of("bulk", quorate=[1])])
def test_partial_run_is_not_published(results: Results, bench_directory: Path) -> None:
    assert publish(results, bench_directory) == 1
    assert not (bench_directory / "results.json").exists()
