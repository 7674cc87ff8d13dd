"""Optional task settings (`TaskOptions`) and the runtime state that they need (`TaskRuntime`).

Invariant: options other than the priority offset change only when a debounced task is replaced or a failed one is
retried, and only the state machine changes the runtime state. A simple task has neither, so unused features cost
nothing. Both are encoded by field name and can be extended with fields that have defaults.
"""

from itertools import compress
from operator import ne
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec.structs import astuple

from quorate.scheduling.model.published import VersionedValue
from quorate.scheduling.model.retries import Obstacle, RetryPoint
from quorate.scheduling.model.types import Count, FailedCalls, HlcTimestamp, Instant, Ms, Priority, TaskError, TaskId

Amount = Annotated[int, msgspec.Meta(ge=0, le=1 << 56)]
"""A resource amount in thousandths of a unit: `{"cpu": 1500}` is 1.5 CPUs. The unit of memory is the byte."""
PriorityOffset = Annotated[int, msgspec.Meta(ge=-(1 << 40), le=1 << 40)]
"""Milliseconds of extra waiting time credited to a task when its queue is sorted. Higher values run sooner."""

DeadlineAction = Literal["nothing", "cancel", "escalate"]
OwnOption = Literal["queue", "retry", "timeout", "total_timeout_ms", "requires", "where", "prefer", "on_failure"]
"""An option that a manual retry takes from the handler's current declaration, unless the submission has chosen it."""
OwnOptions = Annotated[tuple[OwnOption, ...], msgspec.Meta(max_length=len(get_args(OwnOption)))]
Operator = Literal["=", "!=", "in", "not in", "<", "<=", ">", ">="]


class InvalidOptionError(ValueError):
    """An option of a task, handler or queue is invalid. `field` is its path, such as `throttle.per`."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(problem)
        self.field = field


class HandlerCall(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A handler name and its JSON arguments."""

    handler: str
    args: bytes


class Compensation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The task that undoes a run in a minority partition."""

    handler: str
    args: bytes
    retries: Annotated[int, msgspec.Meta(ge=0, le=1_000)] = 20
    timeout_ms: Ms = 300_000
    queue: str = "default"


class Throttle(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Limits shared by all tasks in a namespace that have the same `key`.

    At most `running` tasks run concurrently, and at most `starts` tasks start in any `per_ms`. 0 means unlimited. The
    most recently accepted task sets the limits.
    """

    key: str
    running: Count = 0
    starts: Count = 0
    per_ms: Ms = 0


