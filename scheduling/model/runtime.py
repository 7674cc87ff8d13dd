"""The state that only some tasks need (`TaskRuntime`), and the values into which it is grouped by subject.

Invariants:
- Only the state machine changes this state. A simple task has none, so unused features cost nothing.
- The groups are frozen, and tasks share their defaults, so one that was never set takes no memory or stored bytes.
- All types are encoded by field name, and can be extended with fields that have defaults.
"""

from typing import Literal

import msgspec
from msgspec.structs import replace

from quorate.scheduling.model.options import OwnOptions, PriorityOffset, Throttle
from quorate.scheduling.model.published import VersionedValue
from quorate.scheduling.model.retries import Obstacle, RetryPoint
from quorate.scheduling.model.types import (
    Count,
    FailedCalls,
    FencingToken,
    HlcTimestamp,
    Instant,
    Ms,
    Priority,
    TaskError,
    TaskId,
)


class RecoveryPlan(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A record of what was decided after a task failure, such as a retry, and whether it worked."""

    failure: str
    """The failure type: `handler_error`, `timeout`, `peer_lost`, `resources`, `dependency`, `poison` or `deadline`."""
    action: str
    """The chosen action: `retry`, `fail`, `hold`, `failure_handler` or `cancel`."""
    strategy: str
    """Name of the strategy that made the decision."""
    attempt: Count
    dependents: Count
    """Number of unfinished tasks that depend on this one."""
    at_elapsed: Instant
    delay_ms: Ms
    recovery_ms: Ms
    """Estimated time until the task succeeds."""
    outcome: str = ""
    """Empty while the recovery is in progress, then `succeeded`, `failed_again` or `ended`."""


class FailureHandlerRun(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """The run of a task's `on_failure` handler.

    Invariant: `result` and `error` are set only if `is_active`, and never both. Neither replaces the task's own error.
    """

    is_active: bool = False
    """Whether the task has failed for good, so that further attempts run its failure handler instead."""
    result: bytes | None = None
    """The JSON result of the failure handler."""
    error: TaskError | None = None
    """The error of the failure handler's latest attempt."""


class InheritedUrgency(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """What a task inherits from the tasks that depend on it, directly or indirectly."""

    priority: Priority | None = None
    """The highest priority of a dependent, if that is above the task's own."""
    tail_ms: Ms = 0
    """The expected run time of the longest chain of dependents."""
    latest_ms: Ms = 0
    """The latest Unix time at which the task can start for its dependents to meet their deadlines, or 0 for any."""


class QueuePosition(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """What moves a task in its queue, apart from its priority and the time for which it has waited.

    Invariant: the ready queue is sorted by these fields, so a task must leave it before they change.
    """

    boost_ms: PriorityOffset = 0
    """Extra waiting time that is credited to the task.

    Dependent tasks and a near deadline increase it, and failed attempts decrease it. It is computed when the task
    becomes ready and when these inputs change.
    """
    is_promoted: bool = False
    """Whether the task was moved to the front of its queue, because higher priorities kept overtaking it."""
    is_woken_by_timer: bool = False
    """Whether the task is a workflow that last became ready because its timer was due."""
    start_rank: FencingToken = 0
    """The fencing token with which the workflow, or the outermost one that has called the task, has started.

    Lower ranks go first. It is 0 until the start, and again after a restart or a retry.
    """

    def for_next_wait(self) -> "QueuePosition":
        """Return the position without the flags that apply to only one wait in the queue."""
        if self.is_promoted or self.is_woken_by_timer:
            return replace(self, is_promoted=False, is_woken_by_timer=False)
        return self


class TimeLimits(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """The times at which an unfinished task fails or expires.

    Invariant: the state machine's timers are derived from these fields, so only its `lifecycle` package changes them.
    """

    total_due: Instant = 0
    """The cluster monotonic time at which the total timeout expires, or 0 for never."""
    expires_at_ms: Ms = 0
    """The Unix time at which the task expires, or 0 if it cannot expire, as after its first attempt has started."""
    expires_at_age: Instant = 0
    """The cluster's age at which a relative limit ends. If it is set, `expires_at_ms` is only informative."""
    is_escalated: bool = False
    """Whether the deadline has passed and has given the task the highest priority."""

    def has_expired(self, age: int, scheduling_ms: int) -> bool:
        """Return whether it is too late to start the task, given the cluster's age and its Unix time."""
        if self.expires_at_age:
            return self.expires_at_age <= age
        return 0 < self.expires_at_ms <= scheduling_ms

    def without_expiry(self) -> "TimeLimits":
        return replace(self, expires_at_ms=0, expires_at_age=0)


class StartDelay(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """The wait before a task's first attempt. It counts the cluster's age, which clock steps do not change."""

    until_age: Instant = 0
    """The age at which the wait ends. If it is set, `Task.not_before_ms` is only informative."""
    limit_age: Instant = 0
    """The age beyond which a debounced task is not postponed, or 0 for no limit. It never increases once it is set."""

    def debounced(self, age: int, debounce_ms: int, debounce_max_ms: int) -> "StartDelay":
        """Return the delay after a debounced submission that arrives at `age`."""
        limits = [self.limit_age] if self.limit_age else []
        if debounce_max_ms:
            limits.append(age + debounce_max_ms)
        return StartDelay(until_age=min([age + debounce_ms, *limits]), limit_age=min(limits, default=0))


class Variants(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """What the rollouts have selected for the latest attempt. A workflow keeps the variants of its first attempt."""

    version: str = ""
    """The version of the handler, or "" if no rollout applied and the task is not a started workflow."""
    rollouts: tuple[str, ...] = ()
    """The sorted names of the rollouts that have given the task their new variant instead of the old one."""

    def with_version(self, version: str) -> "Variants":
        return self if version == self.version else replace(self, version=version)


class WorkflowSummary(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """How a workflow has ended. It stays with the task in the history, so that no list must read a journal.

    Invariant: it describes only the latest run of the function, so a retry clears all of it.
    """

    journal_length: Count = 0
    progress: tuple[float, float | None, str] | None = None
    """The last progress that the workflow has reported."""
    failed_calls: FailedCalls = ()
    """`Raised.failed_calls`, if the function has raised an exception."""
    unread_signals: Count = 0
    dropped_signals: Count = 0
    """How many unread signals were sent with start and have gone to no other run. Only a retry can still read them."""
    next_run: str = ""
    """The workflow that has received the unread signals that were sent with start."""


class RetryOutlook(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """What a manual retry of an ended workflow would do, so that a preview does not read its journal.

    Invariant: the retry clears all of it.
    """

    obstacle: Obstacle = ""
    """Why the workflow cannot continue from its journal, or "" if it can."""
    point: RetryPoint | None = None
    """What the retry would do, apart from what it would do in `repeated_workflows`."""
    repeated_workflows: dict[TaskId, str] | None = None
    """The handler of each child workflow that a retry from the failure continues."""


NO_FAILURE_HANDLER_RUN = FailureHandlerRun()
NO_URGENCY = InheritedUrgency()
DEFAULT_POSITION = QueuePosition()
NO_TIME_LIMITS = TimeLimits()
NO_DELAY = StartDelay()
NO_VARIANTS = Variants()
NO_SUMMARY = WorkflowSummary()
NO_OUTLOOK = RetryOutlook()


class TaskRuntime(msgspec.Struct, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """Additional state of a task, which is allocated when the task first needs any of it."""

    # When the task starts.
    delay: StartDelay = NO_DELAY
    limits: TimeLimits = NO_TIME_LIMITS
    inherited: InheritedUrgency = NO_URGENCY
    position: QueuePosition = DEFAULT_POSITION
    throttle: Throttle | None = None
    """The declared throttle of the current handler, if the task was not accepted with it. See `Task.throttle`."""
    key_turn: Count = 0
    """The task's position among those that wait for its unique key or its schedule, or 0 if it does not wait."""

    # Its attempts.
    variants: Variants = NO_VARIANTS
    failure_handler: FailureHandlerRun = NO_FAILURE_HANDLER_RUN
    plans: list[RecoveryPlan] = []
    """The most recent recovery decisions, oldest first."""
    snoozes: Count = 0
    group_size: Count = 0
    """If the task is suspected of blocking or ending workers, the most attempts that its worker may hold, or else 0."""
    stalled_age: Instant | None = None
    """The cluster's age at the first of the consecutive attempts that ended with one of the `RETRIED_HOLDS`."""
    island_stamp: HlcTimestamp = 0
    """The end time of the attempt if the result came from a minority partition, and otherwise 0."""

    # The task as a workflow.
    workflow_role: Literal["", "top_level", "child"] = ""
    """For a workflow, whether another workflow of its namespace has called it. Lists select workflows by this field."""
    has_journal: bool = False
    """Whether the task has started as a workflow, so that it cannot be retried without its journal."""
    held_throttle: str | None = None
    """The key of the throttle that a started workflow holds until it ends, even if its failure handler has another."""
    is_cancelling: bool = False
    """Whether the workflow was asked to clean up and end. Its deadline then no longer applies."""
    published: dict[str, VersionedValue] | None = None
    """The values that the workflow has published, by name. They stay with the task in the history."""
    summary: WorkflowSummary = NO_SUMMARY

    # The task as the child of a workflow.
    inherits_priority: bool = False
    """Whether the task's priority follows that of its workflow."""
    undoes: str = ""
    """`Called.undoes`, if the task is a compensation."""
    failed_while_awaited: bool = False
    """Whether the task has failed while a workflow waited for it, so that the workflow may have acted on the error."""
    is_ignored: bool = False
    """Whether the task's workflow has returned or restarted without reading its outcome."""

    # Manual retries.
    retry_outlook: RetryOutlook = NO_OUTLOOK
    was_retried: bool = False
    is_needed_for_retry: bool = False
    """Whether the retry of a failed workflow or dependent needs the outcome of this task."""
    own_options: OwnOptions = ()
    """The options in which the submission differed from its handler's declaration. A manual retry keeps them."""
    successor_seq: Count = 0
    """The `seq` of a later task that was submitted with the unique key of this debounced one, and supersedes it."""
    skipped_for: FailedCalls = ()
    """If the task is skipped, the calls that made a task of its namespace fail, and then that direct or indirect
    dependency itself. A retry keeps them, because the record of the dependency may be missing the next time."""

    @property
    def published_bytes(self) -> int:
        return sum([len(name) + len(each.value) for name, each in self.published.items()]) if self.published else 0

    def note_obstacle(self, obstacle: Obstacle) -> None:
        """Record why a retry of the workflow cannot continue from its journal."""
        self.retry_outlook = replace(self.retry_outlook, obstacle=obstacle)


EMPTY_RUNTIME = TaskRuntime()
"""Stands in for the runtime state of a task that has none. It must not be changed."""
