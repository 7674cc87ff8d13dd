"""What may be asked: the request bodies as types.

Law: these types are the only description of what is accepted; the decoder, the OpenAPI document and the words of a
refusal all come from them. A
field that is not here is refused by name.
"""

from datetime import datetime
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from quorate.node.wire.failing_model import FailureHandlerRequest, RetryRequest
from quorate.node.wire.names import HandlerName, Identifier, Key, LabelValue, Ref, UlidString
from quorate.node.wire.order_model import ThrottleRequest
from quorate.node.wire.placing_model import Requires, StrategyName, Where
from quorate.scheduling.model.handler import TIMEOUT_MAX_S
from quorate.scheduling.model.options import DeadlineAction, OnConflict, OnPartition

MAX_TIMEOUT_S = round(TIMEOUT_MAX_S)
MAX_WAIT_S = 3600
MAX_LABELS = 64

Timestamp = Annotated[datetime, Meta(tz=True, description="RFC 3339 with a zone, e.g. 2026-11-20T18:00:00Z")]
AttemptSeconds = Annotated[
    float, Meta(ge=0, le=MAX_TIMEOUT_S, description=f"seconds per attempt, at most {MAX_TIMEOUT_S}; 0 for none")
]
WaitSeconds = Annotated[float, Meta(ge=0, le=MAX_WAIT_S, description=f"seconds, at most {MAX_WAIT_S}")]


class CompensationRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How a step of a saga is undone. `args`: as of a task, in which `$result` may name the step itself and others of
    its saga (`null` where there is no result); none: the arguments of the step."""

    handler: HandlerName
    args: dict[str, Any] | list[Any] | None = None
    retries: Annotated[int, Meta(ge=0, le=1_000, description="before a person is needed, 0 to 1,000")] = 20
    timeout: AttemptSeconds | None = None


class TaskRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One task to be run."""

    handler: HandlerName
    args: Annotated[
        dict[str, Any] | list[Any],
        Meta(
            description="keywords (object) or positions (array); "
            '{"$result": "<ref or id>", "path": "a.b"} stands for the result of a task named in `after`'
        ),
    ] = {}
    key: Key | None = None
    """Idempotency key: asked again with the same contents, the first task is the answer; with others, 422."""
    namespace: Identifier = "default"
    queue: Identifier | UnsetType = UNSET
    """Left out: as its handler declares, otherwise `default`."""
    priority: (
        Annotated[int, Meta(ge=-100, le=100, description="a whole number from -100 to 100; higher goes first")]
        | UnsetType
    ) = UNSET
    """Left out: as its handler declares, otherwise 0."""
    deadline: Timestamp | None = None
    not_before: Timestamp | None = None
    timeout: AttemptSeconds | None = None
    """None: as its handler declares, otherwise the cluster's default."""
    at_deadline: Annotated[
        DeadlineAction,
        Meta(description="what the deadline does: nothing, cancel the task, or raise it to the highest priority"),
    ] = "nothing"
    total_timeout: Annotated[
        float,
        Meta(
            ge=0,
            le=MAX_TIMEOUT_S,
            description="seconds from acceptance to the end, attempts and pauses together; 0 for none",
        ),
    ] = 0.0
    held: Annotated[bool, Meta(description="wait until POST /v1/tasks/{id}/ready")] = False
    after: Annotated[
        tuple[Ref, ...],
        Meta(max_length=10_000, description="ids of tasks, or refs of this request, that must end first"),
    ] = ()
    ref: Ref | None = None
    """A name by which others of the same request may say `after`."""
    retry: RetryRequest | None = None
    """None: as its handler declares, otherwise its namespace, otherwise the cluster's default."""
    on_failure: FailureHandlerRequest | None = None
    labels: Annotated[
        dict[Identifier, LabelValue], Meta(max_length=MAX_LABELS, description=f"at most {MAX_LABELS} names with texts")
    ] = {}
    on_dependency_failure: Annotated[
        Literal["fail", "run"], Meta(description="what a failed or cancelled dependency does to this task")
    ] = "fail"
    compensate: CompensationRequest | None = None
    """Of a step of a saga, or of what an island did: its own result is `$result` of its `ref`."""
    on_partition: (
        Annotated[
            OnPartition, Meta(description="what its peer does with it when it is cut off: stop it, or let it end")
        ]
        | None
    ) = None
    """None here and in the next three: as its handler declares, otherwise as the cluster file says of its queue."""
    island: (
        Annotated[
            Literal["wait", "run"], Meta(description="whether a peer that took it in while cut off may run it there")
        ]
        | None
    ) = None
    on_conflict: (
        Annotated[OnConflict, Meta(description="whose result stands if an island and the cluster both dealt with it")]
        | None
    ) = None
    merge: HandlerName | None = None
    """With `on_conflict: merge`: what makes one result of two."""
    requires: Requires = {}
    """Resources: held from the grant of an attempt to its end; no peer is given more than it has."""
    where: Where = {}
    """Hard: a peer of which not all of it holds never gets the task."""
    prefer: Where = {}
    """Soft: peers of which more of it holds come first."""
    strategy: StrategyName | None = None
    """None: as the cluster file says."""
    throttle: ThrottleRequest | None = None
    """Limits it shares with all tasks of its namespace that name the same key."""
    config: Identifier | None = None
    """The name of a configuration; what is asked here goes before it."""
    allow_unknown_handler: Annotated[bool, Meta(description="accept a handler that no peer has ever registered")] = (
        False
    )


class TaskBatchRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Many tasks, all or none."""

    tasks: Annotated[list[TaskRequest], Meta(min_length=1)]


class WaitRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Tasks whose ends are awaited on one connection."""

    ids: Annotated[list[UlidString], Meta(min_length=1)]
    wait: WaitSeconds = 30.0


class ReadyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    not_before: Timestamp | None = None


class CancelRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    reason: Annotated[str, Meta(max_length=500, description="at most 500 characters, shown with the task")] = ""


class EmptyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A call without contents."""


NOT_BUILT_FIELDS: frozenset[str] = frozenset()
"""Fields of a task object that stand in the contract for later."""
