"""The rows of the comparison and their targets."""

from typing import Literal

import msgspec

QUEUES = ("quorate", "celery", "dramatiq")
ENGINES = ("quorate", "dbos", "restate")
OTHER = "other"
"""The system that stands for another checkout of Quorate."""
TITLES = {
    "quorate": "Quorate",
    OTHER: "Other checkout",
    "celery": "Celery",
    "dramatiq": "Dramatiq",
    "dbos": "DBOS",
    "restate": "Restate",
}

Setup = Literal["tasks", "one-peer", "slow-disk", "backlog", "isolated", "recycled", "workflows"]
"""How the servers are started. Rows with the same setup share their servers."""
Pace = Literal["short", "long", "once"]
"""A row with short bursts gets all rounds. One with long bursts can end early, and others have only one value."""


class Target(msgspec.Struct, frozen=True):
    """A limit on Quorate's result.

    The limit applies to the ratio to `rival` in the same row, or to Quorate's own value in the row `baseline`. If both
    are None, it is an absolute value.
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
    """One measured quantity. A row without targets is informational.

    Attributes:
        workload: The name of the workload, if it is not that of the row.
    """

    title: str
    unit: str
    better: Literal["higher", "lower"]
    required: Target | None = None
    goal: Target | None = None
    systems: tuple[str, ...] = QUEUES
    setup: Setup = "tasks"
    pace: Pace = "short"
    workload: str = ""

    @property
    def targets(self) -> list[Target]:
        return [target for target in (self.required, self.goal) if target is not None]

    @property
    def comparisons(self) -> list[Target]:
        """The ratios that the table shows. Restate has one in each of its rows, although no target names it."""
        return [target for target in self.targets if target.reference] + [Target(1, "restate")]

    @property
    def baseline(self) -> str | None:
        """The row that must be measured in the same rounds as this one."""
        return next((target.baseline for target in self.targets if target.baseline), None)

    @property
    def regression_limit(self) -> Target:
        """The limit that keeps this checkout from being more than 10% worse than another one."""
        return Target(0.9 if self.better == "higher" else 1.1, OTHER)


def _task_rate(title: str, required: Target, goal: Target | None = None, pace: Pace = "short") -> Row:
    return Row(title, "tasks/s", "higher", required, goal, pace=pace)


def _single_call(title: str, setup: Setup, required: Target | None, systems: tuple[str, ...]) -> Row:
    return Row(title, "ms", "lower", required, systems=systems, setup=setup, workload="latency")


def _prefork(title: str, unit: str, setup: Setup) -> Row:
    better: Literal["higher", "lower"] = "higher" if unit.endswith("/s") else "lower"
    return Row(title, unit, better, Target(1, "celery"), systems=_WITH_CELERY, setup=setup, pace="long")


def _workflow(title: str, unit: str, required: Target | None, goal: Target | None = None, pace: Pace = "short") -> Row:
    return Row(title, unit, "higher" if unit.endswith("/s") else "lower", required, goal, ENGINES, "workflows", pace)


def _idle(title: str, unit: str, required: Target | None = None, goal: Target | None = None) -> Row:
    return Row(title, unit, "lower", required, goal, (*QUEUES, "restate"), pace="once")


_WITH_CELERY = ("quorate", "celery")
ROWS = {
    "latency": Row("`submit(f).result()`, p50", "ms", "lower", Target(0.95, "celery"), Target(0.7, "celery")),
    "one-peer": _single_call("One call on one peer", "one-peer", Target(0.75, "celery"), _WITH_CELERY),
    "slow-disk": _single_call("One call with 2 ms per flush", "slow-disk", Target(1, "celery"), _WITH_CELERY),
    "backlog": _single_call(
        "One call beside 100,000 blocked tasks", "backlog", Target(1.25, baseline="latency"), ("quorate",)
    ),
    "loop": _task_rate("`submit` in a loop, then results", Target(1 / 0.95, "celery"), Target(1, "dramatiq")),
    "pipeline": Row(
        "The loop in a pipeline",
        "tasks/s",
        "higher",
        Target(1.5, "dramatiq"),
        Target(4, "dramatiq"),
        ("quorate", "dramatiq"),
    ),
    "threads": _task_rate("16 threads of `run`", Target(2.5, "celery"), Target(5, "celery")),
    "cpu": _task_rate("CPU-bound tasks", Target(0.8, "celery"), Target(1, "celery")),
    "arguments": _task_rate("50 KB arguments", Target(1 / 1.1, "celery"), Target(1, "celery")),
    "objects": _task_rate("Arguments of 800 small objects", Target(1 / 1.25, "celery"), Target(1, "celery")),
    "chain": Row("Chain of 100 tasks", "s", "lower", Target(0.6, "celery"), Target(0.4, "celery")),
    "bulk": _task_rate("Bulk submission", Target(7, "dramatiq"), Target(15, "dramatiq"), "long"),
    "large": _task_rate("5 MB arguments", Target(1, "celery"), pace="long"),
    "calls": Row(
        "`submit(f).result()`", "Python calls", "lower", Target(2_000), Target(1_000), ("quorate",), pace="once"
    ),
    "rejoin": Row("Restart of a peer under load", "s", "lower", Target(5), Target(3), ("quorate",), pace="long"),
    "quiet-minute": _prefork("Isolated task after a quiet minute", "ms", "isolated"),
    "process-per-task": _prefork("One process per task", "tasks/s", "recycled"),
    "workflow": _workflow("One workflow of ten steps", "ms", Target(1, "dbos"), Target(0.6, "dbos")),
    "workflows": _workflow("100 workflows of ten steps", "steps/s", Target(2, "dbos"), Target(4, "dbos")),
    "signal-200": _workflow("Signal after 200 steps", "ms", Target(1, "dbos")),
    "signal-2000": _workflow("Signal after 2,000 steps", "ms", Target(1.3, baseline="signal-200")),
    "children-10": _workflow("50 workflows of 10 children", "children/s", None, pace="long"),
    "children-100": _workflow(
        "50 workflows of 100 children", "children/s", Target(1, baseline="children-10"), pace="long"
    ),
    "blocking-200": _workflow("200 blocking workflows of 2 s, on 48 threads", "s", None, pace="long"),
    "async-200": _workflow("200 async workflows of 2 s", "s", Target(1.1, "dbos"), pace="long"),
    # This is the last row of its setup, so that the threads and memory that it leaves behind affect no other.
    "async-2000": _workflow("2,000 async workflows of 2 s", "s", Target(1, "dbos"), pace="long"),
    "start-cpu": Row("Start-up CPU", "s", "lower", pace="once"),
    "idle-writes": _idle("Idle disk writes", "KB/s", Target(1), Target(0)),
    "idle-cpu": _idle("Idle CPU", "% of a core"),
    "idle-memory": _idle("Idle memory (PSS)", "MB"),
}
IDLE_ROWS = ("idle-writes", "idle-cpu", "idle-memory")
FIRST_ROWS = ("start-cpu", *IDLE_ROWS)
"""These rows are measured first, on servers that have only been warmed up."""
