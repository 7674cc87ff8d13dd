"""The workloads, ratios, verdicts and reports of the comparison with the rivals. No test starts a system."""

import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import msgspec
import pytest
from click.testing import CliRunner

from bench.rivals import __main__ as cli
from bench.rivals import workloads
from bench.rivals.publish import load_json
from bench.rivals.results import ROWS, TASK_ROWS, WORKFLOW_ROWS, Results, Target
from bench.rivals.systems import Engine
from bench.rivals.table import format_table
from bench.rivals.trial import Trial
from bench.rivals.workloads import WorkflowWorkloads, WrongResultError, check_results


def results_of(row: str, **samples: list[float]) -> Results:
    return Results({row: "A test machine."}, False, {row: samples})


def full_results(rows: Iterable[str] = ROWS, *, quick: bool = False) -> Results:
    samples = {row: {system: [0.0, 2.0, 3.0] for system in ROWS[row].systems} for row in rows}
    return Results(dict.fromkeys(samples, "A test machine."), quick, samples)


def test_ratio_divides_medians() -> None:
    assert results_of("latency", quorate=[2, 90, 3], celery=[1, 6, 7]).ratio("latency", Target(1, "celery")) == 0.5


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


@pytest.mark.parametrize(
    ("row", "baseline", "quorate", "cells"),
    [
        ("signal-2000", "signal-200", 130, ["1.30x `signal-200`", "≤ 1.3x `signal-200`", "", "met"]),
        ("signal-2000", "signal-200", 131, ["1.31x `signal-200`", "≤ 1.3x `signal-200`", "", "missed"]),
        ("children-100", "children-10", 100, ["1.00x `children-10`", "≥ 1x `children-10`", "", "met"]),
        ("children-100", "children-10", 99, ["0.99x `children-10`", "≥ 1x `children-10`", "", "missed"]),
        ("children-100", "workflows", 100, ["", "≥ 1x `children-10`", "", ""]),
    ],
)
def test_row_with_baseline_is_judged_against_quorate_in_that_row(
    row: str, baseline: str, quorate: float, cells: list[str]
) -> None:
    results = full_results([row, baseline])
    results.samples[row]["quorate"], results.samples[baseline]["quorate"] = [quorate], [100]
    assert [cell.strip() for cell in format_table(results).splitlines()[2].split("|")[-5:-1]] == cells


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


@dataclass
class FakeWorkflow:
    name: str
    length: int
    polls_until_waiting: int = 3
    received: int = 0


@pytest.fixture
def submitted() -> list[FakeWorkflow]:
    return []


@pytest.fixture
def engine(submitted: list[FakeWorkflow], monkeypatch: pytest.MonkeyPatch) -> Engine:
    """An engine that loses a signal if any workflow has yet to reach its wait."""
    monkeypatch.setattr(workloads, "SETTLE_S", 0)
    monkeypatch.setattr(workloads, "WAITING_POLL_S", 0)

    def submit(name: str, length: int) -> FakeWorkflow:
        submitted.append(FakeWorkflow(name, length))
        return submitted[-1]

    def awaits_signal(workflow: FakeWorkflow) -> bool:
        workflow.polls_until_waiting -= 1
        return workflow.polls_until_waiting <= 0

    def signal(workflow: FakeWorkflow, value: int) -> None:
        if all(other.polls_until_waiting <= 0 for other in submitted if other.name == workflow.name):
            workflow.received = value

    return Engine(submit, lambda workflow: workflow.length + workflow.received, awaits_signal, signal)


def test_every_workflow_row_is_measured_and_signals_follow_the_waits(engine: Engine) -> None:
    assert set(WorkflowWorkloads(engine, quick=False).measure(WORKFLOW_ROWS)) == set(WORKFLOW_ROWS)


def test_lost_signal_fails_the_run(engine: Engine) -> None:
    never_waits = Engine(engine.submit, engine.result, lambda _: True, engine.signal)
    with pytest.raises(WrongResultError):
        WorkflowWorkloads(never_waits, quick=False).measure(["signal-200"])


