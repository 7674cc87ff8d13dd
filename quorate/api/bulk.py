"""Schemas and the endpoint for applying one action to all tasks that match a filter."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    IDEMPOTENT,
    JSON,
    NDJSON,
    ResponseVariant,
    post,
)
from quorate.api.parameters import SignalName, TaskReference
from quorate.api.tasks import MAX_FILTER_LABELS, StateFilter
from quorate.api.types import (
    ErrorName,
    FailureGroupName,
    HandlerName,
    Identifier,
    LabelValue,
    ScheduleName,
    SearchText,
    Timestamp,
    integer_range,
)
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import State

MAX_TASKS: Final = 1_000_000
MAX_IDS: Final = 10_000
MAX_RETRY_GROUPS: Final = 100

BulkAction = Literal["cancel", "retry", "ready", "priority", "purge"]
REASON_DESCRIPTIONS: Final = {
    "needs_choice": "a retry may not be safe, so it needs your choice",
    "already_retried": "already retried by another request",
    "superseded_task": "debounced, and superseded by a newer task",
    "call_of_workflow": "a call whose error a workflow has received; retry that workflow",
    "children_running": "some calls are still being cancelled; repeat the action later",
    "dependency_lost": "a dependency is no longer retained",
    "unique_key_taken": "a task with the same unique key depends on it",
    "namespace_closed": "the namespace is closed",
    "not_ended": "has not ended; cancel it first",
    "needed": "an unfinished task depends on it",
    "needed_for_retry": "the retry of its failed workflow would run it again",
    "descendant_failed": "a descendant of the workflow is an open failure",
    "descendant_not_ended": "a descendant of the workflow has not ended",
    "forbidden": "a descendant of the workflow is outside your namespaces",
}
"""What the CLI and the dashboard say about the usual reasons for which an action leaves a task."""


class TaskFilterRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Selects the tasks that match all of the given fields.

    In a retry, `handler`, `queue` and `error` also select the workflows that a matching call has made fail. They
    and `failure_group` also select the tasks that were skipped because of a matching dependency.

    Attributes:
        namespace: Namespace name.
        queue: Queue name.
        state: State of the task, or `waiting` for the workflows that wait for a timer, a signal or a child.
        handler: Name of the registered handler.
        labels: Labels that the task must have.
        schedule: Schedule that created the task, as `namespace/name`.
        parent: Selects only the children of this task.
        root: Selects only tasks that have this task as their root.
        reason: Why the task is in its current state, such as `quota`.
        error: Type of the latest error.
        search: Case-sensitive text in the handler name, idempotency key, latest error or first 16 KiB of arguments.
        submitted_before: Selects only tasks submitted before this time.
        submitted_after: Selects only tasks submitted after this time.
        ended_before: Selects only tasks that finished before this time.
        ended_after: Selects only tasks that finished after this time.
        workflows: Selects only workflows. Those that another workflow of their namespace has called are omitted,
            unless `handler`, `awaiting`, `parent` or `root` is given.
        awaiting: Selects only workflows that are now waiting for a signal or an update of this name.
        open_failures: Selects only the failed tasks that `GET /v1/statistics/failures` counts.
        failure_group: Selects only the open failures in the group of this name.
        retried: Selects only tasks that have had a manual retry.
        ids: Selects only tasks with these IDs.
    """

    namespace: Identifier | None = None
    queue: Identifier | None = None
    state: StateFilter | None = None
    handler: HandlerName | None = None
    labels: Annotated[dict[Identifier, LabelValue], Meta(max_length=MAX_FILTER_LABELS)] = {}
    schedule: ScheduleName | None = None
    parent: TaskReference | None = None
    root: TaskReference | None = None
    reason: Annotated[str, Meta(min_length=1, max_length=200)] | None = None
    error: ErrorName | None = None
    search: SearchText | None = None
    submitted_before: Timestamp | None = None
    submitted_after: Timestamp | None = None
    ended_before: Timestamp | None = None
    ended_after: Timestamp | None = None
    workflows: bool = False
    awaiting: SignalName | None = None
    open_failures: bool = False
    failure_group: FailureGroupName | None = None
    retried: bool = False
    ids: Annotated[tuple[TaskReference, ...], Meta(min_length=1, max_length=MAX_IDS)] | None = None

    @property
    def is_empty(self) -> bool:
        """Whether the filter matches every task."""
        return self == TaskFilterRequest()


