"""Store the cost of each workload, and compare a new measurement with it.

The record has a column for each workload. Its first rows are the totals, which are enforced. The other rows are the
bytecodes of the costliest functions, which only explain a failure.
"""

import csv
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

RECORD = Path(__file__).with_name("budget.csv")
IS_RECORDED_PYTHON = sys.implementation.name == "cpython" and sys.version_info[:2] == (3, 11)
OTHER_PYTHON_REASON = "the cost budget is recorded for CPython 3.11, and other versions execute other bytecodes"

CODE_TOTALS = ("bytecodes", "state machine bytecodes", "calls")
CODE_TOLERANCE = 0.03
BATCHING_TOLERANCE = 0.15
"""The other totals depend on how log entries are batched, which a harmless change can shift."""
MIN_RECORDED_SHARE = 0.004
"""A function is recorded if it executes at least this share of the bytecodes of any workload."""
REPORTED_FUNCTIONS = 10


@dataclass(frozen=True)
class Cost:
    """The work of one operation, summed over the client and all peers.

    Attributes:
        totals: The counts that the budget limits.
        functions: The bytecodes of each function.
    """

    totals: dict[str, float]
    functions: dict[str, int]

    @property
    def min_recorded_bytecodes(self) -> float:
        return self.totals["bytecodes"] * MIN_RECORDED_SHARE


def write_budget(costs: Mapping[str, Cost], path: Path = RECORD) -> None:
    totals = next(iter(costs.values())).totals
    functions = {
        function
        for cost in costs.values()
        for function, bytecodes in cost.functions.items()
        if bytecodes >= cost.min_recorded_bytecodes
    }
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(["count", *costs])
        for total in totals:
            writer.writerow([total, *(f"{cost.totals[total]:g}" for cost in costs.values())])
        for function in sorted(functions):
            writer.writerow([function, *(cost.functions.get(function, 0) for cost in costs.values())])


def read_budget(workload: str, path: Path = RECORD) -> Cost:
    with path.open(encoding="utf-8", newline="") as file:
        column = {row["count"]: row[workload] for row in csv.DictReader(file)}
    return Cost(
        totals={name: float(value) for name, value in column.items() if ":" not in name},
        functions={name: int(value) for name, value in column.items() if ":" in name},
    )


def describe_excess(cost: Cost, budget: Cost) -> str:
    """Describe the totals that exceed the budget and the functions that grew. Return "" if the cost is within it."""
    lines = []
    for total, count in cost.totals.items():
        recorded = budget.totals[total]
        tolerance = CODE_TOLERANCE if total in CODE_TOTALS else BATCHING_TOLERANCE
        if count > recorded * (1 + tolerance):
            lines.append(f"{total}: {recorded:g} -> {count:g}, which is more than {tolerance:.0%} above the budget")
    if not lines:
        return ""
    return "\n".join([*lines, "These functions execute more bytecodes:", *_describe_growth(cost, budget)])


def _describe_growth(cost: Cost, budget: Cost) -> list[str]:
    # A function that is not recorded is new, or was too cheap to be recorded.
    unrecorded = round(budget.min_recorded_bytecodes)
    growth = {name: count - budget.functions.get(name, unrecorded) for name, count in cost.functions.items()}
    grown = sorted((name for name in growth if growth[name] > 0), key=lambda name: -growth[name])
    lines = []
    for name in grown[:REPORTED_FUNCTIONS]:
        recorded = budget.functions.get(name, f"at most {unrecorded}")
        lines.append(f"  {name}: {recorded} -> {cost.functions[name]}")
    return lines
