"""Classify failures and decide how to recover from them.

Invariant: a recovery strategy runs on one peer and sees only a `FailureContext`. Its decision enters the Raft log as
data.

For a handler failure, the peer that ran the attempt calls the strategy. The state machine detects lost peers, failed
dependencies and total timeouts, but it cannot call a strategy, because strategies are plugins and may differ between
peers. For these three failures, the peer that receives the submission calls the strategy in advance and stores its
decisions in the task's options. `DefaultRecovery` applies when no strategy is configured.
"""

from collections.abc import Mapping
from typing import Final, Literal, Protocol, get_args

import msgspec

from quorate.scheduling.model.options import StateMachineFailure
from quorate.scheduling.model.task import Failed, Retry, RetryOverride
from quorate.scheduling.model.types import Count, Ms, TaskError, TaskId
from quorate.scheduling.policy.retry import next_failure_handler_retry_ms, next_retry_for_outcome_ms

FailureType = Literal["handler_error", "timeout", "peer_lost", "resources", "dependency", "poison", "deadline"]
RecoveryAction = Literal["retry", "fail", "hold", "failure_handler"]
ACTIONS: Final = get_args(RecoveryAction)
PRECOMPUTED_ACTIONS: Final[Mapping[StateMachineFailure, tuple[RecoveryAction, ...]]] = {
    "peer_lost": ACTIONS,
    "poison": ACTIONS,
    "dependency": ("fail", "hold", "failure_handler"),
    "deadline": ("fail", "hold", "failure_handler"),
}
"""The actions that a strategy can choose in advance for each failure that the state machine detects."""
BUILT_IN: Final = "built-in"
DELAY_MAX_MS: Final = 366 * 24 * 3600 * 1000

TIMEOUT_ERROR_TYPE: Final = "TimeoutError"
_RESOURCE_ERRORS: Final = frozenset({"MemoryError", "ENOMEM", "ENOSPC", "EMFILE", "ENFILE", "EDQUOT"})


class FailureContext(msgspec.Struct, frozen=True):
    """The information that a recovery strategy receives about a failure.

    A strategy is also called at submission, to decide in advance about failures such as the loss of a peer. In those
    calls, `attempt`, `failures` and `dependents` are 0, and `ran_ms` is the handler's typical run time.
    """

    failure: FailureType
    task: TaskId
    handler: str
    namespace: str
    attempt: Count
    failures: Count
    """Failed attempts since the submission or the last manual retry, including this one."""
    error: TaskError
    retry_override: RetryOverride
    """`fail` after `Fail` or a result that cannot be stored, `retry` after `RetryAfter`, and otherwise empty."""
    delay_ms: Ms
    retry: Retry | None
    has_failure_handler: bool
    in_failure_handler: bool
    """Whether the failed attempt was running the task's failure handler."""
    dependents: Count
    """Number of unfinished tasks that depend on this one."""
    ran_ms: Ms


class RecoveryDecision(msgspec.Struct, frozen=True):
    """The decision of a recovery strategy.

    Attributes:
        action: What to do with the task.
        delay_ms: Delay before the next attempt, if the action is `retry`. A negative delay means now.
        recovery_ms: Estimated time until the task succeeds. 0 means the delay plus the failed attempt's run time.
    """

    action: RecoveryAction
    delay_ms: Ms = 0
    recovery_ms: Ms = 0


class RecoveryStrategy(Protocol):
    """A plugin that decides how to recover from a type of failure. Its `name` is recorded with each decision."""

    @property
    def name(self) -> str: ...

    def decide(self, context: FailureContext) -> RecoveryDecision: ...


class DefaultRecovery:
    """Applies the task's retry policy, then runs its failure handler, and finally fails the task."""

    name = BUILT_IN

    def decide(self, context: FailureContext) -> RecoveryDecision:
        delay_ms = _default_delay_ms(context)
        if delay_ms is not None:
            return RecoveryDecision("retry", delay_ms)
        can_be_handled = context.has_failure_handler and not context.in_failure_handler
        return RecoveryDecision("failure_handler" if can_be_handled else "fail")


def _default_delay_ms(context: FailureContext) -> int | None:
    if context.retry_override == "fail":
        return None
    if context.in_failure_handler:
        backoff_ms = next_failure_handler_retry_ms(context.task, context.failures, context.error)
        return context.delay_ms if context.retry_override == "retry" and backoff_ms is not None else backoff_ms
    failed = Failed(context.error, retry_override=context.retry_override, delay_ms=context.delay_ms)
    return next_retry_for_outcome_ms(context.retry, context.task, context.failures, failed)


def classify(error: TaskError) -> FailureType:
    """Classify an attempt's error. A `TimeoutError` raised by the handler itself also counts as a timeout."""
    for part in (error, *error.members):
        kinds = part.kinds
        if TIMEOUT_ERROR_TYPE in kinds:
            return "timeout"
        if not _RESOURCE_ERRORS.isdisjoint(kinds) or (part.code in _RESOURCE_ERRORS and "OSError" in kinds):
            return "resources"
    return "handler_error"
