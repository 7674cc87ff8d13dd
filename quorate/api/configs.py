"""Schemas and endpoints for task configs: named, versioned sets of defaults for tasks and workflows."""

from datetime import datetime
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import TIMEOUT_HEADERS, Endpoint, RetrySafety
from quorate.api.parameters import ReadQuery
from quorate.api.tasks import StrategyName
from quorate.api.types import MAX_TIMEOUT_S
from quorate.scheduling.model.configs import RETRIES_MAX, TIMEOUT_MIN_S, Mode

Timeout = Annotated[
    float,
    Meta(ge=TIMEOUT_MIN_S, le=MAX_TIMEOUT_S, description=f"seconds per attempt, {TIMEOUT_MIN_S} to {MAX_TIMEOUT_S}"),
]
Percent = Annotated[int, Meta(ge=0, le=100, description="an integer from 0 to 100")]
Parallel = Annotated[int, Meta(ge=1, le=100, description="an integer from 1 to 100")]
Retries = Annotated[int, Meta(ge=0, le=RETRIES_MAX, description=f"an integer from 0 to {RETRIES_MAX}")]
Interval = Annotated[
    float, Meta(ge=1, le=MAX_TIMEOUT_S, description=f"seconds between checkpoints, 1 to {MAX_TIMEOUT_S}")
]


class ConfigRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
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
    """A task config.

    Attributes:
        name: Config name.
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


LIST: Final = Endpoint(
    "GET",
    "/v1/configs",
    "configs",
    "List task configs",
    ConfigListInfo,
    permission="read",
    query=ReadQuery,
    namespaced=True,
)
GET: Final = Endpoint(
    "GET",
    "/v1/configs/{name}",
    "config",
    "Get a task config",
    ConfigInfo,
    permission="read",
    query=ReadQuery,
    response_headers=("ETag",),
    namespaced=True,
)
PUT: Final = Endpoint(
    "PUT",
    "/v1/configs/{name}",
    "config_put",
    "Create or replace a task config; existing tasks are not affected",
    ConfigInfo,
    permission="operate",
    requests=(ConfigRequest,),
    response_headers=("ETag",),
    headers=("If-Match", "If-None-Match", *TIMEOUT_HEADERS),
)
DELETE: Final = Endpoint(
    "DELETE",
    "/v1/configs/{name}",
    "config_delete",
    "Delete a task config; existing tasks are not affected",
    bytes,
    permission="operate",
    retry=RetrySafety.NOT_IDEMPOTENT,
)
