"""Ended tasks that somebody wants forgotten before their time.

What is asked of tasks: taken in, granted, ended, let go, cancelled, tried again.
"""

from typing import Annotated

import msgspec

from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.task import Count, Ms, NewTask, State, TaskError, TaskId
from quorate.scheduling.policy.recovery import FailureType, RecoveryAction

MAX_PURGE = 1_000
"""Of one operation: as much as an entry may do of derived work."""


class PurgeTasks(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="forget"):
    """Each (task, its `end_seq`) is gone from history, and its key is free. Each is decided alone; repeated, it is
    done already. `looked_at`: history was readable up to this index when it was looked up, as in Submit.

    Done value: for each "" or why not: `not_ended` (it lives), `needed` (a live task depends on it), `changed` (it has
    had another round since), `not_found`.
    """

    tasks: Annotated[tuple[tuple[TaskId, Count], ...], msgspec.Meta(max_length=MAX_PURGE)]
    lookup_index: Count


class FinishedDependency(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A dependency that had ended when the submitter looked."""

    id: TaskId
    state: State
    result: bytes | None


class Submit(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="submit"):
    """All or none. `looked_at`: history was readable up to this index when keys and dependencies were looked up (0:
    nothing to look up).

    Done value: list of ids, in order: the id of the first task with that key where it was a repetition.
    """

    tasks: tuple[NewTask, ...]
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()


class Claim(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="claim"):
    """For each (task, attempts so far): run it, if it is ready, no attempt happened since, and the session lives.
    Each is decided alone.

    Done value: for each wanted its fence in decimal, or "" where it was not granted.
    """

    peer: str
    incarnation: Count
    tasks: tuple[tuple[TaskId, Count], ...]


class SetResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="result"):
    result: bytes


class PlannedRecovery(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A recovery strategy's decision; the state adds when it was, and what waits behind."""

    failure: FailureType
    action: RecoveryAction
    strategy: Annotated[str, msgspec.Meta(max_length=128)]
    delay_ms: Ms = 0
    recovery_ms: Ms = 0
    counts: bool = True
    """Whether circuit breakers count it: not what the handler itself called the fault of its input (`quorate.Fail`)."""


class SetError(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="error"):
    """`retry_ms`: delay before the next attempt if retries are left; None: this error is not retried. `plan`: what a
    recovery strategy has decided instead; then that counts, and `retry_ms` says nothing."""

    error: TaskError
    retry_ms: Ms | None
    plan: PlannedRecovery | None = None


class SnoozeAttempt(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="putoff"):
    """The handler snoozed: again after `delay_ms` of elapsed time, at most `SNOOZES_MAX` times; no failure."""

    delay_ms: Ms
    reason: str = ""


class Requeue(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="giveback"):
    """The attempt did not happen, or was stopped for no fault of its own; ready again."""

    reason: str


class StageTasks(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="stage"):
    """Tasks that the attempt submitted through its context. Only beside a `SetResult`; `looked_at` and `found` as in
    Submit."""

    tasks: tuple[NewTask, ...]
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()


OutcomeOp = SetResult | SetError | SnoozeAttempt | Requeue
FinishOp = OutcomeOp | StageTasks | Effect


class Finish(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="finish"):
    """The end of an attempt: a list of operations, all or none, accepted only with the attempt's fence.

    Refused as `stale_fence` when the attempt is no longer the current one. If one of the operations is refused none
    applies and the attempt ends with the error `StagedRefused` naming it; except `stale_lookup`, which refuses the
    Finish: look again. Done value: empty, or `["staged_refused", reason]`.
    """

    task: TaskId
    fence: Count
    ops: tuple[FinishOp, ...]


class MakeReady(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="ready"):
    """A held task: set ready, perhaps with another earliest time (wall ms; None: unchanged)."""

    task: TaskId
    not_before_ms: Ms | None = None


class Cancel(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="cancel"):
    task: TaskId
    reason: str = ""


class RetryTask(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="again"):
    """A fresh round of attempts for a failed task. `record`: the ended record as msgpack if it has left the stubs;
    `looked_at` and `found` (its dependencies) as in Submit."""

    task: TaskId
    record: bytes = b""
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()
