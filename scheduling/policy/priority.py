"""Which ready task goes first.

Law: a task stands at the time it became ready less its head start, and that is fixed until one of the facts below
changes; so waiting never re-sorts. Nothing starves: priority is a head start in time (a virtual start time, as in
weighted fair queueing), not a rank, and every part of it is bounded. What becomes ready more than
`OVERTAKEN_AT_MOST_MS` after a task never goes before it, within one queue.
"""

from typing import Final, Protocol

import msgspec

from quorate.scheduling.model.types import Ms, Priority

PRIORITY_STEP_MS: Final = 10_000
"""Per step of priority: one step is worth ten seconds of waiting."""
DEADLINE_HORIZON_MS: Final = 600_000
"""A task whose latest start is nearer than this goes before others, by what is missing; of two, the tighter."""
MAX_CHAIN_BOOST_MS: Final = 300_000
"""At most, for the chain of tasks that waits behind it: as much as the chain takes."""
FAILURE_PENALTY_MS: Final = 1_000
"""Behind others, for each failed attempt of this round."""
MAX_PENALIZED_FAILURES: Final = 30
PRIORITY_STEPS: Final = 200
MAX_OVERTAKE_MS: Final = (
    PRIORITY_STEPS * PRIORITY_STEP_MS
    + DEADLINE_HORIZON_MS
    + MAX_CHAIN_BOOST_MS
    + MAX_PENALIZED_FAILURES * FAILURE_PENALTY_MS
)
"""Less than 49 minutes."""
MAX_OFFSET_MS: Final = 1 << 40
"""What a policy of one's own may decide at most, either way: 34 years. It then answers for starvation."""


class PriorityInputs(msgspec.Struct, frozen=True, gc=False):
    """What is known of a task when its head start is reckoned. Times of the wall; 0: none."""

    handler: str
    namespace: str
    queue: str
    priority: Priority
    """Its own, or the highest among those that wait for it."""
    now_ms: Ms
    deadline_ms: Ms = 0
    latest_ms: Ms = 0
    """When it must start for those that wait for it to meet their deadlines."""
    run_ms: Ms = 0
    """Its expected run time: the mean of what its handler took lately; 0: not known yet."""
    tail_ms: Ms = 0
    """The longest chain of expected run times that waits behind it."""
    failures: int = 0
    """Failed attempts of this round."""


class PriorityPolicy(Protocol):
    """Milliseconds by which a task goes before one that became ready at the same time; negative: after it.

    A policy of one's own is asked once, by the peer that takes the task in, and its answer is part of the submission:
    peers with different policies agree on the order all the same.
    """

    def head_start_ms(self, facts: PriorityInputs) -> int: ...


class DefaultPriorityPolicy:
    """Priority, nearness of the latest start, the chain behind, recent failures: added up."""

    def head_start_ms(self, facts: PriorityInputs) -> int:
        return (
            facts.priority * PRIORITY_STEP_MS
            + _urgency_ms(facts)
            + min(facts.tail_ms, MAX_CHAIN_BOOST_MS)
            - min(facts.failures, MAX_PENALIZED_FAILURES) * FAILURE_PENALTY_MS
        )


def _urgency_ms(facts: PriorityInputs) -> int:
    latest_ms = latest_start_ms(facts.deadline_ms, facts.latest_ms, facts.run_ms)
    if not latest_ms:
        return 0
    return min(DEADLINE_HORIZON_MS, max(0, DEADLINE_HORIZON_MS - (latest_ms - facts.now_ms)))


def latest_start_ms(deadline_ms: int, latest_ms: int, run_ms: int) -> int:
    """By its own deadline and by those behind it, whichever is earlier; 0: whenever."""
    own_ms = max(1, deadline_ms - run_ms) if deadline_ms else 0
    if not own_ms or not latest_ms:
        return own_ms or latest_ms
    return min(own_ms, latest_ms)


def evaluate_policy(policy: PriorityPolicy, facts: PriorityInputs) -> int:
    """The answer of a policy of one's own, within bounds. Raises TypeError if it is no whole number."""
    answer = policy.head_start_ms(facts)
    if not isinstance(answer, int):
        raise TypeError(f"policy {type(policy).__name__}: head_start_ms returned {answer!r}, expected whole ms")
    return max(-MAX_OFFSET_MS, min(MAX_OFFSET_MS, answer))


DEFAULT_PRIORITY_POLICY: Final = DefaultPriorityPolicy()