class BulkRequest(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True, rename={"from_": "from"}
):
    """An action to apply to all matching tasks.

    Attributes:
        action: The action. `purge` deletes finished tasks from history, and with a workflow all its descendants.
        filter: Tasks to act on.
        all: Must be true if the filter is empty, to confirm that all tasks are meant.
        dry_run: Whether to return only the numbers that the action would give and a sample, without changing anything.
        limit: Maximum number of tasks to process.
        cursor: Cursor from an interrupted response. Processing resumes after that task.
        priority: New priority, for the `priority` action.
        reason: Cancellation reason, for the `cancel` action.
        accept: For the `ready` action, the step or task whose other arguments the diverged workflows accept. Tasks that
            are held for another reason are then left alone, and those that have no call of that name are rejected.
        skip: For the `ready` action, whether the workflows whose retry has changed or omitted a kept call forget that
            call. Tasks that are held for another reason, such as a failed compensation, are then left alone.
        from_: For the `retry` action, where the workflows continue, as in a single retry. The JSON field is `from`.
    """

    action: BulkAction
    filter: TaskFilterRequest = TaskFilterRequest()
    all: bool = False
    dry_run: bool = False
    limit: Annotated[int, integer_range(1, MAX_TASKS)] = 100000
    cursor: str | None = None
    priority: Annotated[int, Meta(ge=-100, le=100)] | None = None
    reason: Annotated[str, Meta(max_length=200, description="at most 200 characters")] = ""
    accept: HandlerName | None = None
    skip: bool = False
    from_: RetryFrom | None = None


class BulkResultInfo(msgspec.Struct, omit_defaults=True, rename={"kind": "type"}):
    """The result of a bulk action for one task.

    Attributes:
        id: Task ID.
        status: HTTP status code of the action on this task.
        outcome: `done`, `refused` or `unknown`.
        cursor: Cursor that resumes after this task.
        kind: Problem type if the action did not succeed. The JSON field is named `type`.
        detail: Explanation of the problem.
        descendants: How many descendants a purge has deleted with the workflow, apart from those that match the filter.
    """

    id: str
    status: int
    outcome: str
    cursor: str
    kind: str = ""
    detail: str = ""
    descendants: int = 0

    @property
    def reason(self) -> str:
        """The last part of the problem type, such as `not_found`."""
        return self.kind.rpartition(":")[2]


class BulkSummaryInfo(msgspec.Struct):
    """The totals of a bulk action.

    Attributes:
        matched: Sum of `done`, `refused` and `unknown`.
        done: Number of tasks to which the action was applied.
        refused: Number of tasks for which it was rejected.
        unknown: Number of tasks whose outcome is unknown.
        cursor: Cursor for the remaining tasks. Null if all were processed.
        stopped: Reason for stopping early, such as `limit`, `quota` or `no_quorum`. Otherwise empty.
        reasons: The number of rejected tasks for each reason, such as `needs_choice`.
        descendants: How many descendants of workflows a purge has deleted in addition to `done`.
    """

    matched: int
    done: int
    refused: int
    unknown: int
    cursor: str | None
    stopped: str
    reasons: dict[str, int] = {}
    descendants: int = 0


class BulkTrailerInfo(msgspec.Struct):
    """The last line of a bulk response.

    Attributes:
        summary: The totals.
    """

    summary: BulkSummaryInfo


class TaskSummaryInfo(msgspec.Struct):
    """A task in the sample that a dry run returns.

    Attributes:
        is_waiting: Whether it is a workflow that waits for a timer, a signal or a child.
    """

    id: str
    state: State
    handler: str
    namespace: str
    queue: str
    is_waiting: bool = False


class RetryGroupInfo(msgspec.Struct):
    """The tasks on which a retry has the same effect.

    Attributes:
        count: Number of tasks.
        effect: What the retry would do, such as "continue at `ship`".
        needs: The value of `from` without which the action leaves these workflows. Null if it retries them.
        effect_from_start: If `needs` is `failure`, what the other choice would do.
    """

    count: int
    effect: str
    needs: RetryFrom | None = None
    effect_from_start: str | None = None


class BulkPreviewInfo(msgspec.Struct):
    """The result of a dry run.

    Attributes:
        action: The action that would be applied.
        matched: Number of matching tasks, up to `limit`.
        more: Whether more than `limit` tasks match.
        sample: The first few matching tasks.
        done: Number of matching tasks to which the action would be applied.
        refused: Number of matching tasks that the action would leave.
        reasons: The number of those tasks for each reason, such as `needs_choice`.
        descendants: How many descendants of workflows a purge would delete in addition to `done`.
        groups: What a retry would do with the tasks in `done`, and with those that need a choice. The largest group
            comes first, and at most 100 are listed.
        cursor: Cursor with which the action leaves out the tasks that were submitted or retried after this dry run
            began.
    """

    action: str
    matched: int
    more: bool
    sample: list[TaskSummaryInfo]
    done: int = 0
    refused: int = 0
    reasons: dict[str, int] = {}
    descendants: int = 0
    groups: list[RetryGroupInfo] = []
    cursor: str = ""


APPLY: Final = post(
    "/v1/tasks/bulk",
    "bulk",
    "Apply an action to all matching tasks and stream the results",
    "operate",
    BulkRequest,
    BulkResultInfo,
    retry=IDEMPOTENT,
    content_type=NDJSON,
    other_responses=(BulkTrailerInfo,),
    variants=(ResponseVariant(200, JSON, "A preview, with `dry_run`", (BulkPreviewInfo,)),),
    namespaced=True,
)
