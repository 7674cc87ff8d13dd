"""Task configs: named sets of defaults for tasks and workflows.

Invariant: the peer that receives a submission copies the config's values into the task and records the config as
`name@version`. The state machine rejects an outdated version, so every task submitted after a config change gets the
new values. A schedule applies the current version each time it creates a task.
"""

from collections.abc import Collection
from typing import Annotated, Literal, get_args

import msgspec
from msgspec.structs import replace

from quorate.scheduling.model.options import OwnOption, OwnOptions, Throttle
from quorate.scheduling.model.task import NewTask, Retry, TaskOptions
from quorate.scheduling.model.types import Count, HlcTimestamp, Ms

CONFIGS_MAX = 1_000
NAME_CHARS_MAX = 63
Mode = Literal["sequential", "parallel", "pipelined", "map_reduce", "worker_pool"]
MODE_BY_HANDLER: dict[str, Mode] = {f"builtin.{mode}": mode for mode in get_args(Mode)}
"""The ready-made workflows. Each applies `max_parallel` to its own tasks."""
Percent = Annotated[int, msgspec.Meta(ge=0, le=100)]
MaxParallel = Annotated[int, msgspec.Meta(ge=0, le=100)]
"""Maximum number of tasks that run concurrently. 0 means unlimited."""

# The settings of the ready-made workflows.
CHUNK_MAX = 500
STAGES_MAX = 100
ParallelTasks = Annotated[int, msgspec.Meta(ge=1, le=100)]
FailureTolerance = Annotated[float, msgspec.Meta(ge=0, le=100)]
ChunkSize = Annotated[int, msgspec.Meta(ge=2, le=CHUNK_MAX)]

TIMEOUT_MIN_S = 60
RETRIES_MAX = 10


ConfigOverride = Literal["timeout", "retry", "strategy"]
"""An option that a task can set explicitly to override its config."""


class TaskConfig(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True):
    """The defaults in a task config. None, 0 and "" mean unset. Options set on a submission take precedence."""

    strategy: str = ""
    mode: Mode | None = None
    max_parallel: MaxParallel = 0
    """Concurrency limit for the tasks of a ready-made workflow, or for all other tasks that use this config."""
    timeout_ms: Ms = 0
    retries: Annotated[int, msgspec.Meta(ge=0, le=RETRIES_MAX)] | None = None
    tolerance_percent: Percent | None = None
    checkpoint_interval_ms: Ms = 0
    active: bool = True


class TaskConfigRecord(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A stored task config. Field order is the storage format, so only append fields."""

    name: str
    version: Count
    """Log index of the last write. It strictly increases, even if the config is deleted and recreated."""
    config: TaskConfig
    changed_stamp: HlcTimestamp
    principal: str

    @property
    def reference(self) -> str:
        return f"{self.name}@{self.version}"


def _add_settings(args: bytes, config: TaskConfig) -> bytes:
    """Add the config to the JSON arguments of a ready-made workflow, which applies it to its tasks."""
    retry = None if config.retries is None else {"max": config.retries}
    options = {"timeout": config.timeout_ms / 1000, "retry": retry, "strategy": config.strategy}
    defaults = {name: value for name, value in options.items() if value}
    settings = {"max_parallel": config.max_parallel, "failure_tolerance": config.tolerance_percent}
    values = {name: value for name, value in settings.items() if value} | {"defaults": defaults}
    try:
        return msgspec.json.encode({**msgspec.json.decode(args, type=dict[str, msgspec.Raw]), "config": values})
    except (ValueError, RecursionError):
        return args  # The attempt reports that they are invalid.


def _add_own_option(task: NewTask, option: OwnOption) -> OwnOptions:
    return task.own_options if option in task.own_options else (*task.own_options, option)


def apply_config(task: NewTask, record: TaskConfigRecord, overrides: Collection[ConfigOverride]) -> NewTask:
    """Return the task with the config applied to every option that is not listed in `overrides`."""
    config = record.config
    options = task.options or TaskOptions()
    is_ready_made = task.handler in MODE_BY_HANDLER
    options = replace(options, config=record.reference, checkpoint_interval_ms=config.checkpoint_interval_ms)
    if config.strategy and "strategy" not in overrides:
        options = replace(options, strategy=config.strategy)
    if config.max_parallel and options.throttle is None and not is_ready_made:
        options = replace(options, throttle=Throttle(f"config:{record.name}", config.max_parallel))
    if config.timeout_ms and "timeout" not in overrides:
        task = replace(task, timeout_ms=config.timeout_ms, own_options=_add_own_option(task, "timeout"))
    if config.retries is not None and "retry" not in overrides and not is_ready_made:
        retry = Retry(config.retries) if config.retries else None
        task = replace(task, retry=retry, own_options=_add_own_option(task, "retry"))
    return replace(task, args=_add_settings(task.args, config) if is_ready_made else task.args, options=options)
