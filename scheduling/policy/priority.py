"""Compute the order of ready tasks.

A task's sort key is the time it became ready minus its priority offset, like the virtual start time in weighted fair
queueing. The key changes only when its inputs do, so the passage of time never requires sorting again.

Invariant: no task starves. Every part of the offset is bounded, so within one queue a task is never overtaken by one
that became ready more than `MAX_OVERTAKE_MS` later.
"""

from typing import Final, Protocol

import msgspec

from quorate.scheduling.model.types import Ms, Priority

PRIORITY_STEP_MS: Final = 10_000
"""One priority level is equivalent to ten seconds of waiting."""
DEADLINE_HORIZON_MS: Final = 600_000
"""A task starts to move ahead in its queue when it must start within this time to meet a deadline."""
MAX_CHAIN_BOOST_MS: Final = 300_000
"""The furthest that a task moves ahead in its queue because of the expected run time of its dependents."""
FAILURE_PENALTY_MS: Final = 1_000
"""How far a task moves back in its queue for each failed attempt."""
MAX_PENALIZED_FAILURES: Final = 30
PRIORITY_STEPS: Final = 200
MAX_OVERTAKE_MS: Final = (
    PRIORITY_STEPS * PRIORITY_STEP_MS
    + DEADLINE_HORIZON_MS
    + MAX_CHAIN_BOOST_MS
    + MAX_PENALIZED_FAILURES * FAILURE_PENALTY_MS
)
"""The longest interval by which one task can overtake another, just under 49 minutes."""
MAX_OFFSET_MS: Final = 1 << 40
"""Limit for the offsets of custom policies, about 34 years. Such a policy must prevent starvation itself."""


class PriorityInputs(msgspec.Struct, frozen=True, gc=False):
    """The inputs of a priority policy. Times are Unix milliseconds, and 0 means unset."""

    handler: str
    namespace: str
    queue: str
    priority: Priority
    """The task's own priority, or the highest priority among its dependents."""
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

    The accepting peer calls the policy once and stores the offset with the task, so peers with different policies still
    agree on the order.
    """

    def priority_offset_ms(self, inputs: PriorityInputs) -> int:
        """Return the milliseconds by which the task moves ahead in its queue. A negative value moves it back."""


class DefaultPriorityPolicy:
    """Combines priority, deadline urgency, the run time of dependents and a penalty for failures."""

    def priority_offset_ms(self, inputs: PriorityInputs) -> int:
        return (
            inputs.priority * PRIORITY_STEP_MS
            + _urgency_ms(inputs)
            + min(inputs.tail_ms, MAX_CHAIN_BOOST_MS)
            - min(inputs.failures, MAX_PENALIZED_FAILURES) * FAILURE_PENALTY_MS
        )


def _urgency_ms(inputs: PriorityInputs) -> int:
    latest_ms = latest_start_ms(inputs.deadline_ms, inputs.latest_ms, inputs.run_ms)
    if not latest_ms:
        return 0
    return min(DEADLINE_HORIZON_MS, max(0, DEADLINE_HORIZON_MS - (latest_ms - inputs.now_ms)))


def latest_start_ms(deadline_ms: int, latest_ms: int, run_ms: int) -> int:
    """Return the latest start time that meets the deadlines of the task and its dependents, or 0 if there are none."""
    own_ms = max(1, deadline_ms - run_ms) if deadline_ms else 0
    if not own_ms or not latest_ms:
        return own_ms or latest_ms
    return min(own_ms, latest_ms)


def evaluate_policy(policy: PriorityPolicy, inputs: PriorityInputs) -> int:
    """Call a custom policy and clamp its offset. Raises `TypeError` if the policy does not return an integer."""
    offset_ms = policy.priority_offset_ms(inputs)
    if not isinstance(offset_ms, int):
        raise TypeError(
            f"policy {type(policy).__name__}: priority_offset_ms returned {offset_ms!r}, expected an integer"
        )
    return max(-MAX_OFFSET_MS, min(MAX_OFFSET_MS, offset_ms))


DEFAULT_PRIORITY_POLICY: Final = DefaultPriorityPolicy()
