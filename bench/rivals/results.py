"""The rows of the comparison, their targets, and the measured results."""

import math
import statistics
from typing import Literal

import msgspec

QUEUES = ("quorate", "celery", "dramatiq")
ENGINES = ("quorate", "dbos")
TITLES = {"quorate": "Quorate", "celery": "Celery", "dramatiq": "Dramatiq", "dbos": "DBOS"}

Verdict = Literal["goal met", "met", "missed", ""]


class Target(msgspec.Struct, frozen=True):
    """A limit on Quorate's median.

    The limit is a multiple of the median of `rival` in the same row, or of Quorate's own median in the row `baseline`.
    If both are None, it is an absolute value.
    """

    limit: float
    rival: str | None = None
    baseline: str | None = None

    @property
    def reference(self) -> str:
        """The name of the value that the limit multiplies, which is empty for an absolute limit."""
        if self.baseline is not None:
            return f"`{self.baseline}`"
        return "" if self.rival is None else TITLES[self.rival]


class Row(msgspec.Struct, frozen=True):
    """One measured quantity. A row without targets is informational."""

    title: str
    unit: str
    better: Literal["higher", "lower"]
    required: Target | None = None
    goal: Target | None = None
    systems: tuple[str, ...] = QUEUES

    @property
    def targets(self) -> list[Target]:
        return [target for target in (self.required, self.goal) if target is not None]


ROWS = {
    "latency": Row("`submit(f).result()`, p50", "ms", "lower", Target(1.0, "celery"), Target(0.7, "celery")),
    "loop": Row("`submit` in a loop, then results", "tasks/s", "higher", Target(1, "celery"), Target(1, "dramatiq")),
    "pipeline": Row("The loop in a pipeline", "tasks/s", "higher", Target(1.5, "dramatiq"), Target(4, "dramatiq")),
    "threads": Row("16 threads of `run`", "tasks/s", "higher", Target(2.5, "celery"), Target(5, "celery")),
    "cpu": Row("CPU-bound tasks", "tasks/s", "higher", Target(0.8, "celery"), Target(1.0, "celery")),
    "arguments": Row("50 KB arguments", "tasks/s", "higher", Target(0.8, "celery"), Target(1.0, "celery")),
    "large": Row("5 MB arguments", "tasks/s", "higher", Target(1.0, "celery")),
    "chain": Row("Chain of 100 tasks", "s", "lower", Target(0.6, "celery"), Target(0.4, "celery")),
    "bulk": Row("Bulk submission", "tasks/s", "higher", Target(7, "dramatiq"), Target(15, "dramatiq")),
    "workflow": Row("One workflow of ten steps", "ms", "lower", Target(1, "dbos"), Target(0.6, "dbos"), ENGINES),
    "workflows": Row("100 such workflows", "steps/s", "higher", Target(2, "dbos"), Target(4, "dbos"), ENGINES),
    "async-200": Row("200 async workflows of 2 s", "s", "lower", Target(1.1, "dbos"), systems=ENGINES),
    "async-2000": Row("2,000 async workflows of 2 s", "s", "lower", Target(1, "dbos"), systems=ENGINES),
    "signal-200": Row("Signal after 200 steps", "ms", "lower", Target(1, "dbos"), systems=ENGINES),
    "signal-2000": Row("Signal after 2,000 steps", "ms", "lower", Target(1.3, baseline="signal-200"), systems=ENGINES),
    "children-10": Row("50 workflows of 10 children", "children/s", "higher", systems=ENGINES),
    "children-100": Row(
        "50 workflows of 100 children", "children/s", "higher", Target(1, baseline="children-10"), systems=ENGINES
    ),
    "calls": Row("`submit(f).result()`", "Python calls", "lower", Target(2_000), Target(1_000), ("quorate",)),
    "rejoin": Row("Restart of a peer under load", "s", "lower", Target(5), Target(3), ("quorate",)),
    "start-cpu": Row("Start-up CPU", "s", "lower"),
    "idle-writes": Row("Idle disk writes", "KB/s", "lower", Target(1), Target(0)),
    "idle-cpu": Row("Idle CPU", "% of a core", "lower"),
    "idle-memory": Row("Idle memory (PSS)", "MB", "lower"),
}
WORKFLOW_ROWS = tuple(name for name, row in ROWS.items() if row.systems == ENGINES)
TASK_ROWS = tuple(name for name in ROWS if name not in WORKFLOW_ROWS)


class Results(msgspec.Struct, frozen=True):
    """The contents of the JSON output.

    Attributes:
        environments: A description of the machine and the software versions, by row.
        quick: Whether the workloads were shortened.
        samples: The value of each run, by row and then by system.
    """

    environments: dict[str, str]
    quick: bool
    samples: dict[str, dict[str, list[float]]]

    @property
    def systems(self) -> list[str]:
        return [system for system in TITLES if any(system in values for values in self.samples.values())]

    def median(self, row: str, system: str) -> float | None:
        values = self.samples.get(row, {}).get(system)
        return statistics.median(values) if values else None

    def ratio(self, row: str, target: Target) -> float | None:
        """Return Quorate's median divided by the reference of a relative target, or None if either is missing."""
        ours, theirs = self.median(row, "quorate"), self.median(target.baseline or row, target.rival or "quorate")
        if ours is None or theirs is None:
            return None
        return ours / theirs if theirs else math.inf

    def verdict(self, row: str) -> Verdict:
        """Return the verdict, which is empty if the row has no target or a value that it needs was not measured."""
        is_met = self._meets(row, ROWS[row].required)
        if is_met is None:
            return ""
        if not is_met:
            return "missed"
        return "goal met" if self._meets(row, ROWS[row].goal) else "met"

    def _meets(self, row: str, target: Target | None) -> bool | None:
        if target is None:
            return None
        value = self.ratio(row, target) if target.reference else self.median(row, "quorate")
        if value is None:
            return None
        return value >= target.limit if ROWS[row].better == "higher" else value <= target.limit
