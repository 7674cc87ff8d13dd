"""Fills in the task options that a submission omits.

Each option comes from the first of these that sets it: the request, the task config (a named set of defaults) that the
request selects, the handler's `@quorate.task` options, the namespace, and the cluster file.

Invariants:
- The resulting values are stored in the task, so later changes to a default do not affect existing tasks.
- A task records the version of its config, and the state machine rejects a version that is no longer current.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from msgspec import UNSET

from quorate.api.tasks import TaskRequest
from quorate.api.types import MAX_TIMEOUT_S
from quorate.node.admission.errors import invalid_field
from quorate.scheduling.model.configs import MODE_BY_HANDLER, TaskConfigRecord
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.islands import EMPTY_PARTITION_RULE, PartitionRule
from quorate.scheduling.model.task import Retry


def require_config(name: str, configs: Mapping[str, TaskConfigRecord], field: str = "config") -> TaskConfigRecord:
    """Return the named task config. Raise `ProblemError` if it is missing or inactive."""
    record = configs.get(name)
    if record is None:
        raise invalid_field(
            field, f"task config {name!r} does not exist; list the available configs with GET /v1/configs"
        )
    if not record.config.active:
        raise invalid_field(field, f"task config {name!r} is not active; activate it or use another one")
    return record


def apply_config(request: TaskRequest, record: TaskConfigRecord, defaults: "TaskDefaults") -> TaskRequest:
    """Return the request with its omitted options taken from a task config."""
    config = record.config
    if config.mode not in (None, MODE_BY_HANDLER.get(request.handler, config.mode)):
        raise invalid_field("config", f"task config {record.name!r} is for mode {config.mode}, not {request.handler}")
    changes: dict[str, object] = {"config": None}
    if request.timeout is None and config.timeout_ms:
        changes["timeout"] = config.timeout_ms / 1000
    if request.retry is None and config.retries is not None and not defaults.is_workflow(request.handler):
        changes["retry"] = Retry(max=config.retries)
    if request.strategy is None and config.strategy:
        changes["strategy"] = config.strategy
    return msgspec.structs.replace(request, **changes)


DeclarationLookup = Callable[[str], Declaration | None]
"""A function that takes a handler name and returns the options that the handler declared in `@quorate.task`."""
NamespaceRetryLookup = Callable[[str], Retry | None]


def _lookup_nothing(_name: str) -> None:
    """Return None for every handler name. This is the default when no handler declarations are available."""


class TaskDefaults(msgspec.Struct, frozen=True):
    """The sources of default task options."""

    declaration: DeclarationLookup = _lookup_nothing
    namespace_retry: NamespaceRetryLookup = _lookup_nothing
    cluster: ClusterDefaults = ClusterDefaults()

    def is_workflow(self, handler: str) -> bool:
        return (declaration := self.declaration(handler)) is not None and declaration.is_workflow


NO_DEFAULTS: Final = TaskDefaults()


class EffectiveOptions(msgspec.Struct, frozen=True):
    """The options of a task after defaults have been applied."""

    queue: str
    priority: int
    timeout_ms: int
    retry: Retry | None
    idempotent: bool
    partition_rules: tuple[PartitionRule, ...]
    """The rules for the task's behavior during a network partition. The handler's rule overrides the queue's."""
    declaration: Declaration | None


def apply_defaults(request: TaskRequest, defaults: TaskDefaults) -> EffectiveOptions:
    """Resolve the options of a task. Raise `ProblemError` if its timeout is invalid."""
    declaration = defaults.declaration(request.handler)
    queue, priority, timeout_ms = "default", 0, defaults.cluster.timeout_ms
    if declaration is not None:
        queue = declaration.queue or queue
        priority = declaration.priority or 0
        timeout_ms = timeout_ms if declaration.timeout_ms is None else declaration.timeout_ms
    if request.timeout is not None:
        timeout_ms = round(request.timeout * 1000)
    if request.timeout and not timeout_ms:
        raise invalid_field(
            "timeout",
            (
                f"invalid timeout: got {request.timeout:g}; expected 0 for no timeout, or 0.001 to "
                f"{MAX_TIMEOUT_S} seconds"
            ),
        )
    queue = _or_default(request.queue, queue)
    retry = request.retry or (None if declaration is None else declaration.retry)
    rules = (None if declaration is None else declaration.partition, defaults.cluster.queues.get(queue))
    return EffectiveOptions(
        queue=queue,
        priority=_or_default(request.priority, priority),
        timeout_ms=timeout_ms,
        retry=retry or defaults.namespace_retry(request.namespace) or defaults.cluster.retry,
        idempotent=declaration is not None and declaration.idempotent,
        partition_rules=tuple([rule for rule in rules if rule is not None and rule != EMPTY_PARTITION_RULE]),
        declaration=declaration,
    )


def _or_default(value: Any, default: Any) -> Any:
    return default if value is UNSET else value
