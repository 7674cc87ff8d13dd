"""Compute the order of ready tasks.

Tasks are sorted by priority, and then by the time at which they became ready minus an offset, so an urgent task is
treated as if it had waited longer. The sort key does not depend on the current time, so waiting tasks never need to be
sorted again.

Invariant: no task starves. The offset is bounded, and about one start in `PROMOTION_INTERVAL` promotes the oldest task
that it has overtaken to the front of the queue.
"""

from collections import deque
from itertools import count
from typing import Final, Generic, Protocol, TypeVar

import msgspec

from quorate.scheduling.model.types import Ms, Priority

T = TypeVar("T")

PROMOTION_INTERVAL: Final = 10
"""While higher priorities keep the workers busy, lower ones get about one start in this many."""
PROMOTION_AGE_MS: Final = 5_000
"""How long a task must have waited to be promoted. A short burst of tasks therefore starts in strict priority order."""
PROMOTED: Final = 101
"""The priority by which a promoted task is sorted."""
DEADLINE_HORIZON_MS: Final = 600_000
"""A deadline moves a task ahead only if the task must start within this many milliseconds to meet it."""
MAX_CHAIN_BOOST_MS: Final = 300_000
"""Upper limit on the extra waiting time (ms) credited to a task because long-running tasks depend on it."""
FAILURE_PENALTY_MS: Final = 1_000
"""Each failed attempt makes a task sort in its queue as if it had become ready this much later."""
MAX_PENALIZED_FAILURES: Final = 30
MAX_OFFSET_MS: Final = 1 << 40
"""The largest offset that a priority plugin can apply to a task's queue position, about 34 years.

This limit is too high to prevent starvation, so the plugin is responsible for that.
"""


class PriorityInputs(msgspec.Struct, frozen=True, gc=False):
    """The inputs of a priority policy. Times are Unix milliseconds, and 0 means unset."""

    handler: str
    namespace: str
    queue: str
    priority: Priority
    """The task's own priority or the highest priority among the tasks that depend on it, whichever is higher."""
    now_ms: Ms
    deadline_ms: Ms = 0
    latest_ms: Ms = 0
    """The latest start time that lets the task's dependents meet their deadlines."""
    run_ms: Ms = 0
    """The recent mean run time of the handler, or 0 if it is unknown."""
    tail_ms: Ms = 0
    """The expected run time of the longest chain of dependents."""
    failures: int = 0
    """Failed attempts since the submission or the last manual retry."""


class PriorityPolicy(Protocol):
    """A plugin that orders ready tasks.

    The peer that receives a submission calls the plugin once and stores the returned value with the task. All peers
    sort by the stored value, so they agree on the order even if they have different plugins.
    """

    def priority_offset_ms(self, inputs: PriorityInputs) -> int:
        """Return the extra waiting time (ms) to credit to the task. Higher values make it run sooner.

        The queue is sorted by waiting time plus this value, which may be negative. It replaces the task's priority.
        """


def boost_ms(inputs: PriorityInputs) -> int:
    """Return how far a task's deadline, dependents and failures move it ahead of other tasks of the same priority."""
    latest_ms = latest_start_ms(inputs.deadline_ms, inputs.latest_ms, inputs.run_ms)
    urgency_ms = max(0, DEADLINE_HORIZON_MS - max(0, latest_ms - inputs.now_ms)) if latest_ms else 0
    penalty_ms = min(inputs.failures, MAX_PENALIZED_FAILURES) * FAILURE_PENALTY_MS
    return urgency_ms + min(inputs.tail_ms, MAX_CHAIN_BOOST_MS) - penalty_ms


def latest_start_ms(deadline_ms: int, latest_ms: int, run_ms: int) -> int:
    """Return the latest start time that meets the deadlines of the task and its dependents, or 0 if there are none."""
    own_ms = max(1, deadline_ms - run_ms) if deadline_ms else 0
    return min(own_ms, latest_ms) or own_ms or latest_ms


def evaluate_policy(policy: PriorityPolicy, inputs: PriorityInputs) -> int:
    """Call a priority plugin and limit its result to `MAX_OFFSET_MS` in either direction.

    Raises `TypeError` if the plugin does not return an integer.
    """
    offset_ms = policy.priority_offset_ms(inputs)
    if not isinstance(offset_ms, int):
        raise TypeError(
            f"policy {type(policy).__name__}: priority_offset_ms returned {offset_ms!r}, expected an integer"
        )
    return max(-MAX_OFFSET_MS, min(MAX_OFFSET_MS, offset_ms))


def is_promotion_turn(fence: int) -> bool:
    """Return whether the start with this fencing token promotes a task."""
    return is_turn(fence, PROMOTION_INTERVAL)


def is_turn(fence: int, interval: int) -> bool:
    """Return True for one fencing token in `interval`.

    Fibonacci hashing (Knuth, volume 3, section 6.4) spreads the turns evenly, even over a queue that gets only every
    second or every tenth token.
    """
    return fence * 0x9E3779B9 & 0xFFFFFFFF >= (1 << 32) - (1 << 32) // interval


class LocalQueue(Generic[T]):
    """A priority queue outside the replicated state, in which every `PROMOTION_INTERVAL`th turn serves the oldest."""

    def __init__(self) -> None:
        self._by_priority: dict[int, deque[tuple[int, T]]] = {}
        self._order = count()
        self._overtakes = 0

    def __bool__(self) -> bool:
        return bool(self._by_priority)

    def push(self, item: T, priority: int) -> None:
        self._by_priority.setdefault(priority, deque()).append((next(self._order), item))

    def pop(self) -> T:
        queues = self._by_priority
        priority = max(queues)
        if len(queues) > 1:
            self._overtakes += 1
            if self._overtakes % PROMOTION_INTERVAL == 0:
                priority = min(queues, key=lambda other: queues[other][0][0])
        item = queues[priority].popleft()[1]
        if not queues[priority]:
            del queues[priority]
        return item

    def clear(self) -> None:
        self._by_priority.clear()
