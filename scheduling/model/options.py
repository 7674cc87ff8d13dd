"""What a task may ask for beyond the plain, and how far it has come with it.

Law: `Terms` are asked once and never change; `Course` is what has happened since, changed only by the state machine.
A plain task has neither, so that what nobody asks for costs nothing. Both have their fields named in the encoding, so
they grow by adding fields with defaults.
"""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.types import Count, HlcTimestamp, Instant, Ms, Priority, TaskError, TaskId

Amount = Annotated[int, msgspec.Meta(ge=0, le=1 << 56)]
"""Of a resource, in thousandths: `{"cpu": 1500}` is one and a half. Memory in thousandths of a byte."""
PriorityOffset = Annotated[int, msgspec.Meta(ge=-(1 << 40), le=1 << 40)]
"""Milliseconds by which a task goes before one that came at the same time; negative: after it."""

DeadlineAction = Literal["nothing", "cancel", "raise"]
Operator = Literal["=", "!=", "in", "not in", "<", "<=", ">", ">="]


class HandlerCall(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A handler and its arguments (JSON): what to run when something has failed, or to undo something."""

    handler: str
    args: bytes


class Compensation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """How a step of a saga is undone: a task of its own, with retries of its own. `needs`: steps (by id) whose results
    its arguments name."""

    handler: str
    args: bytes
    needs: tuple[TaskId, ...] = ()
    retries: Annotated[int, msgspec.Meta(ge=0, le=1_000)] = 20
    timeout_ms: Ms = 300_000
    queue: str = "default"


class Throttle(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Of all tasks of the namespace that name `key`, at most `running` at once and `starts` in any `per_ms` (0: no such
    limit). The task accepted last says how much."""

    key: str
    running: Count = 0
    starts: Count = 0
    per_ms: Ms = 0


class Constraint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """What must hold of a peer. `about`: `region`, `peer`, `capability`, or `label:NAME` for a label of the peer."""

    attribute: str
    operator: Operator
    values: tuple[str, ...]


OnPartition = Literal["stop", "finish", "continue"]
OnConflict = Literal["keep_majority", "keep_first", "keep_latest", "merge", "compensate", "ask"]


StateMachineFailure = Literal["peer_lost", "poison", "dependency", "deadline"]


class PrecomputedRecovery(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """What a recovery strategy wants done if this task ever fails so. `action` "": it said nothing usable, and the
    state's own rule holds; `strategy` tells that."""

    failure: StateMachineFailure
    action: Literal["", "retry", "fail", "hold", "failure_handler"]
    strategy: Annotated[str, msgspec.Meta(max_length=128)]
    delay_ms: Ms = 0
    recovery_ms: Ms = 0


class IslandOptions(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """What becomes of a task where no majority is reached (`consensus/islands/DESIGN.md`)."""

    on_partition: OnPartition = "stop"
    """Of an attempt whose peer is cut off."""
    run: bool = False
    """Whether an island that has accepted it may run it; else it waits for the cluster."""
    on_conflict: OnConflict = "keep_majority"
    merge: str = ""
    """The handler that makes one result of two."""
    undo: Compensation | None = None
    """How what an island did is undone."""


class TaskOptions(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    total_timeout_ms: Ms = 0
    """From the acceptance (or the beginning of a fresh round) to the end, attempts and pauses together; 0: none."""
    at_deadline: DeadlineAction = "nothing"
    head_start_ms: PriorityOffset | None = None
    """What a policy of the peer that took the task in has decided; None: the built-in rule."""
    requires: dict[str, Amount] = {}
    """Resources an attempt holds while it runs."""
    where: tuple[Constraint, ...] = ()
    """Hard: a peer that does not meet all of them never gets the task."""
    prefer: tuple[Constraint, ...] = ()
    """Soft: peers that meet more of them come first."""
    strategy: str = ""
    """How the peers are ranked; "": as the cluster file says."""
    origin: str = ""
    """The region of the peer that took it in, where the strategy asks for it."""
    throttle: Throttle | None = None
    on_failure: HandlerCall | None = None
    compensate: Compensation | None = None
    """Only in a saga."""
    after_any: tuple[TaskId, ...] = ()
    """Those named in `after` that need only have ended: how does not matter."""
    group: str = ""
    """The id of the group the task belongs to."""
    stage: str = ""
    """What it is in its group: `step`, `item`, `stage`, `map`, `combine`, `reduce`, `worker`, `child`,
    `compensation`."""
    ref: str = ""
    """What it is called in its group."""
    config: str = ""
    """The named configuration that was applied, as `name@version`."""
    checkpoint_interval_ms: Ms = 0
    """How often its handler should save how far it has come; 0: as the handler declares."""
    schedule: str = ""
    """The recurring task it is an occasion of, as `namespace/name`."""
    occasion_ms: Ms = 0
    island: IslandOptions | None = None
    foreseen: tuple[PrecomputedRecovery, ...] = ()
    """Decided on the peer that took the task in, for the failures that no single peer is there to judge."""


class RecoveryPlan(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What was decided when an attempt had failed: by a recovery strategy on one peer, or by the state's own rule."""

    failure: str
    """`handler_error`, `timeout`, `peer_lost`, `resources`, `dependency`, `poison`, `deadline`."""
    action: str
    """`retry`, `fail`, `hold`, `failure_handler`, `requeue`, `cancel`."""
    strategy: str
    """The name of what decided."""
    attempt: Count
    dependents: Count
    """Live tasks that wait for this one."""
    at_elapsed: Instant
    delay_ms: Ms
    recovery_ms: Ms
    """Estimated time until it will have succeeded."""
    outcome: str = ""
    """"" while open, then `succeeded`, `failed again`, `ended`."""


class TaskRuntime(msgspec.Struct, omit_defaults=True, gc=False):
    """What has become of a task that is not plain."""

    failing: bool = False
    """The attempts are now those of the failure handler."""
    main_failures: Count = 0
    handled: bytes | None = None
    """The result (JSON) of the failure handler."""
    handling_error: TaskError | None = None
    lift: Priority | None = None
    """The highest priority among the tasks that wait for this one, directly or not."""
    tail_ms: Ms = 0
    """The longest chain of expected run times that waits behind it."""
    latest_ms: Ms = 0
    """When it must start, by the wall, for what waits behind it to meet its deadlines; 0: whenever."""
    boost_ms: PriorityOffset = 0
    """Of its head start, what is not its own priority: reckoned when it becomes ready, and when that changes."""
    total_due: Instant = 0
    """Elapsed ms at which its total timeout has run out; 0: none."""
    snoozes: Count = 0
    raised: bool = False
    """Its deadline has come and, as asked, given it the highest priority."""
    plans: list[RecoveryPlan] = []
    """The last few, oldest first."""
    island_stamp: HlcTimestamp = 0
    """When the attempt ended whose result it has, if an island ran it; 0: the log granted it."""
    version: str = ""
    """Of its handler, that the last attempt was given; "": whichever the peer had."""
    trials: tuple[str, ...] = ()
    """The rollouts of which it was given the new."""
