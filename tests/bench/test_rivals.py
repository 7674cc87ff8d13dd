"""The rounds, workloads, ratios, verdicts and reports of the comparison with the rivals."""

import shutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree

import msgspec
import pytest
from click.testing import CliRunner

from bench.rivals import __main__ as cli
from bench.rivals import rounds, workloads
from bench.rivals.contestant import CHECKOUT, INTERPRETER, ContestantError, start_contestant
from bench.rivals.publish import BEGIN, END, load_json
from bench.rivals.results import Results
from bench.rivals.rounds import LONG_ROUNDS_MIN, ROUNDS, RunBurst, measure_rows
from bench.rivals.rows import OTHER, ROWS, Setup, Target
from bench.rivals.systems import Engine, System
from bench.rivals.table import format_table
from bench.rivals.workloads import WorkflowWorkloads, Workloads, WrongResultError, check_results
from quorate.platforms.launcher import ProcessLauncher

WORKFLOW_ROWS = [name for name, row in ROWS.items() if row.setup == "workflows"]


def results_of(row: str, **samples: list[float]) -> Results:
    return Results({row: "A test machine."}, {row: samples})


def full_results(rows: Iterable[str] = ROWS, *, scale: float = 1, count: int = ROUNDS) -> Results:
    samples = {row: {system: [float(n) for n in range(count)] for system in ROWS[row].systems} for row in rows}
    return Results(dict.fromkeys(samples, "A test machine."), samples, scale)


def read_cells(results: Results) -> list[str]:
    """Return the cells of the table's first row, without its title."""
    return [cell.strip() for cell in format_table(results).splitlines()[2].split("|")[2:-1]]


def test_ratio_pairs_the_values_of_each_round() -> None:
    """The medians are equal, but Quorate took half of Celery's time in most rounds."""
    results = results_of("latency", quorate=[1, 2, 4, 8, 16], celery=[2, 4, 8, 16, 1])
    assert results.ratio("latency", Target(1, "celery")) == (0.5, 0.5, 0.5)


