"""Schemas and endpoints for namespaces, their queues, and task configs, which are named sets of default options."""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    IDEMPOTENT,
    TIMEOUT_HEADERS,
    Resource,
    read,
)
from quorate.api.parameters import FilteredPageQuery, PageQuery
from quorate.api.pauses import PauseInfo
from quorate.api.shards import MergedListInfo
from quorate.api.tasks import RetryInfo, StrategyName
from quorate.api.types import MAX_QUOTA, MAX_TIMEOUT_S, Identifier, integer_range
from quorate.scheduling.model.configs import RETRIES_MAX, TIMEOUT_MIN_S, Mode
from quorate.scheduling.model.limits import MAX_QUEUE_WEIGHTS, MAX_WEIGHT
from quorate.scheduling.model.task import Retry

MAX_SUBMIT_RATE: Final = 1_000_000

Weight = Annotated[int, integer_range(1, MAX_WEIGHT)]
Quota = Annotated[int, Meta(ge=1, le=MAX_QUOTA, description=f"from 1 to {MAX_QUOTA:,}; null for no limit")]
ByteQuota = Annotated[int, Meta(ge=1, le=2**48, description="a positive number of bytes; null for no limit")]
Rate = Annotated[int, Meta(ge=1, le=MAX_SUBMIT_RATE, description=f"from 1 to {MAX_SUBMIT_RATE:,}; null for no limit")]
Timeout = Annotated[
    float,
    Meta(ge=TIMEOUT_MIN_S, le=MAX_TIMEOUT_S, description=f"seconds per attempt, {TIMEOUT_MIN_S} to {MAX_TIMEOUT_S}"),
]
Percent = Annotated[int, integer_range(0, 100)]
Parallel = Annotated[int, integer_range(1, 100)]
Retries = Annotated[int, Meta(ge=0, le=RETRIES_MAX, description=f"an integer from 0 to {RETRIES_MAX}")]
Interval = Annotated[
    float, Meta(ge=1, le=MAX_TIMEOUT_S, description=f"seconds between checkpoints, 1 to {MAX_TIMEOUT_S}")
]


class NamespaceRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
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
        cursor: Cursor of the next page. Null on the last page.
    """

    namespaces: list[NamespaceInfo]
    cursor: str | None = None


class QueueInfo(msgspec.Struct):
    """The unfinished tasks of one queue.

    Attributes:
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
        cursor: Cursor of the next page. Null on the last page.
    """

    queues: list[QueueInfo]
    cursor: str | None = None


class ConfigRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Defaults for the tasks and workflows that use this config. Values in a submission take precedence.

    Attributes:
        strategy: Placement strategy.
        mode: Execution mode, such as `parallel`. Of the ready-made workflows, only that one can use the config.
        max_parallel: Concurrency limit for each ready-made workflow, or for all other tasks that use the config.
        timeout: Timeout of each attempt, in seconds.
        retries: Maximum number of retries.
        failure_tolerance: Percentage of the tasks of a ready-made workflow that may fail.
        checkpoint_interval: Seconds between checkpoints.
        active: If false, submissions that use the config are rejected.
    """

    strategy: StrategyName | None = None
    mode: Mode | None = None
    max_parallel: Parallel | None = None
    timeout: Timeout | None = None
    retries: Retries | None = None
    failure_tolerance: Percent | None = None
    checkpoint_interval: Interval | None = None
    active: bool = True


class ConfigInfo(msgspec.Struct):
    """A task config (provisional).

    Attributes:
        version: Increases with every change, even if the config is deleted and created again.
        strategy: Placement strategy.
        mode: Execution mode, such as `parallel`. Of the ready-made workflows, only that one can use the config.
        max_parallel: Concurrency limit for each ready-made workflow, or for all other tasks that use the config.
        timeout: Timeout of each attempt, in seconds.
        retries: Maximum number of retries.
        failure_tolerance: Percentage of the tasks of a ready-made workflow that may fail.
        checkpoint_interval: Seconds between checkpoints.
        active: If false, submissions that use the config are rejected.
        changed_at: Time of the last change.
        principal: Principal that made the latest change.
    """

    name: str
    version: int
    strategy: str | None
    mode: str | None
    max_parallel: int | None
    timeout: float | None
    retries: int | None
    failure_tolerance: int | None
    checkpoint_interval: float | None
    active: bool
    changed_at: datetime
    principal: str


class ConfigListInfo(msgspec.Struct):
    """All task configs, sorted by name.

    Attributes:
        configs: The task configs.
    """

    configs: list[ConfigInfo]


_NAMESPACE: Final = Resource("/v1/namespaces/{name}")
_CONFIG: Final = Resource("/v1/configs/{name}")

LIST: Final = read(
    "/v1/namespaces",
    "namespaces",
    "List namespaces with their settings and usage",
    NamespaceListInfo,
    PageQuery,
    namespaced=True,
)
GET: Final = read(
    "/v1/namespaces/{name}", "namespace", "Get the settings and usage of a namespace", NamespaceInfo, namespaced=True
)
PUT: Final = _NAMESPACE.put(
    "namespace_set", "Replace the settings of a namespace", "admin", NamespaceRequest, NamespaceInfo
)
RESET: Final = _NAMESPACE.delete(
    "namespace_reset", "Reset a namespace to weight 1 and no quotas, keeping its tasks", "admin", retry=IDEMPOTENT
)
LIST_QUEUES: Final = read(
    "/v1/queues", "queues", "List queues with their unfinished tasks by state", QueueListInfo, FilteredPageQuery
)
LIST_CONFIGS: Final = read("/v1/configs", "configs", "List task configs", ConfigListInfo, namespaced=True)
GET_CONFIG: Final = read(
    "/v1/configs/{name}", "config", "Get a task config", ConfigInfo, response_headers=("ETag",), namespaced=True
)
PUT_CONFIG: Final = _CONFIG.put(
    "config_put",
    "Create or replace a task config; existing tasks are not affected",
    "operate",
    ConfigRequest,
    ConfigInfo,
    response_headers=("ETag",),
    headers=("If-Match", "If-None-Match", *TIMEOUT_HEADERS),
)
DELETE_CONFIG: Final = _CONFIG.delete(
    "config_delete", "Delete a task config; existing tasks are not affected", "operate"
)
