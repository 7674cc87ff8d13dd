"""Everything that the check looks at, and what it finds.

Law: records only. Nothing here asks the cluster, reads a file or looks at a clock, and neither do the `checks`.
"""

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
    """What a peer says of one task in the end. Times are milliseconds of the cluster's hybrid clock."""

    id: str
    step: Step
    number: str
    state: str
    submitted_ms: int
    ended_ms: int
    attempt: int
    fence: int
    """Of the attempt whose result was committed."""
    record_id: str
    """What that attempt's handler returned; "" where it returned nothing of the kind."""
    group: str = ""
    """The saga that it is a step or a compensation of."""


class SagaRecord(msgspec.Struct, frozen=True):
    """What the cluster says of a saga that it still remembers."""

    id: str
    number: str
    outcome: str


class ReportTask(msgspec.Struct, frozen=True):
    """What the cluster says of one task of the recurring report."""

    id: str
    occurrence_ms: int
    state: str


class Outage(msgspec.Struct, frozen=True):
    """The gateway answered 503 to everybody for a while. Times are of the machine's monotonic clock."""

    began_ns: int
    ends_ns: int
    seen: tuple[str, ...]
    """The states of the circuit breaker of `orders.pay`, one after the other, as a peer told them."""


class Interruption(msgspec.Struct, frozen=True):
    """A process was killed or frozen: from then on it did nothing for the order it was about."""

    pid: int
    at_ns: int


class Books(msgspec.Struct, frozen=True, dict=True):
    """All records."""

    orders: tuple[Order, ...]
    """Different ones, each once."""
    obstacles: Mapping[str, Obstacle]
    """By order number, what stands in the way."""
    acknowledged: tuple[tuple[str, str, str], ...]
    """(step or "saga", order number, id) of everything that was accepted, repeats included."""
    ledger: tuple[LedgerLine, ...]
    opening_stock: Mapping[str, int]
    closing_stock: Mapping[str, int]
    movements: tuple[Movement, ...]
    parcels: tuple[Parcel, ...]
    answers: Mapping[str, tuple[TaskRecord, ...]]
    """What each peer tells of all tasks, asked separately."""
    sagas: tuple[SagaRecord, ...]
    begun: tuple[AttemptStart, ...]
    ended: tuple[AttemptEnd, ...]
    interruptions: tuple[Interruption, ...]
    outages: tuple[Outage, ...]
    report_tasks: tuple[ReportTask, ...]
    reports: tuple[Report, ...]
    report_every_ms: int
    sales: Sales | None
    """What the map-reduce returned; None: it never ended well."""

    @property
    def tasks(self) -> tuple[TaskRecord, ...]:
        """One peer's answer; `peers_agree` says whether it matters whose."""
        return next(iter(self.answers.values()), ())

    @cached_property
    def expectations(self) -> Mapping[str, Expectation]:
        """By order number, what has to become of it."""
        return {
            order.number: expectation_of(order, self.obstacles.get(order.number, Obstacle.NONE))
            for order in self.orders
        }


class CheckResult(NamedTuple):
    name: str
    ok: bool
    detail: str


def check_result(name: str, wrong: list[str], says: str) -> CheckResult:
    """Well if nothing is wrong; otherwise the first of what is."""
    if not wrong:
        return CheckResult(name, ok=True, detail=says)
    more = f" and {len(wrong) - EXAMPLES_SHOWN:,} more" if len(wrong) > EXAMPLES_SHOWN else ""
    return CheckResult(name, ok=False, detail="; ".join(wrong[:EXAMPLES_SHOWN]) + more)


def join_names(names: list[str]) -> str:
    """In a sentence."""
    return ", ".join(names[:-1]) + f" and {names[-1]}" if len(names) > 1 else "".join(names)
