"""What to do when an attempt has failed: assess, then plan.

Law: a strategy is asked on one peer, and only about what stands in its `Case`; what it decides is data in an
operation. About what a peer finds it is asked once per failure, by the peer that ran the attempt. What the state finds
(a peer lost, a dependency failed, time run out) leaves nobody to be asked: there it is asked beforehand, by the peer
that takes the task in, and its answer stands in the task's terms. Without a strategy the built-in rule holds, which is
this file too.
"""

from collections.abc import Mapping
from typing import Final, Literal, Protocol, get_args

import msgspec

from quorate.scheduling.model.options import StateMachineFailure
from quorate.scheduling.model.task import Retry, RetryOverride
from quorate.scheduling.model.types import Count, Ms, TaskError, TaskId
from quorate.scheduling.policy.retry import next_failure_handler_retry_ms, next_retry_ms

FailureType = Literal["handler_error", "timeout", "peer_lost", "resources", "dependency", "poison", "deadline"]
RecoveryAction = Literal["retry", "fail", "hold", "failure_handler"]
ACTIONS: Final = get_args(RecoveryAction)
FAILURE_TYPES: Final[tuple[FailureType, ...]] = get_args(FailureType)
PRECOMPUTED_ACTIONS: Final[Mapping[StateMachineFailure, tuple[RecoveryAction, ...]]] = {
    "peer_lost": ACTIONS,
    "poison": ACTIONS,
    "dependency": ("fail", "hold", "failure_handler"),
    "deadline": ("fail", "hold", "failure_handler"),
}
"""What the state finds, on every peer at once, and what may be decided for it beforehand."""
BUILT_IN: Final = "built-in"
DELAY_MAX_MS: Final = 366 * 24 * 3600 * 1000

TIMEOUT_ERROR_TYPE: Final = "TimeoutError"
_RESOURCE_ERRORS: Final = frozenset({"MemoryError", "ENOMEM", "ENOSPC", "EMFILE", "ENFILE", "EDQUOT"})


class FailureContext(msgspec.Struct, frozen=True):
    """A failed attempt, assessed: its type, and its impact. Asked beforehand there is no attempt yet: `attempt`,
    `failures` and `waiting_behind` are 0, and `ran_ms` is how long the handler usually takes."""

    failure: FailureType
    task: TaskId
    handler: str
    namespace: str
    attempt: Count
    failures: Count
    """Of this round, this one included."""
    error: TaskError
    kinds: tuple[str, ...]
    """Names of the error's class and of its bases."""
    retry_override: RetryOverride
    """What the handler said itself: nothing, `fail`, or `retry` after `delay_ms`."""
    delay_ms: Ms
    retry: Retry | None
    has_failure_handler: bool
    in_failure_handler: bool
    """It was an attempt of the failure handler."""
    dependents: Count
    """Live tasks that wait for this one."""
    ran_ms: Ms


class RecoveryDecision(msgspec.Struct, frozen=True):
    """`delay_ms`: before the next attempt, for `retry`. `recovery_ms`: how long it may take until the task will have
    succeeded; 0: the delay and as long as the failed attempt took."""

    action: RecoveryAction
    delay_ms: Ms = 0
    recovery_ms: Ms = 0


class RecoveryStrategy(Protocol):
    """A strategy of one's own, by failure type: `name` is told with every plan it made."""

    @property
    def name(self) -> str: ...

    def decide(self, case: FailureContext) -> RecoveryDecision: ...


class DefaultRecovery:
    """The built-in one: the retry rule of the task, then its failure handler, then failed."""

    name = BUILT_IN

    def decide(self, case: FailureContext) -> RecoveryDecision:
        delay_ms = _default_delay_ms(case)
        if delay_ms is not None:
            return RecoveryDecision("retry", delay_ms)
        return RecoveryDecision(
            "failure_handler" if case.has_failure_handler and not case.in_failure_handler else "fail"
        )


def _default_delay_ms(case: FailureContext) -> int | None:
    if case.retry_override == "fail":
        return None
    if case.in_failure_handler:
        wanted_ms = next_failure_handler_retry_ms(case.task, case.failures, case.error)
        return case.delay_ms if case.retry_override == "retry" and wanted_ms is not None else wanted_ms
    if case.retry_override == "retry":
        return case.delay_ms if case.retry is not None and case.failures <= case.retry.max else None
    return next_retry_ms(case.retry, case.task, case.failures, case.error, case.kinds)


def classify(error: TaskError, kinds: tuple[str, ...]) -> FailureType:
    """The type of a failure that a peer has found. A `TimeoutError` that the handler raised itself is one too: what it
    called did not answer in time."""
    if error.type == TIMEOUT_ERROR_TYPE or TIMEOUT_ERROR_TYPE in kinds:
        return "timeout"
    if (
        "MemoryError" in kinds
        or error.type in _RESOURCE_ERRORS
        or (error.code in _RESOURCE_ERRORS and "OSError" in kinds)
    ):
        return "resources"
    return "handler_error"