@pytest.mark.parametrize(
    ("row", "quorate", "verdict"),
    [
        ("latency", 96, "missed"),
        ("latency", 95, "met"),
        ("latency", 70, "goal met"),
        ("loop", 105, "missed"),
        ("loop", 106, "met"),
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
    results = full_results([row, baseline], count=1)
    results.samples[row]["quorate"], results.samples[baseline]["quorate"] = [quorate], [100]
    del results.samples[row]["restate"]
    assert read_cells(results)[-4:] == cells


def test_ratio_to_restate_is_shown_without_affecting_the_verdict() -> None:
    cells = read_cells(results_of("signal-200", quorate=[4], dbos=[8], restate=[2]))
    assert cells[-4:] == ["0.50x DBOS, 2.00x Restate", "≤ 1x DBOS", "", "met"]


def test_table_shows_medians_quartiles_rounds_ratios_targets_and_verdict() -> None:
    assert read_cells(results_of("loop", quorate=[600, 200, 400], celery=[200] * 3, dramatiq=[1_000] * 3)) == [
        "400 (300–500)",
        "200 (200–200)",
        "1,000 (1,000–1,000)",
        "3",
        "2.00x Celery (1.50–2.50), 0.40x Dramatiq (0.30–0.50)",
        "≥ 1.05x Celery",
        "≥ 1x Dramatiq",
        "met",
    ]


@pytest.mark.parametrize(
    ("row", "ours", "theirs", "cell"),
    [
        ("latency", 109, 100, "1.09x"),
        ("latency", 111, 100, "1.11x, more than 10% worse"),
        ("loop", 111, 100, "1.11x"),
        ("loop", 89, 100, "0.89x, more than 10% worse"),
        ("idle-writes", 0, 0, "1.00x"),
        ("idle-writes", 1, 0, "infx, more than 10% worse"),
    ],
)
def test_table_marks_a_row_that_is_worse_than_in_the_other_checkout(
    row: str, ours: float, theirs: float, cell: str
) -> None:
    assert read_cells(results_of(row, quorate=[ours], other=[theirs]))[-1] == cell


@dataclass
class FakeSystems:
    """Records what the rounds ask of the systems. The value of a burst is its position among all bursts."""

    running: set[tuple[str, Setup]] = field(default_factory=set)
    starts: int = 0
    bursts: list[tuple[str, Setup, str]] = field(default_factory=list)
    running_by_workload: dict[str, set[tuple[str, Setup]]] = field(default_factory=dict)

    @contextmanager
    def start(self, system: str, setup: Setup, **_options: object) -> Iterator[RunBurst]:
        def run_burst(workload: str) -> float:
            assert (system, setup) in self.running
            self.bursts.append((system, setup, workload))
            self.running_by_workload[workload] = set(self.running)
            return len(self.bursts) - 1

        self.starts += 1
        self.running.add((system, setup))
        try:
            yield run_burst
        finally:
            self.running.remove((system, setup))


@pytest.fixture
def systems(monkeypatch: pytest.MonkeyPatch) -> FakeSystems:
    """The systems that the command starts."""
    fakes = FakeSystems()
    monkeypatch.setattr(cli, "start_contestant", fakes.start)
    monkeypatch.setattr(cli, "_describe_machine", lambda _: "Another machine.")
    monkeypatch.setattr(cli, "_describe_software", lambda _: "Other versions.")
    monkeypatch.setattr("os.sync", lambda: None)
    return fakes


def test_row_and_its_baseline_take_shuffled_turns_in_the_same_rounds(systems: FakeSystems) -> None:
    selection = {"latency": ["quorate", "celery"], "loop": ["quorate"], "backlog": ["quorate"]}
    samples = measure_rows(selection, systems.start, None, lambda _: None)

    series = [*samples["latency"].values(), samples["backlog"]["quorate"]]
    assert [[position // 3 for position in values] for values in series] == [list(range(ROUNDS))] * 3
    assert len({tuple(systems.bursts[first : first + 3]) for first in range(0, 3 * ROUNDS, 3)}) > 1


def test_system_runs_from_its_first_row_to_its_last_and_idle_rows_come_first(systems: FakeSystems) -> None:
    selection = {"one-peer": ["quorate"], "loop": ["celery"], "calls": ["quorate"], "idle-cpu": ["quorate"]}
    measure_rows(selection, systems.start, 2, lambda _: None)

    assert list(systems.running_by_workload.items()) == [
        ("idle-cpu", {("quorate", "tasks")}),
        ("latency", {("quorate", "tasks"), ("quorate", "one-peer")}),
        ("loop", {("quorate", "tasks"), ("celery", "tasks")}),
        ("calls", {("quorate", "tasks")}),
    ]
    assert (systems.starts, systems.running) == (3, set())


@pytest.mark.parametrize(("requested", "expected"), [(None, [ROUNDS, LONG_ROUNDS_MIN, 1]), (7, [7, 7, 1])])
def test_only_a_row_with_long_bursts_ends_early_and_only_by_default(
    systems: FakeSystems, monkeypatch: pytest.MonkeyPatch, requested: int | None, expected: list[int]
) -> None:
    monkeypatch.setattr(rounds, "LONG_ROW_S", 0)
    selection = {"loop": ["quorate"], "bulk": ["quorate"], "calls": ["quorate"]}
    samples = measure_rows(selection, systems.start, requested, lambda _: None)
    assert [len(samples[row]["quorate"]) for row in selection] == expected


@pytest.fixture
def other_checkout(tmp_path: Path) -> Path:
    """A checkout with this interpreter, whose `quorate` package only reports that it was imported."""
    (tmp_path / "other/quorate").mkdir(parents=True)
    (tmp_path / "other/quorate/__init__.py").write_text(
        "import bench, os\nraise SystemExit(f'the other checkout runs {os.path.realpath(bench.__path__[0])}')"
    )
    interpreter = tmp_path / "other" / INTERPRETER
    interpreter.parent.mkdir(parents=True)
    interpreter.write_text(f'#!/bin/sh\necho the other interpreter\nexec "{sys.executable}" "$@"\n')
    interpreter.chmod(0o755)
    return tmp_path / "other"


def test_other_checkout_replaces_the_rivals_and_a_row_brings_its_baseline(
    systems: FakeSystems, other_checkout: Path
) -> None:
    assert CliRunner().invoke(cli.main, ["--row=backlog", f"--against={other_checkout}"]).exit_code == 0
    assert systems.running_by_workload == {
        "latency": {("quorate", "tasks"), (OTHER, "tasks"), ("quorate", "backlog"), (OTHER, "backlog")}
    }


def test_other_checkout_runs_its_own_code_with_these_workloads(other_checkout: Path, tmp_path: Path) -> None:
    with (
        pytest.raises(ContestantError) as raised,
        start_contestant(OTHER, "tasks", scale=1, parent=tmp_path, other_checkout=other_checkout),
    ):
        pass
    assert f"the other interpreter\nthe other checkout runs {CHECKOUT.resolve() / 'bench'}" in str(raised.value)


@pytest.mark.slow
def test_contestant_answers_each_burst_and_removes_its_data(tmp_path: Path) -> None:
    with start_contestant("quorate", "one-peer", scale=0.01, parent=tmp_path, other_checkout=None) as run_burst:
        assert min(run_burst("latency"), run_burst("objects")) > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("row", ["quiet-minute", "process-per-task"])
def test_row_with_the_large_application_runs_on_a_real_peer(row: str, tmp_path: Path) -> None:
    with start_contestant("quorate", ROWS[row].setup, scale=0.01, parent=tmp_path, other_checkout=None) as run_burst:
        assert run_burst(row) > 0


def test_task_after_a_quiet_minute_is_the_only_one_and_its_value_excludes_the_wait(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    sleeps_s: list[float] = []
    submitted_at: list[float] = []

    def now() -> float:
        return sum(sleeps_s)

    def submit(*_: object) -> int:
        submitted_at.append(now())
        sleeps_s.append(0.25)
        return 1

    monkeypatch.setattr(workloads, "time", SimpleNamespace(monotonic=now, perf_counter=now, sleep=sleeps_s.append))
    system = System(ProcessLauncher(tmp_path), None, None, submit, lambda handle: handle, submit, range, submit)
    measured = Workloads(system, 1)
    measured.warm_up()
    quiet_since = now()
    submitted_at.clear()
    sleeps_s.append(10)  # Another system takes its turn.

    assert [measured.run_burst("quiet-minute") for _ in range(2)] == [250, 250]
    assert submitted_at == [quiet_since + 60, quiet_since + 120.25]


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
    measured = WorkflowWorkloads(engine, 1)
    bursts = [*WORKFLOW_ROWS, *["signal-200", "signal-2000"] * ROUNDS]
    assert all(measured.run_burst(row) > 0 for row in bursts)


def test_lost_signal_fails_the_run(engine: Engine) -> None:
    never_waits = Engine(engine.submit, engine.result, lambda _: True, engine.signal)
    with pytest.raises(WrongResultError):
        WorkflowWorkloads(never_waits, 1).run_burst("signal-200")


@pytest.mark.parametrize(
    ("row", "name", "length", "count"),
    [
        ("blocking-200", "blocking_steps", 2, 200),
        ("async-200", "slow_steps", 2, 200),
        ("async-2000", "slow_steps", 2, 2_000),
        ("children-10", "children", 10, 50),
        ("children-100", "children", 100, 50),
        ("signal-200", "steps_then_signal", 200, 10),
        ("signal-2000", "steps_then_signal", 2_000, 10),
    ],
)
def test_workflow_row_has_the_size_in_its_title(
    engine: Engine, submitted: list[FakeWorkflow], row: str, name: str, length: int, count: int
) -> None:
    WorkflowWorkloads(engine, 1).run_burst(row)
    assert [(workflow.name, workflow.length) for workflow in submitted].count((name, length)) == count


@pytest.fixture
def bench_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "bench").mkdir()
    for name in ("README.md", "bench/README.md", "bench/results.json"):
        shutil.copy(CHECKOUT / name, tmp_path / name)
    monkeypatch.setattr(cli, "BENCH_DIRECTORY", tmp_path / "bench")
    return tmp_path / "bench"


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


def test_publishing_writes_five_rows_to_the_readme_of_the_project(bench_directory: Path) -> None:
    results, readme = full_results(), bench_directory.parent / "README.md"
    values = {"quorate": 2.0, "celery": 3.0, "dramatiq": 4.0, "dbos": 1.0, "restate": 5.0}
    for samples in results.samples.values():
        samples |= {system: [values[system]] * ROUNDS for system in samples}
    before = readme.read_text("utf-8")
    assert publish(results, bench_directory) == 0

    table = """
| Work | Quorate | Celery | Dramatiq | DBOS | Restate |
|---|---:|---:|---:|---:|---:|
| `submit(f).result()`, p50 | **2 ms** | 3 ms | 4 ms | | |
| 50 KB arguments | 2/s | 3/s | **4/s** | | |
| Bulk submission | 2/s | 3/s | **4/s** | | |
| 100 workflows of ten steps | 2 steps/s | | | 1 steps/s | **5 steps/s** |
| Idle memory (PSS) | **2 MB** | 3 MB | 4 MB | | 5 MB |
"""
    assert readme.read_text("utf-8") == f"{before.partition(BEGIN)[0]}{BEGIN}\n{table}\n{END}{before.partition(END)[2]}"


def test_publishing_some_rows_keeps_the_others_and_their_environment(
    bench_directory: Path, systems: FakeSystems
) -> None:
    assert publish(full_results(), bench_directory) == 0
    assert CliRunner().invoke(cli.main, ["--publish", "--row=workflow"]).exit_code == 0

    assert set(systems.bursts) == {(system, "workflows", "workflow") for system in ("quorate", "dbos", "restate")}
    published = load_json(bench_directory / "results.json")
    assert list(published.samples) == list(ROWS)
    assert [row for row in ROWS if published.samples[row] != full_results().samples[row]] == ["workflow"]
    readme = (bench_directory / "README.md").read_text("utf-8")
    assert format_table(published) in readme
    assert "`idle-memory`:\nA test machine." in readme
    assert "`workflow`:\nAnother machine." in readme


@pytest.mark.usefixtures("bench_directory")
@pytest.mark.parametrize(
    ("option", "advice"),
    [("--system=quorate", "add --system dbos"), ("--rounds=19", "omit --rounds"), ("--scale=0.5", "omit --scale")],
)
def test_run_that_cannot_be_published_is_rejected_before_it_starts(
    systems: FakeSystems, option: str, advice: str
) -> None:
    result = CliRunner().invoke(cli.main, ["--publish", "--row=workflow", option])
    assert (result.exit_code, systems.starts) == (1, 0)
    assert advice in result.output


@pytest.mark.parametrize(
    "results",
    [
        full_results(scale=0.5),
        full_results(count=ROUNDS - 1),
        results_of("bulk", quorate=[1] * ROUNDS),
        results_of("calls", quorate=[1], other=[1]),
        full_results(["signal-2000"]),
        full_results(["children-10"]),
    ],
)
def test_shortened_or_unpaired_run_is_not_published(results: Results, bench_directory: Path) -> None:
    before = (bench_directory / "results.json").read_bytes()
    assert publish(results, bench_directory) == 1
    assert (bench_directory / "results.json").read_bytes() == before
