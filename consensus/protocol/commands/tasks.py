"""Commands that submit, claim, finish, cancel, retry and purge tasks."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands.entry import AttemptCommand, LogStruct, SessionCommand
from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.journal import FinalWrite, Text, WorkflowOutcome
from quorate.scheduling.model.retries import RetryFrom, RetryPoint
from quorate.scheduling.model.task import Count, Ms, NewTask, State, TaskError, TaskId
from quorate.scheduling.policy.recovery import FailureType, RecoveryAction

MAX_PURGE = 1_000
"""The maximum number of tasks per purge command, which keeps the work of applying one log entry small."""


class PurgedTask(LogStruct, frozen=True):
    id: TaskId
    rows: Annotated[tuple[Footprint, ...], msgspec.Meta(min_length=1)]
    """The task's own row, followed by the other rows of the history that belong to it."""


class PurgeRecords(LogStruct, frozen=True, tag="purge_records"):
    """Delete archived records, such as the replies to updates, unless the task of a record cannot be purged.

    One task can have too many of them for `PurgeTasks`.
    """

    records: Annotated[tuple[tuple[TaskId, Footprint], ...], msgspec.Meta(max_length=MAX_PURGE)]


class PurgeTasks(LogStruct, frozen=True, tag="purge"):
    """Delete finished tasks from the history and free their idempotency keys.

    Each task is processed independently and idempotently. See `Submit` for `lookup_index`.

    Result: per task, "" on success, `not_ended`, `needed` (an unfinished task depends on it), `changed` (it was retried
    since) or `not_found`.
    """

    tasks: Annotated[tuple[PurgedTask, ...], msgspec.Meta(max_length=MAX_PURGE)]
    lookup_index: Index
    stops_at_obstacle: bool = False
    """Whether the first task that has to stay ends the command and its result, so that its ancestors stay too."""


class FinishedDependency(LogStruct, frozen=True):
    """A dependency of a new task that had already finished when the new task was submitted."""

    id: TaskId
    state: State
    result: bytes | None
    producer: tuple[str, str] | None = None
    """The name and version of the task's handler, whose annotation gives the result its type."""


class Submission(LogStruct, frozen=True):
    tasks: tuple[NewTask, ...]
    lookup_index: Index = 0
    found: tuple[FinishedDependency, ...] = ()


class Submit(Submission, frozen=True, tag="submit"):
    """Submit tasks atomically.

    `apply` cannot read the history database, so the peer that receives the submission looks up idempotency keys and
    finished dependencies (`found`) beforehand. `lookup_index` is the log index at that time, or 0 if no lookup was
    needed.

    Result: the task IDs in order. A repeated idempotency key yields the ID of the original task.
    """


class Claim(SessionCommand, frozen=True, tag="claim"):
    """Claim tasks for a peer, each given as (task ID, attempts so far).

    Each claim is an independent compare-and-set. It succeeds if the task is ready, its attempt count matches and the
    peer's session is open. A task counts as ready if an earlier command in the same log entry has ended its last
    dependency. Result: per task, the fencing token or "" if the claim failed.
    """

    tasks: tuple[tuple[TaskId, Count], ...]
    delegated: bool = False
    """Whether another peer makes the claim on behalf of `peer` (see `execution/delegation.py`)."""
    versions: dict[TaskId, str] = {}
    """The handler version for each task whose arguments do not fit the version that a rollout selects."""


class WithdrawClaim(AttemptCommand, frozen=True, tag="withdraw_claim"):
    """Undo a claim whose attempt has not started. The task is ready again and the attempt is not counted."""

    reason: str


class SetResult(LogStruct, frozen=True, tag="result"):
    result: bytes
    final_write: FinalWrite | None = None


class PlannedRecovery(LogStruct, frozen=True):
    """A recovery strategy's decision on how to handle a failed attempt, for example by retrying after a delay."""

    failure: FailureType
    action: RecoveryAction
    strategy: Annotated[str, msgspec.Meta(max_length=128)]
    delay_ms: Ms = 0
    recovery_ms: Ms = 0
    counts: bool = True
    """Whether circuit breakers count the failure.

    They ignore `quorate.Fail`, because it indicates bad input rather than a faulty handler or peer.
    """


