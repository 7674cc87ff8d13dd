"""What becomes of an order: which steps leave their mark, which one fails for good, and what is undone then.

Law: a function of the order and of what stands in its way, and that is drawn from the seed and the order's number. No
task says it: the warehouse and the carrier know, each its own part, and the books.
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


# Of all sales; of those that are signed for.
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
""""": there is no such task."""


class Expectation(NamedTuple):
    """In the order in which it happens."""

    done: tuple[Step, ...]
    fails: Step | None
    skipped: tuple[Step, ...]
    compensations: tuple[Step, ...]
    """The compensations."""

    @property
    def effects(self) -> tuple[Step, ...]:
        """Whatever leaves a record behind."""
        return self.done + self.compensations

    @property
    def last(self) -> Step:
        """What the order ends with."""
        fails = () if self.fails is None else (self.fails,)
        return (self.done + fails + self.compensations)[-1]

    @property
    def attempted(self) -> int:
        """How many tasks run."""
        return len(self.effects) + (self.fails is not None)


def obstacle_of(seed: int, order: Order) -> Obstacle:
    """What stands in the way of a sale; of other orders nothing."""
    if order.kind is not Kind.SALE:
        return Obstacle.NONE
    chance = int.from_bytes(blake2b(f"{seed}:{order.number}:obstacle".encode(), digest_size=8).digest()) / 2**64
    if chance < SOLD_OUT:
        return Obstacle.SOLD_OUT
    if chance < SOLD_OUT + NO_SUCH_ADDRESS:
        return Obstacle.NO_SUCH_ADDRESS
    signed = Step.SIGN in steps_of(order)
    return Obstacle.NOT_SIGNED if signed and chance > 1 - NOT_SIGNED else Obstacle.NONE


def obstacles(seed: int, orders: Iterable[Order]) -> dict[str, Obstacle]:
    """By order number, only where there is one."""
    found = ((order.number, obstacle_of(seed, order)) for order in orders)
    return {number: obstacle for number, obstacle in found if obstacle is not Obstacle.NONE}


def expectation_of(order: Order, obstacle: Obstacle) -> Expectation:
    steps = steps_of(order)
    if obstacle is Obstacle.NONE:
        return Expectation(steps, None, (), ())
    at = steps.index(FAILS_AT[obstacle])
    undone = tuple(COMPENSATIONS[step] for step in reversed(steps[:at]))
    return Expectation(steps[:at], steps[at], steps[at + 1 :], undone)


def allowed_states(course: Expectation) -> dict[Step, frozenset[str]]:
    """In which states the tasks of an order may end. A step that failed may be undone as well: an attempt of it that
    was lost with its peer might have done something.
    """
    states = dict.fromkeys(chain(course.done, course.compensations), SUCCEEDED)
    states |= dict.fromkeys(course.skipped, NEVER_STARTED)
    if course.fails is not None:
        states[course.fails] = FAILED
        if course.fails in COMPENSATIONS:
            states[COMPENSATIONS[course.fails]] = SUCCEEDED_OR_ABSENT
    return states


def goods_moved(order: Order, course: Expectation) -> dict[Step, int]:
    """Units by which each step changes what lies in the warehouse."""
    ways = {Step.RESERVE: 1, Step.RESTOCK: 1, Step.WRITE_OFF: 1, Step.PUT_BACK: -1}
    return {step: ways[step] * stock_change(order) for step in course.effects if step in ways}
