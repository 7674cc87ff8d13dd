"""The benchmarks of workers at small sizes, and the audit of their ledger. No test asserts a speed."""

from math import inf
from pathlib import Path

import pytest

from bench.cases import BenchOptions, workers
from bench.ledger import Audit, Ledger, Run, audit

KILLED_AT = {"killed": 100.0}
LAST = Run("t1", "other", 110.0, 111.0)


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        pytest.param([LAST], Audit([], [], []), id="once"),
        pytest.param([], Audit(["work"], [], []), id="never"),
        pytest.param([Run("t1", "killed", 99.0, inf)], Audit(["work"], [], []), id="never-ended"),
        pytest.param([Run("t1", "killed", 99.0, inf), LAST], Audit([], ["work"], []), id="killed"),
        pytest.param([Run("t1", "killed", 99.0, 99.9), LAST], Audit([], ["work"], []), id="killed-before-commit"),
        pytest.param([Run("t1", "killed", 50.0, 51.0), LAST], Audit([], [], ["work"]), id="ended-long-before-kill"),
        pytest.param([Run("t1", "stopped", 99.0, inf), LAST], Audit([], [], ["work"]), id="stopped"),
        pytest.param([Run("t0", "killed", 99.0, inf), LAST], Audit([], [], ["work"]), id="second-task"),
        pytest.param(
            [Run("t1", "killed", 90.0, inf), Run("t1", "other", 95.0, 96.0)],
            Audit([], [], ["work"]),
            id="repeated-before-kill",
        ),
    ],
)
def test_audit_excuses_only_runs_that_a_kill_interrupted(runs: list[Run], expected: Audit) -> None:
    assert audit({"work": runs} if runs else {}, ["work"], KILLED_AT) == expected


def test_ledger_joins_the_lines_of_a_run_and_waits_for_whole_lines(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path / "ledger")
    ledger.file.write_text("work t1 w0 1.0 inf\nwork t1 w0 1.0 2")
    assert ledger.read() == {"work": [Run("t1", "w0", 1.0, inf)]}
    ledger.file.write_text("work t1 w0 1.0 inf\nwork t1 w0 1.0 2.5\n")
    assert ledger.read() == {"work": [Run("t1", "w0", 1.0, 2.5)]}


@pytest.mark.slow
def test_churn_case_loses_nothing_and_leaves_three_members(tmp_path: Path) -> None:
    rows = workers.worker_churn(BenchOptions(tmp_path, quick=True, size=4))
    values = {row.name.partition(" out of ")[0]: row.value for row in rows}
    assert values["4 workers, 2 at once: killed"] == 2
    # Repeated runs and health problems are not asserted, because sessions can expire on a busy machine.
    assert values["lost handlers and steps"] == values["tasks and workflows that did not succeed"] == 0
    assert values["voters that exited or restarted"] == values["workers that still have metrics"] == 0
    assert values["members afterwards"] == 3


@pytest.mark.slow
def test_count_case_includes_the_cpu_time_of_workers(tmp_path: Path) -> None:
    values = workers.measure_counts(tmp_path, [2], tasks=1_000, rounds=1)[2]
    assert values["bulk, CPU per task, total", "ms"] > 2 * values["bulk, CPU per task, mean worker", "ms"] > 0


@pytest.mark.slow
def test_start_case_runs_the_tasks_of_its_history(tmp_path: Path) -> None:
    values = {row.name: row.value for row in workers.worker_start(BenchOptions(tmp_path, quick=True, size=1_500))}
    assert values["finished tasks"] == 1_500
    assert values["ratio, median of 2 pairs"] > 0