class SetError(LogStruct, frozen=True, tag="error"):
    """End an attempt with an error.

    `retry_ms` is the delay before the next attempt, or None for no retry. If `plan` holds the decision of a recovery
    strategy, that decision is used instead of `retry_ms`.
    """

    error: TaskError
    retry_ms: Ms | None
    plan: PlannedRecovery | None = None


class SnoozeAttempt(LogStruct, frozen=True, tag="snooze"):
    """Run the task again after `delay_ms` without counting a failure. A task can snooze `SNOOZES_MAX` times."""

    delay_ms: Ms
    reason: str = ""


class Requeue(LogStruct, frozen=True, tag="requeue"):
    """Make the task ready again without counting a failure, because its attempt never started or was interrupted.

    If `group_size` is not 0, the task is suspected of blocking or ending a worker. Its later attempts run in a worker
    that holds at most this many attempts, on whichever peer. The suspicion ends when a workflow suspends.
    """

    reason: str
    group_size: Count = 0


class StageTasks(Submission, frozen=True, tag="stage"):
    """Create the tasks that a running handler submitted, atomically with the handler's result.

    This operation must be accompanied by `SetResult`. Its fields have the same meaning as those of `Submit`.
    """


class StageBatch(AttemptCommand, frozen=True, tag="stage_batch"):
    """Store a part of the tasks that a handler submitted, if they are too many to be sent with its result.

    The handler has returned, and its `Finish` follows. The tasks are created only if that commits a result.
    """

    tasks: StageTasks


OutcomeOp = SetResult | SetError | SnoozeAttempt | Requeue | WorkflowOutcome
FinishOp = OutcomeOp | StageTasks | Effect


class Finish(AttemptCommand, frozen=True, tag="finish"):
    """End an attempt by applying `ops` atomically.

    The command is rejected with `stale_fence` if the attempt is no longer current, and with `stale_lookup` if the
    history lookup must be repeated. If an operation is rejected for any other reason, none is applied and the attempt
    fails with the error `StagedRefused`.

    Result: empty on success, or `["staged_refused", code]` if one of the operations was rejected.
    """

    ops: tuple[FinishOp, ...]
    is_running: bool = False
    """Whether the handler is still running. The attempt then keeps what it holds until a `ReportStop`."""


class ReportStop(AttemptCommand, frozen=True, tag="report_stop"):
    """Report where the handler of a revoked attempt was when it was asked to stop, or that it has stopped."""

    stack: Annotated[str, msgspec.Meta(max_length=16_384)]
    has_stopped: bool


class MakeReady(LogStruct, frozen=True, tag="ready"):
    """Allow a task that was submitted on hold to run, optionally with a new earliest start time (Unix ms)."""

    task: TaskId
    not_before_ms: Ms | None = None
    skip: bool = False
    """See `Released.skip`."""
    accept: Text = ""
    """See `Released.accept`."""


class Cancel(LogStruct, frozen=True, tag="cancel"):
    task: TaskId
    reason: str = ""
    if_unstarted: bool = False
    """Whether to reject the command if an attempt of the task has started."""
    force: bool = False
    """Whether a started workflow ends at once, without its cleanup."""


class RestoreArchive(LogStruct, frozen=True, tag="restore_archive"):
    """Copy one part of an ended task's archive from the history to the replicated state, where a retry can use it."""

    task: TaskId
    archive: Footprint
    number: Count
    data: bytes


class RetryTask(LogStruct, frozen=True, tag="retry"):
    """Manually retry a failed task with a fresh retry budget.

    The state machine keeps finished tasks only briefly. For an older task, `record` supplies the task from the history
    database, encoded as msgpack. See `Submit` for `lookup_index` and `found`. The proposer also looks up
    `children` and `newest_seq`, and restores the task's archive first.
    """

    task: TaskId
    record: bytes = b""
    lookup_index: Index = 0
    found: tuple[FinishedDependency, ...] = ()
    choice: RetryFrom | None = None
    ended_by: Count | None = None
    """The latest `end_seq` at the start of a bulk action. It does not retry again what has failed again since."""
    children: RetryPoint = RetryPoint()
    """The risks in the child workflows that the retry continues, at any depth."""
    newest_seq: Count = 0
    """For a debounced task, the highest `seq` of an ended task with its unique key."""
