"""What may be asked of named configurations."""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.node.wire.group_model import Parallel, Percent
from quorate.node.wire.model import MAX_TIMEOUT_S
from quorate.node.wire.placing_model import StrategyName
from quorate.scheduling.model.configs import RETRIES_MAX, TIMEOUT_MIN_S, TaskConfig
from quorate.scheduling.model.group import Mode

Timeout = Annotated[
    float,
    Meta(
        ge=TIMEOUT_MIN_S,
        le=MAX_TIMEOUT_S,
        description=f"seconds per attempt, {TIMEOUT_MIN_S} to {MAX_TIMEOUT_S}",
    ),
]
Retries = Annotated[int, Meta(ge=0, le=RETRIES_MAX, description=f"a whole number from 0 to {RETRIES_MAX}")]
Interval = Annotated[
    float, Meta(ge=1, le=MAX_TIMEOUT_S, description=f"seconds between checkpoints, 1 to {MAX_TIMEOUT_S}")
]


class ConfigRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    strategy: StrategyName | None = None
    mode: Mode | None = None
    max_parallel: Parallel | None = None
    timeout: Timeout | None = None
    retries: Retries | None = None
    failure_tolerance: Percent | None = None
    checkpoint_interval: Interval | None = None
    active: Annotated[bool, Meta(description="false: what names it is refused")] = True


def build_config(body: ConfigRequest) -> TaskConfig:
    return TaskConfig(
        strategy=body.strategy or "",
        mode=body.mode,
        max_parallel=body.max_parallel or 0,
        timeout_ms=round((body.timeout or 0) * 1000),
        retries=body.retries,
        tolerance_percent=body.failure_tolerance,
        checkpoint_interval_ms=round((body.checkpoint_interval or 0) * 1000),
        active=body.active,
    )


class ConfigInfo(msgspec.Struct):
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
    changed_at: str
    principal: str


class ConfigListInfo(msgspec.Struct):
    configs: list[ConfigInfo]
