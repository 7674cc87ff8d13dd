"""Schemas and endpoints for task groups: sequences, parallel sets, pipelines, map-reduce, worker pools and sagas."""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import TIMEOUT_HEADERS, WAIT_HEADERS, Endpoint, ResponseVariant, RetrySafety
from quorate.api.shards import MergedListInfo
from quorate.api.tasks import CancelRequest, TaskRequest
from quorate.api.types import EmptyRequest, Identifier, Key, Labels
from quorate.scheduling.model.group import Mode
from quorate.scheduling.policy.modes import MEMBERS_PER_REQUEST_MAX

Tasks = Annotated[list[TaskRequest], Meta(min_length=1, max_length=MEMBERS_PER_REQUEST_MAX)]
Items = Annotated[
    list[Any],
    Meta(min_length=1, max_length=MEMBERS_PER_REQUEST_MAX, description="1 to 10,000 JSON values, one per item"),
]
Percent = Annotated[int, Meta(ge=0, le=100, description="an integer from 0 to 100")]
Parallel = Annotated[int, Meta(ge=1, le=100, description="an integer from 1 to 100")]


class GroupRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A group of tasks to submit atomically. The mode determines which fields describe the tasks.

    Attributes:
        mode: How the tasks are arranged.
        name: Display name.
        key: Idempotency key. Repeating the request returns the first group. Reusing the key with a different body fails
            with 422.
        namespace: Namespace name.
        config: Name of a task config that supplies defaults.
        max_parallel: Maximum number of the group's tasks that run concurrently.
        failure_tolerance: Percentage of the group's tasks that may fail before the rest are cancelled. Defaults to 0.
        open: Whether more tasks can be added until the group is closed.
        labels: User-defined labels for filtering.
        steps: Tasks that run in order (`sequential`, `saga`).
        tasks: Tasks that run concurrently, subject to their `after` fields (`parallel`).
        items: Input values (`pipelined`, `map_reduce`, `worker_pool`).
        stages: Pipeline stages. The first receives an item, and each later one receives the previous result.
        buffer: Number of items that may wait between two stages.
        map: Task to run for each item.
        combine: Optional task that aggregates a chunk of results before `reduce`.
        reduce: Task that computes the final result.
        chunk: Number of results per `combine` task.
        worker: Task that consumes items from the pool's work queue.
        workers: Number of worker tasks.
    """

    mode: Mode
    name: Annotated[str, Meta(max_length=128, description="at most 128 characters")] = ""
    key: Key | None = None
    namespace: Identifier = "default"
    config: Identifier | None = None
    max_parallel: Parallel | None = None
    failure_tolerance: Percent | None = None
    open: bool = False
    labels: Labels = {}
    steps: Tasks | None = None
    tasks: Tasks | None = None
    items: Items | None = None
    stages: Annotated[list[TaskRequest], Meta(min_length=1, max_length=100)] | None = None
    buffer: Annotated[int, Meta(ge=1, le=1000, description="an integer from 1 to 1,000")] = 10
    map: TaskRequest | None = None
    combine: TaskRequest | None = None
    reduce: TaskRequest | None = None
    chunk: Annotated[int, Meta(ge=2, le=1000, description="an integer from 2 to 1,000")] = 100
    worker: TaskRequest | None = None
    workers: Annotated[int, Meta(ge=1, le=100, description="an integer from 1 to 100")] = 1


class AddTasksRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Tasks to add atomically to a group that was created with `open: true` and has not been closed.

    Attributes:
        tasks: The tasks to submit.
    """

    tasks: Tasks


class AddItemsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Work items to add atomically to the queue of a `worker_pool` group that is still open.

    Attributes:
        items: The items to add.
    """

    items: Items


COMMON_FIELDS: Final = frozenset(
    {"mode", "name", "key", "namespace", "config", "max_parallel", "failure_tolerance", "open", "labels"}
)
REQUIRED_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "sequential": ("steps",),
    "saga": ("steps",),
    "parallel": ("tasks",),
    "pipelined": ("items", "stages"),
    "map_reduce": ("items", "map", "reduce"),
    "worker_pool": ("worker",),
}
"""The fields of `GroupRequest` that each mode requires."""
OPTIONAL_FIELDS: Final[Mapping[str, frozenset[str]]] = {
    "sequential": COMMON_FIELDS,
    "saga": COMMON_FIELDS - {"failure_tolerance"},
    "parallel": COMMON_FIELDS,
    "pipelined": COMMON_FIELDS | {"buffer"},
    "map_reduce": COMMON_FIELDS | {"combine", "chunk"},
    "worker_pool": COMMON_FIELDS | {"items", "workers"},
}
"""The other fields of `GroupRequest` that each mode allows."""


class GroupPeerInfo(msgspec.Struct):
    """The number of a group's tasks that one peer is running or has finished.

    Attributes:
        running: Number of running tasks.
        succeeded: Number of successful tasks.
        failed: Number of failed tasks.
    """

    running: int = 0
    succeeded: int = 0
    failed: int = 0


class SagaStepInfo(msgspec.Struct):
    """The name and task ID of a saga step.

    Attributes:
        ref: Name of the task within its group.
        task: Task ID.
    """

    ref: str
    task: str


class InterventionInfo(msgspec.Struct):
    """A saga's failed compensation (undo task), which an operator must retry or mark as done manually.

    Attributes:
        step: The step that could not be compensated.
        compensation: ID of the failed compensation task.
        error: Error of that task.
        remaining: The next steps to compensate, at most 100.
    """

    step: SagaStepInfo
    compensation: str
    error: str
    remaining: list[SagaStepInfo]


class SagaInfo(msgspec.Struct):
    """The compensation progress of a saga.

    Attributes:
        compensated: Number of compensated steps.
        resolved: Number of steps that an operator resolved manually.
        pending: Number of steps that still need compensation. It is 0 until the saga starts compensating.
        intervention: The failed compensation that blocks the saga, if any.
    """

    compensated: int
    resolved: int
    pending: int
    intervention: InterventionInfo | None


class WorkQueueInfo(msgspec.Struct):
    """The number of total and completed work items in a `worker_pool` group.

    Attributes:
        items: Total number of items.
        done: Number of completed items.
    """

    items: int
    done: int


class GroupInfo(msgspec.Struct):
    """The current state of a task group.

    Attributes:
        id: Group ID.
        name: Group name.
        mode: How the tasks are arranged.
        namespace: Namespace name.
        health: `healthy`, `degraded`, `failing`, `needs_intervention`, `done` or `failed`.
        phase: `running`, `cancelling`, `compensating`, `parked` (waiting for an operator) or `ended`.
        outcome: `done`, `failed`, `cancelled` or `compensated`. Null until the outcome is known.
        cause: Why the group failed or was cancelled.
        progress: Percentage of the group's tasks that have finished. For a worker pool, percentage of items.
        members: Number of member tasks.
        counts: Number of members in each state.
        peers: Member counts by peer.
        failovers: Number of attempts that were interrupted by a peer failure.
        mean_run_s: Mean run time of successful members, in seconds.
        estimated_end_at: Estimated completion time.
        max_parallel: Maximum number of the group's tasks that run concurrently.
        failure_tolerance: Percentage of the group's tasks that may fail before the rest are cancelled.
        open: Whether the group accepts more tasks or items.
        config: The task config that was applied.
        labels: User-defined labels for filtering.
        key: Idempotency key.
        principal: Principal that submitted the group.
        submitted_at: When the cluster accepted the submission.
        ended_at: When the group finished. Null while it is unfinished.
        saga: Compensation progress, for a saga.
        work_queue: Item counts, for a worker pool.
    """

    id: str
    name: str
    mode: str
    namespace: str
    health: str
    phase: str
    outcome: str | None
    cause: str | None
    progress: float
    members: int
    counts: Mapping[str, int]
    peers: Mapping[str, GroupPeerInfo]
    failovers: int
    mean_run_s: float | None
    estimated_end_at: datetime | None
    max_parallel: int | None
    failure_tolerance: int
    open: bool
    config: str | None
    labels: Mapping[str, str]
    key: str | None
    principal: str
    submitted_at: datetime
    ended_at: datetime | None
    saga: SagaInfo | None
    work_queue: WorkQueueInfo | None

    @property
    def has_ended(self) -> bool:
        """Whether the group has finished."""
        return self.phase == "ended"


class GroupListInfo(MergedListInfo):
    """A page of groups, newest first.

    Attributes:
        groups: The groups on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    groups: list[GroupInfo]
    cursor: str | None = None


