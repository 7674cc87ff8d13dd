"""Schemas and endpoints for queues. A queue needs no declaration: it exists as soon as a task names it."""

from collections.abc import Mapping
from datetime import datetime
from typing import Final

import msgspec

from quorate.api.endpoint import Endpoint
from quorate.api.parameters import FilteredPageQuery
from quorate.api.pauses import PauseInfo
from quorate.api.shards import MergedListInfo


class QueueInfo(msgspec.Struct):
    """The unfinished tasks of one queue.

    Attributes:
        namespace: Namespace name.
        name: Queue name.
        counts: Number of unfinished tasks in each state. States without tasks are omitted.
        oldest_ready_task: ID of the task that has been ready for the longest time. In a large backlog with mixed
            priorities or throttles, an older task may exist. Null if none was found.
        oldest_ready_at: When that task became ready.
        pause: The pause of this queue, if it has one.
        paused_with: `cluster` or `namespace` if a wider pause also stops this queue.
    """

    namespace: str
    name: str
    counts: Mapping[str, int]
    oldest_ready_task: str | None
    oldest_ready_at: datetime | None
    pause: PauseInfo | None
    paused_with: str | None


class QueueListInfo(MergedListInfo):
    """A page of queues, sorted by namespace and name.

    It includes the queues that have unfinished tasks, a pause or a weight, and idle queues that the responding peer
    has recently seen in use.

    Attributes:
        queues: The queues on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    queues: list[QueueInfo]
    cursor: str | None = None


LIST: Final = Endpoint(
    "GET",
    "/v1/queues",
    "queues",
    "List queues with their unfinished tasks by state",
    QueueListInfo,
    permission="read",
    query=FilteredPageQuery,
)
