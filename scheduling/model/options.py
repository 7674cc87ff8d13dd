"""The optional settings of a task (`TaskOptions`).

Invariant: options other than the priority offset change only when a debounced task is replaced or a failed one is
retried. A simple task has none, so unused features cost nothing. Options are encoded by field name, and can be extended
with fields that have defaults.
"""

from itertools import compress
from operator import ne
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec.structs import astuple

from quorate.scheduling.model.types import Count, Ms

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


DEFAULT_OPTIONS = TaskOptions()


def non_default_fields(struct: msgspec.Struct, defaults: msgspec.Struct) -> dict[str, Any]:
    """Return the fields in which a struct differs from another of the same type."""
    values = astuple(struct)
    return dict(compress(zip(struct.__struct_fields__, values, strict=True), map(ne, values, astuple(defaults))))
