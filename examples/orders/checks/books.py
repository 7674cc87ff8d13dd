"""The records that the final audit examines (the "books"), and the result type of its checks."""

from collections.abc import Mapping
from functools import cached_property
from typing import NamedTuple

import msgspec

from examples.orders.expectations import Expectation, Obstacle, expectation_of
from examples.orders.gateway.ledger import LedgerLine
from examples.orders.gateway.statement import Sales
from examples.orders.order import Order, Step
from examples.orders.shop.attempts import AttemptEnd, AttemptStart
from examples.orders.shop.inventory import Movement
from examples.orders.shop.reports import Report
from examples.orders.shop.shipping import Parcel

EXAMPLES_SHOWN = 3


class TaskRecord(msgspec.Struct, frozen=True):
    """A task's final state, as reported by a peer. Times are milliseconds of the cluster's hybrid logical clock."""

    id: str
    step: Step
    number: str
    state: str
    submitted_ms: int
    ended_ms: int
    attempt: int
    fence: int
    """The fencing token of the attempt whose result was committed."""
    record_id: str
    """The receipt, stock movement or parcel ID that the handler returned, if any."""
    group: str = ""
    """ID of the saga that the task belongs to, if any."""


class SagaRecord(msgspec.Struct, frozen=True):
    """A saga's final state, as reported by the cluster."""

    id: str
    number: str
    outcome: str


class ReportTask(msgspec.Struct, frozen=True):
    """The final state of one scheduled report task."""

    id: str
    occurrence_ms: int
    state: str


class Outage(msgspec.Struct, frozen=True):
    """A period in which the gateway returned 503 for every request. Times are from the host's monotonic clock."""

    started_ns: int
    ends_ns: int
    seen: tuple[str, ...]
    """The observed states of the `orders.pay` circuit breaker, in order."""


class Interruption(msgspec.Struct, frozen=True):
    """The time at which a process was killed or frozen."""

    pid: int
    at_ns: int


class Books(msgspec.Struct, frozen=True, dict=True):
    """Everything that the final audit examines: the orders, the cluster's tasks and the external services' records."""

    orders: tuple[Order, ...]
    """The orders, without duplicate submissions."""
    obstacles: Mapping[str, Obstacle]
    """The planned failure of each order that cannot be completed, by order number."""
    acknowledged: tuple[tuple[str, str, str], ...]
    """One (kind, order number, assigned ID) tuple for each submission that the cluster acknowledged.

    The kind is the name of the step for a single task, or "saga" for a whole saga. Duplicate submissions are included.
    """
    ledger: tuple[LedgerLine, ...]
    opening_stock: Mapping[str, int]
    closing_stock: Mapping[str, int]
    movements: tuple[Movement, ...]
    parcels: tuple[Parcel, ...]
    tasks_by_peer: Mapping[str, tuple[TaskRecord, ...]]
    """The tasks that each peer reports, by peer ID."""
    sagas: tuple[SagaRecord, ...]
    attempt_starts: tuple[AttemptStart, ...]
    ended: tuple[AttemptEnd, ...]
    interruptions: tuple[Interruption, ...]
    outages: tuple[Outage, ...]
    report_tasks: tuple[ReportTask, ...]
    reports: tuple[Report, ...]
    report_every_ms: int
    sales: Sales | None
    """The sales totals that the map-reduce job computed, or None if that job did not succeed."""

    @property
    def tasks(self) -> tuple[TaskRecord, ...]:
        """The tasks that the first peer reports. `peers_agree` checks that the others report the same."""
        return next(iter(self.tasks_by_peer.values()), ())

    @cached_property
    def expectations(self) -> Mapping[str, Expectation]:
        """The expected steps of each order, by order number."""
        return {
            order.number: expectation_of(order, self.obstacles.get(order.number, Obstacle.NONE))
            for order in self.orders
        }


class CheckResult(NamedTuple):
    name: str
    ok: bool
    detail: str


def check_result(name: str, problems: list[str], detail: str) -> CheckResult:
    """Return a passing result if there are no problems, and otherwise a failure that lists the first few."""
    if not problems:
        return CheckResult(name, ok=True, detail=detail)
    more = f" and {len(problems) - EXAMPLES_SHOWN:,} more" if len(problems) > EXAMPLES_SHOWN else ""
    return CheckResult(name, ok=False, detail="; ".join(problems[:EXAMPLES_SHOWN]) + more)


def join_names(names: list[str]) -> str:
    """Join names as in "a, b and c"."""
    return ", ".join(names[:-1]) + f" and {names[-1]}" if len(names) > 1 else "".join(names)
