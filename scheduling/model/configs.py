"""Named configurations: how tasks and groups that name one are run.

Law: a configuration is applied once, by the peer that takes the submission in, and what was applied is recorded as
`name@version`; the state refuses a version that is no longer the current one, so a change holds for whatever is
submitted after it. The tasks of schedules follow theirs at each occasion.
"""

from collections.abc import Collection
from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.group import MaxParallel, Mode, Percent
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import NewTask, Retry, TaskOptions
from quorate.scheduling.model.types import Count, HlcTimestamp, Ms

CONFIGS_MAX = 1_000
NAME_CHARS_MAX = 63

TIMEOUT_MIN_S = 60
RETRIES_MAX = 10


ConfigOverride = Literal["timeout", "retry", "strategy"]
"""What a task may say itself, and then its configuration does not."""


class TaskConfig(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True):
    """What it says; None, 0 and "" say nothing, and what a submission asks for itself goes before."""

    strategy: str = ""
    mode: Mode | None = None
    max_parallel: MaxParallel = 0
    """Of a group: members that run at once. Of tasks: how many that name the configuration run at once."""
    timeout_ms: Ms = 0
    retries: Annotated[int, msgspec.Meta(ge=0, le=RETRIES_MAX)] | None = None
    tolerance_percent: Percent | None = None
    checkpoint_interval_ms: Ms = 0
    active: bool = True


class TaskConfigRecord(msgspec.Struct, array_like=True):
    """The record of a configuration. Field order is the storage format: append only."""

    name: str
    version: Count
    """The log index at which it was put: strictly rising, also for a name that was deleted in between."""
    config: TaskConfig
    changed_stamp: HlcTimestamp
    principal: str

    @property
    def reference(self) -> str:
        return f"{self.name}@{self.version}"


def attach_config(task: NewTask, known: TaskConfigRecord) -> NewTask:
    """The task with what its terms say of the configuration."""
    terms = task.options or TaskOptions()
    says = known.config
    throttle = terms.throttle
    if throttle is None and says.max_parallel and not terms.group:
        throttle = Throttle(f"config:{known.name}", says.max_parallel)
    terms = msgspec.structs.replace(
        terms,
        config=known.reference,
        throttle=throttle,
        checkpoint_interval_ms=says.checkpoint_interval_ms,
    )
    return msgspec.structs.replace(task, options=terms)


def apply_config(task: NewTask, known: TaskConfigRecord, own: Collection[ConfigOverride]) -> NewTask:
    """A task made without its configuration, with what that says now; but for `own`, what the task says itself."""
    says, terms = known.config, task.options or TaskOptions()
    if says.strategy and "strategy" not in own:
        terms = msgspec.structs.replace(terms, strategy=says.strategy)
    timeout_ms = says.timeout_ms if says.timeout_ms and "timeout" not in own else task.timeout_ms
    retry = task.retry
    if says.retries is not None and "retry" not in own:
        retry = Retry(says.retries) if says.retries else None
    return attach_config(msgspec.structs.replace(task, timeout_ms=timeout_ms, retry=retry, options=terms), known)