class GroupMemberInfo(msgspec.Struct):
    """A task in a group.

    Attributes:
        id: Task ID.
        number: Position in submission order.
        ref: Name of the task within the group.
        stage: Role of the task, such as `map` or `reduce`.
        handler: Handler name.
        state: State of the task.
        attempt: Number of the latest attempt, or 0 before the first.
        peer: Peer that ran the latest attempt.
        error: The task's error, if it failed.
        compensation_state: For a saga step, whether its compensation is outstanding, complete or manually resolved.
        compensates: For a compensation task, the ID of the step that it undoes.
    """

    id: str
    number: int
    ref: str
    stage: str
    handler: str
    state: str
    attempt: int
    peer: str | None
    error: str | None
    compensation_state: str | None
    compensates: str | None


class GroupMemberListInfo(msgspec.Struct):
    """A page of group members, in submission order.

    Attributes:
        tasks: The tasks on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    tasks: list[GroupMemberInfo]
    cursor: str | None = None


class GraphNodeInfo(msgspec.Struct):
    """A task in the dependency graph of a group.

    Attributes:
        id: Task ID.
        ref: Name of the task within its group.
        stage: Role of the task in its group, such as `map` or `reduce`.
        handler: Handler name.
        state: State of the task.
    """

    id: str
    ref: str
    stage: str
    handler: str
    state: str


class GraphEdgeInfo(msgspec.Struct):
    """An edge in the dependency graph of a group.

    Attributes:
        before: ID of the task that finishes first.
        after: ID of the task that starts afterwards.
        kind: `after` for a dependency, or `compensates`.
    """

    before: str
    after: str
    kind: str


class GraphInfo(msgspec.Struct):
    """The dependency graph of a group.

    Attributes:
        group: Group ID.
        nodes: The member tasks.
        edges: The dependencies between them.
        omitted: Number of members beyond the first 2,000, which the graph does not include.
    """

    group: str
    nodes: list[GraphNodeInfo]
    edges: list[GraphEdgeInfo]
    omitted: int


class OutlineNodeInfo(msgspec.Struct):
    """One task, or several similar tasks, in the outline of a group.

    Attributes:
        task: Task ID, if the node stands for a single task.
        first_ref: Name of the node's first task within the group.
        last_ref: Name of its last task.
        stage: Role of the tasks, such as `map` or `reduce`. Null if they have different roles.
        handler: Handler name. Null if the tasks have different handlers.
        counts: Number of tasks in each state. A failed compensation that an operator resolved counts as `resolved`,
            and a task that failed without running as `skipped`.
        compensates: For compensations, the index of the node with the steps that they undo.
    """

    task: str | None
    first_ref: str
    last_ref: str
    stage: str | None
    handler: str | None
    counts: Mapping[str, int]
    compensates: int | None


class OutlineInfo(msgspec.Struct):
    """An acyclic graph of at most 80 nodes that covers a whole group. Wide stages and long chains share a node.

    Attributes:
        group: Group ID.
        nodes: The nodes. Compensations come last, and only the latest compensation of each step is included.
        edges: The dependencies, as pairs of node indexes. The first node of a pair runs before the second.
    """

    group: str
    nodes: list[OutlineNodeInfo]
    edges: list[tuple[int, int]]


SUBMIT: Final = Endpoint(
    "POST",
    "/v1/groups",
    "group_submit",
    "Submit a group of tasks atomically",
    GroupInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(GroupRequest,),
    response_headers=("Location", "Idempotent-Replayed"),
    body_required=True,
    status=201,
    headers=("Idempotency-Key", "traceparent", *WAIT_HEADERS),
    namespaced=True,
)
LIST: Final = Endpoint(
    "GET",
    "/v1/groups",
    "groups",
    "List groups, newest first",
    GroupListInfo,
    permission="read",
    retry=RetrySafety.READ_ONLY,
    query=("namespace", "health", "mode", "prefix", "label", "limit", "cursor", "consistency"),
    namespaced=True,
)
GET: Final = Endpoint(
    "GET",
    "/v1/groups/{id}",
    "group",
    "Get a group, optionally waiting until it finishes or needs intervention",
    GroupInfo,
    permission="read",
    retry=RetrySafety.READ_ONLY,
    query=("wait", "consistency"),
    headers=WAIT_HEADERS,
    namespaced=True,
)
MEMBERS: Final = Endpoint(
    "GET",
    "/v1/groups/{id}/tasks",
    "group_members",
    "List the tasks of a group",
    GroupMemberListInfo,
    permission="read",
    retry=RetrySafety.READ_ONLY,
    query=("limit", "cursor", "consistency"),
    namespaced=True,
)
ADD_TASKS: Final = Endpoint(
    "POST",
    "/v1/groups/{id}/tasks",
    "group_add",
    "Add tasks to a group that is still open for new tasks",
    GroupInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(AddTasksRequest,),
    body_required=True,
    status=201,
    headers=("Idempotency-Key", "traceparent", *TIMEOUT_HEADERS),
    namespaced=True,
)
ADD_ITEMS: Final = Endpoint(
    "POST",
    "/v1/groups/{id}/items",
    "group_items",
    "Add work items to a worker-pool group that is still open",
    GroupInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(AddItemsRequest,),
    body_required=True,
    headers=("Idempotency-Key", *TIMEOUT_HEADERS),
    namespaced=True,
)
GRAPH: Final = Endpoint(
    "GET",
    "/v1/groups/{id}/graph",
    "group_graph",
    "Get the dependency graph of a group as JSON or Mermaid",
    GraphInfo,
    permission="read",
    retry=RetrySafety.READ_ONLY,
    query=("format", "consistency"),
    variants=(ResponseVariant(200, "text/plain", "A Mermaid diagram, with `format=mermaid`"),),
    namespaced=True,
)
OUTLINE: Final = Endpoint(
    "GET",
    "/v1/groups/{id}/outline",
    "group_outline",
    "Get a condensed dependency graph of a group, with task counts by state",
    OutlineInfo,
    permission="read",
    retry=RetrySafety.READ_ONLY,
    query=("consistency",),
    namespaced=True,
)
CANCEL: Final = Endpoint(
    "POST",
    "/v1/groups/{id}/cancel",
    "group_cancel",
    "Cancel a group; a saga also compensates its completed steps",
    GroupInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(CancelRequest,),
    namespaced=True,
)
CLOSE: Final = Endpoint(
    "POST",
    "/v1/groups/{id}/close",
    "group_close",
    "Stop a group from accepting new tasks, so that it finishes when its current tasks do",
    GroupInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(EmptyRequest,),
    namespaced=True,
)
RETRY: Final = Endpoint(
    "POST",
    "/v1/groups/{id}/retry",
    "group_retry",
    "Retry a group's failed and cancelled tasks, or the failed compensation of a saga",
    GroupInfo,
    permission="operate",
    retry=RetrySafety.NOT_IDEMPOTENT,
    requests=(EmptyRequest,),
    headers=("Idempotency-Key", *TIMEOUT_HEADERS),
    namespaced=True,
)
RESOLVE: Final = Endpoint(
    "POST",
    "/v1/groups/{id}/resolve",
    "group_resolve",
    "Mark the failed compensation of a saga as manually resolved",
    GroupInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(EmptyRequest,),
    headers=("Idempotency-Key", *TIMEOUT_HEADERS),
    namespaced=True,
)