class Constraint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A condition on a peer. `attribute` is `region`, `peer`, `capability` or `label:NAME`."""

    attribute: str
    operator: Operator
    values: tuple[str, ...]


OnPartition = Literal["stop", "finish", "continue"]
OnConflict = Literal["keep_majority", "keep_first", "keep_latest", "merge", "compensate", "ask"]


StateMachineFailure = Literal["peer_lost", "poison", "dependency", "deadline"]


class PrecomputedRecovery(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """What to do if a task later fails in a given way, as decided by a recovery plugin at submission.

    The decision is made in advance because the state machine cannot call plugins. An empty `action` means that the
    plugin gave no valid decision, so the default behavior applies.
    """

    failure: StateMachineFailure
    action: Literal["", "retry", "fail", "hold", "failure_handler"]
    strategy: Annotated[str, msgspec.Meta(max_length=128)]
    delay_ms: Ms = 0
    recovery_ms: Ms = 0


class PartitionOptions(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """How a task behaves on an island (a minority partition). See `consensus/islands/DESIGN.md`."""

    on_partition: OnPartition = "stop"
    """What a running attempt does when its peer loses contact with the majority."""
    run: bool = False
    """Whether a task submitted in a minority partition may run there. Otherwise the task waits for a quorum."""
    on_conflict: OnConflict = "keep_majority"
    merge: str = ""
    """The handler that merges two conflicting results."""
    compensation: Compensation | None = None
    """The task that undoes a run in a minority partition."""


class TaskOptions(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The optional settings of a task."""

    total_timeout_ms: Ms = 0
    """Time limit for all attempts and delays since the submission or the last manual retry. 0 means no limit."""
    expires_in_ms: Ms = 0
    """The task is dropped if it has not started this long after its submission. 0 means no limit."""
    expires_at_ms: Ms = 0
    """The same limit as a Unix time."""
    at_deadline: DeadlineAction = "nothing"
    priority_offset_ms: PriorityOffset | None = None
    """Extra waiting time (ms) that a priority plugin credited to the task, which moves it ahead in its queue.

    If this is None, the built-in priority policy determines the task's position.
    """
    requires: dict[str, Amount] = {}
    """Resources that an attempt holds while it runs."""
    where: tuple[Constraint, ...] = ()
    """Hard constraints. Only peers that satisfy all of them can run the task."""
    prefer: tuple[Constraint, ...] = ()
    """Soft constraints. Peers that satisfy more of them are ranked higher."""
    strategy: str = ""
    """The placement strategy. If empty, the default from the cluster file applies."""
    origin: str = ""
    """The region of the peer that received the submission. It is set only if the placement strategy needs it."""
    throttle: Throttle | None = None
    on_failure: HandlerCall | None = None
    config: str = ""
    """The task config that was applied, as `name@version`."""
    checkpoint_interval_ms: Ms = 0
    """Time between checkpoints, or 0 to use the handler's default."""
    schedule: str = ""
    """The schedule that created the task, as `namespace/name`."""
    occurrence_ms: Ms = 0
    partition: PartitionOptions | None = None
    precomputed_recovery: tuple[PrecomputedRecovery, ...] = ()
    """What to do if the task's peer fails, a dependency fails or the total timeout expires, decided at submission."""
    unique_key: str = ""
    """While the task is unfinished, it replaces submissions with the same namespace, handler and unique key."""
    debounce_ms: Ms = 0
    """If not 0, the task starts this long after the latest submission with its unique key, which replaces it."""
    debounce_max_ms: Ms = 0
    """The longest time for which later submissions can postpone the task. 0 means no limit."""


def non_default_fields(struct: msgspec.Struct, defaults: msgspec.Struct) -> dict[str, Any]:
    """Return the fields in which a struct differs from another of the same type."""
    values = astuple(struct)
    return dict(compress(zip(struct.__struct_fields__, values, strict=True), map(ne, values, astuple(defaults))))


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


