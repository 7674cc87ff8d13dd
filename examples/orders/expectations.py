"""Predict which steps of an order succeed, which one fails, and which are compensated.

Some sales are planned to fail because of an "obstacle", such as sold-out goods. The seed and the order number determine
which ones. The simulated warehouse and carrier are configured with these failures in advance, and the audit expects
them. The handlers discover them only when they run.
"""

from collections.abc import Iterable
from enum import StrEnum
from hashlib import blake2b
from itertools import chain
from typing import NamedTuple

from examples.orders.order import Kind, Order, Step, steps_of, stock_change


class Obstacle(StrEnum):
    NONE = "none"
    SOLD_OUT = "sold out"
    NO_SUCH_ADDRESS = "no such address"
    NOT_SIGNED = "not signed for"


# The first two rates apply to all sales, and the third to sales that require a signature.
SOLD_OUT, NO_SUCH_ADDRESS, NOT_SIGNED = 0.03, 0.03, 0.2
FAILS_AT = {
    Obstacle.SOLD_OUT: Step.RESERVE,
    Obstacle.NO_SUCH_ADDRESS: Step.SHIP,
    Obstacle.NOT_SIGNED: Step.SIGN,
}
COMPENSATIONS = {Step.PAY: Step.VOID, Step.RESERVE: Step.PUT_BACK, Step.SHIP: Step.RECALL}

SUCCEEDED, FAILED = frozenset({"succeeded"}), frozenset({"failed"})
NEVER_STARTED = frozenset({"failed", "cancelled"})
SUCCEEDED_OR_ABSENT = frozenset({"succeeded", ""})
"""The valid final states of a task that may never have been created. "" stands for a missing task."""


class Expectation(NamedTuple):
    """The expected steps of an order, in execution order."""

    done: tuple[Step, ...]
    fails: Step | None
    skipped: tuple[Step, ...]
    compensations: tuple[Step, ...]

    @property
    def effects(self) -> tuple[Step, ...]:
        """The steps that should leave a receipt, a stock movement or a parcel in an external service."""
        return self.done + self.compensations

    @property
    def last(self) -> Step:
        """The order's final step."""
        fails = () if self.fails is None else (self.fails,)
        return (self.done + fails + self.compensations)[-1]

    @property
    def attempted(self) -> int:
        """The number of this order's tasks that are expected to run, whether or not they succeed."""
        return len(self.effects) + (self.fails is not None)


def obstacle_of(seed: int, order: Order) -> Obstacle:
    """Return the planned reason why an order fails, such as sold-out goods, or None. Only sales are made to fail."""
    if order.kind is not Kind.SALE:
        return Obstacle.NONE
    sample = int.from_bytes(blake2b(f"{seed}:{order.number}:obstacle".encode(), digest_size=8).digest()) / 2**64
    if sample < SOLD_OUT:
        return Obstacle.SOLD_OUT
    if sample < SOLD_OUT + NO_SUCH_ADDRESS:
        return Obstacle.NO_SUCH_ADDRESS
    signed = Step.SIGN in steps_of(order)
    return Obstacle.NOT_SIGNED if signed and sample > 1 - NOT_SIGNED else Obstacle.NONE


def obstacles(seed: int, orders: Iterable[Order]) -> dict[str, Obstacle]:
    """Return the planned failure, such as sold-out goods, of each order that will fail, by order number."""
    found = ((order.number, obstacle_of(seed, order)) for order in orders)
    return {number: obstacle for number, obstacle in found if obstacle is not Obstacle.NONE}


def expectation_of(order: Order, obstacle: Obstacle) -> Expectation:
    steps = steps_of(order)
    if obstacle is Obstacle.NONE:
        return Expectation(steps, None, (), ())
    at = steps.index(FAILS_AT[obstacle])
    compensations = tuple(COMPENSATIONS[step] for step in reversed(steps[:at]))
    return Expectation(steps[:at], steps[at], steps[at + 1 :], compensations)


def allowed_states(expectation: Expectation) -> dict[Step, frozenset[str]]:
    """Return the valid final task states for each step of an order.

    The step that fails normally needs no compensation. However, if a peer failure interrupted one of its attempts, that
    attempt may have changed an external service, so the cluster compensates the step. Both cases are valid.
    """
    states = dict.fromkeys(chain(expectation.done, expectation.compensations), SUCCEEDED)
    states |= dict.fromkeys(expectation.skipped, NEVER_STARTED)
    if expectation.fails is not None:
        states[expectation.fails] = FAILED
        if expectation.fails in COMPENSATIONS:
            states[COMPENSATIONS[expectation.fails]] = SUCCEEDED_OR_ABSENT
    return states


def goods_moved(order: Order, expectation: Expectation) -> dict[Step, int]:
    """Return the number of units that each step of an order should add to or remove from the stock."""
    signs = {Step.RESERVE: 1, Step.RESTOCK: 1, Step.WRITE_OFF: 1, Step.PUT_BACK: -1}
    return {step: signs[step] * stock_change(order) for step in expectation.effects if step in signs}
