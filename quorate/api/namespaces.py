"""Schemas and endpoints for namespaces and their queues."""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.parameters import FilteredPageQuery, PageQuery, ReadQuery
from quorate.api.pauses import PauseInfo
from quorate.api.shards import MergedListInfo
from quorate.api.tasks import RetryInfo
from quorate.api.types import MAX_QUOTA, Identifier
from quorate.scheduling.model.limits import MAX_QUEUE_WEIGHTS, MAX_WEIGHT
from quorate.scheduling.model.task import Retry

MAX_SUBMIT_RATE: Final = 1_000_000

Weight = Annotated[int, Meta(ge=1, le=MAX_WEIGHT, description=f"an integer from 1 to {MAX_WEIGHT:,}")]
Quota = Annotated[int, Meta(ge=1, le=MAX_QUOTA, description=f"from 1 to {MAX_QUOTA:,}; null for no limit")]
ByteQuota = Annotated[int, Meta(ge=1, le=2**48, description="a positive number of bytes; null for no limit")]
Rate = Annotated[int, Meta(ge=1, le=MAX_SUBMIT_RATE, description=f"from 1 to {MAX_SUBMIT_RATE:,}; null for no limit")]


class NamespaceRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The complete settings of a namespace. An omitted quota is unlimited.

    Attributes:
        weight: Fair-share weight relative to other namespaces.
        live: Maximum number of unfinished tasks.
        running: Maximum number of concurrent attempts.
        rate: Maximum submissions per second.
        burst: Maximum submissions in one burst. Defaults to `rate`.
        blob_bytes: Maximum total size of the large arguments, results, signals and checkpoints.
        closed: Whether to reject new submissions. Existing tasks continue.
        queues: Fair-share weights of the namespace's queues.
        retry: Retry policy for tasks whose handler declares none.
    """

    weight: Weight = 1
    live: Quota | None = None
    running: Quota | None = None
    rate: Rate | None = None
    burst: Rate | None = None
    blob_bytes: ByteQuota | None = None
    closed: bool = False
    queues: Annotated[
        dict[Identifier, Weight],
        Meta(max_length=MAX_QUEUE_WEIGHTS, description=f"weights of queues, at most {MAX_QUEUE_WEIGHTS:,}"),
    ] = {}
    retry: Retry | None = None


class NamespaceInfo(msgspec.Struct):
    """The settings and usage of a namespace.

    Attributes:
        name: Namespace name.
        weight: Fair-share weight relative to other namespaces.
        live: Maximum number of unfinished tasks. Null if unlimited.
        running: Maximum number of concurrent attempts. Null if unlimited.
        rate: Maximum submissions per second. Null if unlimited.
        burst: Maximum submissions in one burst.
        blob_bytes: Maximum total size of the large values. Null if unlimited.
        closed: Whether new submissions are rejected. Existing tasks continue.
        queues: Fair-share weights of the namespace's queues.
        retry: Retry policy for tasks whose handler declares none.
        live_now: Current number of unfinished tasks.
        running_now: Current number of running attempts.
        blob_bytes_now: Current total size of the large values.
    """

    name: str
    weight: int
    live: int | None
    running: int | None
    rate: int | None
    burst: int | None
    blob_bytes: int | None
    closed: bool
    queues: dict[str, int]
    retry: RetryInfo | None
    live_now: int
    running_now: int
    blob_bytes_now: int


class NamespaceListInfo(MergedListInfo):
    """A page of the namespaces that have settings or unfinished tasks, sorted by name.

    Attributes:
        namespaces: The namespaces on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    namespaces: list[NamespaceInfo]
    cursor: str | None = None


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
    "/v1/namespaces",
    "namespaces",
    "List namespaces with their settings and usage",
    NamespaceListInfo,
    permission="read",
    query=PageQuery,
    namespaced=True,
)
GET: Final = Endpoint(
    "GET",
    "/v1/namespaces/{name}",
    "namespace",
    "Get the settings and usage of a namespace",
    NamespaceInfo,
    permission="read",
    query=ReadQuery,
    namespaced=True,
)
PUT: Final = Endpoint(
    "PUT",
    "/v1/namespaces/{name}",
    "namespace_set",
    "Replace the settings of a namespace",
    NamespaceInfo,
    permission="admin",
    requests=(NamespaceRequest,),
)
RESET: Final = Endpoint(
    "DELETE",
    "/v1/namespaces/{name}",
    "namespace_reset",
    "Reset a namespace to weight 1 and no quotas, keeping its tasks",
    bytes,
    permission="admin",
    retry=RetrySafety.IDEMPOTENT,
)
LIST_QUEUES: Final = Endpoint(
    "GET",
    "/v1/queues",
    "queues",
    "List queues with their unfinished tasks by state",
    QueueListInfo,
    permission="read",
    query=FilteredPageQuery,
)