@pytest.mark.parametrize(
    ("row", "name", "length", "count"),
    [
        ("async-200", "slow_steps", 2, 200),
        ("async-2000", "slow_steps", 2, 2_000),
        ("children-10", "children", 10, 50),
        ("children-100", "children", 100, 50),
        ("signal-200", "steps_then_signal", 200, 3),
        ("signal-2000", "steps_then_signal", 2_000, 3),
    ],
)
def test_quick_workflow_row_keeps_the_size_in_its_title(
    engine: Engine, submitted: list[FakeWorkflow], row: str, name: str, length: int, count: int
) -> None:
    WorkflowWorkloads(engine, quick=True).measure([row])
    assert [(workflow.name, workflow.length) for workflow in submitted].count((name, length)) == count


@pytest.fixture
def bench_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    shutil.copy(cli.BENCH_DIRECTORY / "README.md", tmp_path)
    shutil.copy(cli.BENCH_DIRECTORY / "results.json", tmp_path)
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


@pytest.fixture
def trials(monkeypatch: pytest.MonkeyPatch) -> list[Trial]:
    """The trials that the command requests. Each one gives 7 for every row."""
    requested: list[Trial] = []

    def run_trial(trial: Trial, _directory: Path) -> dict[str, float]:
        requested.append(trial)
        return dict.fromkeys(trial.rows, 7.0)

    monkeypatch.setattr(cli, "run_trial", run_trial)
    monkeypatch.setattr(cli, "_describe_machine", lambda _: "Another machine.")
    monkeypatch.setattr(cli, "_describe_software", lambda _: "Other versions.")
    monkeypatch.setattr("os.sync", lambda: None)
    return requested


def test_publishing_workflow_rows_keeps_the_task_rows_and_their_environment(
    bench_directory: Path, trials: list[Trial]
) -> None:
    assert publish(full_results(), bench_directory) == 0
    assert CliRunner().invoke(cli.main, ["--publish", *(f"--row={row}" for row in WORKFLOW_ROWS)]).exit_code == 0

    assert trials == [Trial("quorate", WORKFLOW_ROWS, False), Trial("dbos", WORKFLOW_ROWS, False)] * cli.RUNS
    published = load_json(bench_directory / "results.json")
    assert list(published.samples) == list(ROWS)
    assert {row: published.samples[row] for row in TASK_ROWS} == full_results(TASK_ROWS).samples
    assert {published.median(row, "dbos") for row in WORKFLOW_ROWS} == {7}
    readme = (bench_directory / "README.md").read_text("utf-8")
    assert format_table(published) in readme
    assert "`idle-memory`:\nA test machine." in readme
    assert "`children-100`:\nAnother machine." in readme


def test_task_rows_and_workflow_rows_have_separate_trials(trials: list[Trial]) -> None:
    assert CliRunner().invoke(cli.main, ["--quick", "--system=quorate"]).exit_code == 0
    assert [trial.rows for trial in trials] == [TASK_ROWS, WORKFLOW_ROWS]


def test_run_that_cannot_be_published_is_rejected_before_it_starts(bench_directory: Path, trials: list[Trial]) -> None:
    result = CliRunner().invoke(cli.main, ["--publish", "--row=async-200", "--system=quorate"])
    assert (result.exit_code, trials) == (1, [])
    assert "add --system dbos" in result.output


@pytest.mark.parametrize(
    "results",
    [
        full_results(quick=True),
        results_of("bulk", quorate=[1]),
        full_results(["signal-2000"]),
        full_results(["children-10"]),
    ],
)
def test_shortened_or_unpaired_run_is_not_published(results: Results, bench_directory: Path) -> None:
    before = (bench_directory / "results.json").read_bytes()
    assert publish(results, bench_directory) == 1
    assert (bench_directory / "results.json").read_bytes() == before
