"""Commands that submit, claim, finish, cancel, retry and purge tasks."""

from typing import Annotated

import msgspec

from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.task import Count, Ms, NewTask, State, TaskError, TaskId
from quorate.scheduling.policy.recovery import FailureType, RecoveryAction

MAX_PURGE = 1_000
"""The maximum number of tasks per purge command. It equals the limit on housekeeping steps per log entry."""


class PurgeTasks(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="purge"):
    """Delete finished tasks from the history and free their idempotency keys.

    Each (task ID, `end_seq`) pair is processed independently and idempotently. See `Submit` for `lookup_index`.

    Result: per task, "" on success, `not_ended`, `needed` (an unfinished task depends on it), `changed` (it was retried
    since) or `not_found`.
    """

    tasks: Annotated[tuple[tuple[TaskId, Count], ...], msgspec.Meta(max_length=MAX_PURGE)]
    lookup_index: Count


class FinishedDependency(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A dependency that had already finished when the accepting peer looked it up."""

    id: TaskId
    state: State
    result: bytes | None


class Submit(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="submit"):
    """Submit tasks atomically.

    `apply` cannot read the history database, so the accepting peer looks up idempotency keys and finished dependencies
    (`found`) beforehand. `lookup_index` is the log index at that time, or 0 if no lookup was needed.

    Result: the task IDs in order. A repeated idempotency key yields the ID of the original task.
    """

    tasks: tuple[NewTask, ...]
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()


class Claim(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="claim"):
    """Claim tasks for a peer, each given as (task ID, attempts so far).

    Each claim is an independent compare-and-set. It succeeds if the task is ready, its attempt count matches and the
    peer's session is open. Result: per task, the fencing token or "" if the claim failed.
    """

    peer: str
    incarnation: Count
    tasks: tuple[tuple[TaskId, Count], ...]


class SetResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="result"):
    result: bytes


class PlannedRecovery(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The decision of a recovery strategy. The state machine adds the time and the number of dependent tasks."""

    failure: FailureType
    action: RecoveryAction
    strategy: Annotated[str, msgspec.Meta(max_length=128)]
    delay_ms: Ms = 0
    recovery_ms: Ms = 0
    counts: bool = True
    """Whether circuit breakers count the failure.

    They ignore `quorate.Fail`, because it indicates bad input rather than a faulty handler or peer.
    """


class SetError(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="error"):
    """End an attempt with an error.

    `retry_ms` is the delay before the next attempt, or None for no retry. A `plan` takes precedence over it.
    """

    error: TaskError
    retry_ms: Ms | None
    plan: PlannedRecovery | None = None


class SnoozeAttempt(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="snooze"):
    """Run the task again after `delay_ms` without counting a failure. A task can snooze `SNOOZES_MAX` times."""

    delay_ms: Ms
    reason: str = ""


class Requeue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="requeue"):
    """Make the task ready again without counting a failure, because its attempt never started or was interrupted."""

    reason: str


class StageTasks(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="stage"):
    """Tasks that a handler submitted through its context. Valid only with `SetResult`. See `Submit` for the fields."""

    tasks: tuple[NewTask, ...]
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()


OutcomeOp = SetResult | SetError | SnoozeAttempt | Requeue
FinishOp = OutcomeOp | StageTasks | Effect


class Finish(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="finish"):
    """End an attempt by applying `ops` atomically.

    The command is rejected with `stale_fence` if the attempt is no longer current, and with `stale_lookup` if the
    history lookup must be repeated. If an operation is rejected for any other reason, none is applied and the attempt
    fails with the error `StagedRefused`.

    Result: empty, or `["staged_refused", code]`.
    """

    task: TaskId
    fence: Count
    ops: tuple[FinishOp, ...]


class MakeReady(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="ready"):
    """Release a held task, optionally changing its earliest start time (Unix milliseconds)."""

    task: TaskId
    not_before_ms: Ms | None = None


class Cancel(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="cancel"):
    task: TaskId
    reason: str = ""


class RetryTask(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="retry"):
    """Manually retry a failed task with a fresh retry budget.

    `record` is the task's msgpack history record if its tombstone has expired. See `Submit` for `lookup_index` and
    `found`.
    """

    task: TaskId
    record: bytes = b""
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()
