"""What may be asked of many tasks at once, and the lines it answers with."""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from quorate.consensus.fsm import TaskFilter
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.http.tasks.filters import MAX_FILTER_LABELS
from quorate.node.wire.model import Timestamp
from quorate.node.wire.names import ErrorName, HandlerName, Identifier, LabelValue, ScheduleName, UlidString
from quorate.scheduling.model.task import State, TaskId

MAX_TASKS = 1_000_000
MAX_IDS = 10_000

Action = Literal["cancel", "retry", "priority", "forget"]


class TaskFilterRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Which tasks: all that is said must hold."""

    namespace: Identifier | None = None
    queue: Identifier | None = None
    state: State | None = None
    handler: HandlerName | None = None
    labels: Annotated[dict[Identifier, LabelValue], Meta(max_length=MAX_FILTER_LABELS)] = {}
    group: UlidString | None = None
    schedule: ScheduleName | None = None
    reason: Annotated[str, Meta(min_length=1, max_length=200)] | None = None
    error: ErrorName | None = None
    """Type of the last error."""
    submitted_before: Timestamp | None = None
    submitted_after: Timestamp | None = None
    ended_before: Timestamp | None = None
    ended_after: Timestamp | None = None
    ids: Annotated[tuple[UlidString, ...], Meta(min_length=1, max_length=MAX_IDS)] | None = None

    @property
    def is_empty(self) -> bool:
        return self == TaskFilterRequest()

    def to_filter(self) -> TaskFilter:
        """Raises Problem."""
        moments = {
            f"{name}_ms": None if at is None else to_epoch_ms(at, f"filter.{name}")
            for name in ("submitted_before", "submitted_after", "ended_before", "ended_after")
            for at in [getattr(self, name)]
        }
        return TaskFilter(
            namespace=self.namespace,
            queue=self.queue,
            state=self.state,
            handler=self.handler,
            labels=tuple(sorted(self.labels.items())),
            group=self.group,
            schedule=self.schedule,
            reason=self.reason,
            error=self.error,
            ids=None if self.ids is None else frozenset(map(TaskId, self.ids)),
            **moments,
        )


class BulkRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One action on every task that a filter matches."""

    action: Annotated[Action, Meta(description="cancel, retry, priority or forget")]
    filter: TaskFilterRequest = TaskFilterRequest()
    all: Annotated[bool, Meta(description="true: mean every task, with an empty filter")] = False
    dry_run: Annotated[bool, Meta(description="true: only count, and show some of them")] = False
    limit: Annotated[int, Meta(ge=1, le=MAX_TASKS, description=f"at most so many tasks, 1 to {MAX_TASKS:,}")] = 100_000
    cursor: str | None = None
    """From a line of an answer that broke off: go on behind that task."""
    priority: Annotated[int, Meta(ge=-100, le=100)] | None = None
    reason: Annotated[str, Meta(max_length=200, description="at most 200 characters, shown with the task")] = ""


class BulkResultInfo(msgspec.Struct, omit_defaults=True, rename={"kind": "type"}):
    """What became of one task. `outcome`: done, refused or unknown; beside the last two why, as in a problem."""

    id: str
    status: int
    outcome: str
    cursor: str
    kind: str = ""
    detail: str = ""


class BulkSummaryInfo(msgspec.Struct):
    """The last line. `matched` = done + refused + unknown. `cursor`: not all was looked at; ask on with it.

    `stopped`: why, "" if all is done: `limit`, `stopping`, `no_quorum` ...
    """

    matched: int
    done: int
    refused: int
    unknown: int
    cursor: str | None
    stopped: str


class BulkTrailerInfo(msgspec.Struct):
    summary: BulkSummaryInfo


class BulkPreviewInfo(msgspec.Struct):
    """What a dry run tells: how many match, whether there are more than `limit`, and the first few."""

    action: str
    matched: int
    more: bool
    sample: list[dict[str, Any]]