class TaskRuntime(msgspec.Struct, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """Additional runtime state, allocated only for tasks that need it."""

    failing: bool = False
    """Whether the task has failed for good, so that further attempts run its `on_failure` handler instead."""
    handled: bytes | None = None
    """The JSON result of the failure handler."""
    handling_error: TaskError | None = None
    inherited_priority: Priority | None = None
    """The highest priority among the task's direct and indirect dependents."""
    tail_ms: Ms = 0
    """The expected run time of the longest chain of dependents."""
    latest_ms: Ms = 0
    """The latest Unix time (ms) at which the task can start for its dependent tasks to meet their deadlines.

    0 means that no dependent task has a deadline.
    """
    boost_ms: PriorityOffset = 0
    """Extra waiting time (ms) credited to the task when its queue is sorted.

    Dependent tasks and a near deadline increase it, and failed attempts decrease it. It is computed when the task
    becomes ready and when these inputs change.
    """
    promoted: bool = False
    """Whether the task was moved to the front of its queue, because higher priorities kept overtaking it."""
    total_due: Instant = 0
    """The cluster monotonic time at which the total timeout expires, or 0 for never."""
    delay_until_age: Instant = 0
    """The cluster's age at which the task's `delay` ends. If it is set, `Task.not_before_ms` is only informative."""
    expires_at_ms: Ms = 0
    """The Unix time at which the task expires, or 0 if it cannot expire, as after its first attempt has started."""
    expires_at_age: Instant = 0
    """The cluster's age at which a relative limit ends. If it is set, `expires_at_ms` is only informative."""
    throttle: Throttle | None = None
    """The declared throttle of the current handler, if the task was not accepted with it. See `Task.throttle`."""
    held_throttle: str | None = None
    """The key of the throttle that a started workflow holds until it ends, even if its failure handler has another."""
    snoozes: Count = 0
    escalated: bool = False
    """Whether the deadline has passed and escalated the task to the highest priority."""
    plans: list[RecoveryPlan] = []
    """The most recent recovery decisions, oldest first."""
    island_stamp: HlcTimestamp = 0
    """The end time of the attempt if the result came from a minority partition, and otherwise 0."""
    version: str = ""
    """The handler version that a rollout selected for the latest attempt, or "" if no rollout applied."""
    rollouts: tuple[str, ...] = ()
    """Names of the rollouts that assigned this task to their new variant instead of the old one."""
    group_size: Count = 0
    """If the task is suspected of blocking or ending workers, the most attempts that its worker may hold, or else 0."""
    debounce_limit_age: Instant = 0
    """The cluster's age beyond which a debounced task is not postponed, or 0 for no limit."""
    has_journal: bool = False
    """Whether the task has started as a workflow, so that it cannot be retried without its journal."""
    stalled_age: Instant | None = None
    """The cluster's age at the first of the consecutive attempts that ended with one of the `RETRIED_HOLDS`."""
    is_cancelling: bool = False
    """Whether the workflow was asked to clean up and end. Its deadline then no longer applies."""
    unread_signals: Count = 0
    """The number of signals that the workflow had not read when it ended."""
    dropped_signals: Count = 0
    """How many of those were sent with start and have gone to no other run. Unless the task failed, they are lost."""
    next_run: str = ""
    """The workflow that received the unread signals with start when this one ended."""
    failed_while_awaited: bool = False
    """Whether the task has failed while a workflow waited for it, so that the workflow may have acted on the error."""
    failed_calls: FailedCalls = ()
    """`Raised.failed_calls`, if the task is a workflow whose function has raised an exception."""
    skipped_for: FailedCalls = ()
    """If the task is skipped, the calls that made a task of its namespace fail, and then that direct or indirect
    dependency itself. A retry keeps them, because the record of the dependency may be missing the next time."""
    was_retried: bool = False
    """Whether the task has had a manual retry."""
    is_needed_for_retry: bool = False
    """Whether the retry of a failed workflow or dependent needs the outcome of this task."""
    journal_length: Count = 0
    """The number of entries in the journal of a workflow that has ended."""
    progress: tuple[float, float | None, str] | None = None
    """The last progress that a workflow had reported when it ended."""
    is_woken_by_timer: bool = False
    """Whether the task is a workflow that last became ready because its timer was due."""
    workflow_role: Literal["", "top_level", "child"] = ""
    """For a workflow, whether another workflow of its namespace has called it. Lists select workflows by this field."""
    published: dict[str, VersionedValue] | None = None
    """The values that the workflow has published, by name. They stay with the task in the history."""
    inherits_priority: bool = False
    """Whether the task is a child whose priority follows that of its workflow."""
    start_rank: Count = 0
    """The fencing token with which the workflow, or the outermost one that has called the task, has started.

    Lower ranks go first in the ready queue. It is 0 until the start, and again after a restart or a retry.
    """
    obstacle: Obstacle = ""
    retry_point: RetryPoint | None = None
    """What a retry of the ended workflow would do, apart from what it would do in `repeated_workflows`."""
    repeated_workflows: dict[TaskId, str] | None = None
    """The handler of each child workflow that a retry from the failure continues."""
    key_turn: Count = 0
    """The task's position among those that wait for its unique key or its schedule, or 0 if it does not wait."""
    successor_seq: Count = 0
    """The `seq` of a later task that was submitted with the unique key of this debounced one, and supersedes it."""
    is_ignored: bool = False
    """Whether the task is a child whose workflow has returned or restarted without reading its outcome."""
    own_options: OwnOptions = ()
    """The options in which the submission differed from its handler's declaration. A manual retry keeps them."""

    @property
    def published_bytes(self) -> int:
        return sum([len(name) + len(each.value) for name, each in self.published.items()]) if self.published else 0
