"""The workloads stay within the cost budget, and the budget detects added work."""

from pathlib import Path

import pytest

from quorate.consensus.fsm.history import retention
from tests.costs.budget import (
    IS_RECORDED_PYTHON,
    OTHER_PYTHON_REASON,
    Cost,
    describe_excess,
    read_budget,
    write_budget,
)
from tests.costs.workloads import WORKLOADS, measure, measure_in_new_process

needs_recorded_python = pytest.mark.skipif(not IS_RECORDED_PYTHON, reason=OTHER_PYTHON_REASON)


@pytest.mark.slow
@needs_recorded_python
@pytest.mark.parametrize("workload", WORKLOADS)
def test_workload_stays_within_its_budget(workload: str) -> None:
    if excess := describe_excess(measure_in_new_process(workload), read_budget(workload)):
        advice = "Remove the added work, or run `make budget` and give the reason in the commit message."
        pytest.fail(f"One {workload} exceeds the cost budget.\n{excess}\n{advice}", pytrace=False)


@pytest.mark.slow
@needs_recorded_python
def test_budget_names_a_function_of_the_state_machine_that_does_more_work(monkeypatch: pytest.MonkeyPatch) -> None:
    estimate = retention.estimate_task_bytes
    monkeypatch.setattr(retention, "estimate_task_bytes", lambda *args: max(estimate(*args) for _ in range(6)))
    report = describe_excess(measure("single call"), read_budget("single call"))
    assert "state machine bytecodes: " in report
    assert "more bytecodes:\n  consensus/fsm/history/retention.py:estimate_task_bytes: " in report


@pytest.mark.parametrize(
    ("totals", "first_line"),
    [
        ({"bytecodes": 1_029, "messages": 11.4}, ""),
        ({"bytecodes": 1_031, "messages": 10}, "bytecodes: 1000 -> 1031, which is more than 3% above the budget"),
        ({"bytecodes": 900, "messages": 11.6}, "messages: 10 -> 11.6, which is more than 15% above the budget"),
    ],
)
def test_each_total_has_its_own_tolerance(totals: dict[str, float], first_line: str) -> None:
    budget = Cost({"bytecodes": 1_000, "messages": 10}, {})
    assert describe_excess(Cost(totals, {}), budget).partition("\n")[0] == first_line


def test_report_names_a_function_that_was_too_cheap_to_be_recorded(tmp_path: Path) -> None:
    path = tmp_path / "budget.csv"
    write_budget({"call": Cost({"bytecodes": 1_000}, {"a.py:costly": 995, "a.py:cheap": 2, "a.py:same": 3})}, path)
    grown = Cost({"bytecodes": 1_100}, {"a.py:costly": 1_005, "a.py:cheap": 92, "a.py:same": 3})
    assert "cheap" not in path.read_text("utf-8")
    assert describe_excess(grown, read_budget("call", path)).splitlines()[2:] == [
        "  a.py:cheap: at most 4 -> 92",
        "  a.py:costly: 995 -> 1005",
    ]
