"""What a named configuration makes of a task or group that names it.

Law: what the submission asks for itself goes before; what was applied is recorded with its version, and the state
refuses a version that is not the current one any more.

What a task leaves open is filled in when it is taken in.

Law: the task's own word counts first, then what its handler declares, then its namespace, then the cluster file. What
was filled in stands in the task from then on: a later change of a declaration changes no task that is there.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from msgspec import UNSET

from quorate.node.admission.errors import invalid_field
from quorate.node.wire.failing_model import RetryRequest, build_retry
from quorate.node.wire.model import MAX_TIMEOUT_S, TaskRequest
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.islands import EMPTY_ISLAND_RULE, IslandRule
from quorate.scheduling.model.task import Retry
from quorate.scheduling.policy.retry import resolve_retry


def require_config(
    name: str, configurations: Mapping[str, TaskConfigRecord], field: str = "config"
) -> TaskConfigRecord:
    """Raises Problem if there is none, or it is not active."""
    known = configurations.get(name)
    if known is None:
        raise invalid_field(field, f"there is no configuration {name!r}; GET /v1/configs lists those there are")
    if not known.config.active:
        raise invalid_field(field, f"configuration {name!r} is not active")
    return known


def find_active_config(reference: str, configurations: Mapping[str, TaskConfigRecord]) -> TaskConfigRecord | None:
    """What a group was submitted with, as it is now, for tasks that join it later. None: it is gone or not active."""
    known = configurations.get(reference.partition("@")[0])
    return known if known is not None and known.config.active else None


def apply_config(asked: TaskRequest, known: TaskConfigRecord) -> TaskRequest:
    """The task object with what it leaves open."""
    says = known.config
    changed: dict[str, object] = {"config": None}
    if asked.timeout is None and says.timeout_ms:
        changed["timeout"] = says.timeout_ms / 1000
    if asked.retry is None and says.retries is not None:
        changed["retry"] = RetryRequest(max=says.retries)
    if asked.strategy is None and says.strategy:
        changed["strategy"] = says.strategy
    return msgspec.structs.replace(asked, **changed)


DeclarationLookup = Callable[[str], Declaration | None]
"""By the name of a handler."""
NamespaceRetryLookup = Callable[[str], Retry | None]


def _lookup_nothing(_name: str) -> None:
    """No declarations, no namespaces."""


class TaskDefaults(msgspec.Struct, frozen=True):
    declaration: DeclarationLookup = _lookup_nothing
    namespace_retry: NamespaceRetryLookup = _lookup_nothing
    retry: Retry | None = None
    """The cluster file's."""
    queues: Mapping[str, IslandRule] = {}
    """What the cluster file says of cuts, by queue."""


NO_DEFAULTS: Final = TaskDefaults()


class EffectiveOptions(msgspec.Struct, frozen=True):
    queue: str
    priority: int
    timeout_ms: int
    retry: Retry | None
    idempotent: bool
    islands: tuple[IslandRule, ...]
    """What its handler and its queue say of cuts."""


def apply_defaults(asked: TaskRequest, defaults: TaskDefaults, attempt_timeout_ms: int) -> EffectiveOptions:
    """Raises Problem."""
    declared = defaults.declaration(asked.handler)
    queue, priority, timeout_ms = "default", 0, attempt_timeout_ms
    if declared is not None:
        queue = declared.queue or queue
        priority = declared.priority or 0
        timeout_ms = attempt_timeout_ms if declared.timeout_ms is None else declared.timeout_ms
    if asked.timeout is not None:
        timeout_ms = round(asked.timeout * 1000)
    if asked.timeout and not timeout_ms:
        raise invalid_field(
            "timeout", f"got {asked.timeout:g}; expected 0 for none, or 0.001 to {MAX_TIMEOUT_S} seconds"
        )
    queue = _or_default(asked.queue, queue)
    said_of_cuts = (None if declared is None else declared.islands, defaults.queues.get(queue))
    return EffectiveOptions(
        queue=queue,
        priority=_or_default(asked.priority, priority),
        timeout_ms=timeout_ms,
        retry=_resolve_retry(asked, declared, defaults),
        idempotent=declared is not None and declared.idempotent,
        islands=tuple([rule for rule in said_of_cuts if rule is not None and rule != EMPTY_ISLAND_RULE]),
    )


def _or_default(asked: Any, otherwise: Any) -> Any:
    return otherwise if asked is UNSET else asked


def _resolve_retry(asked: TaskRequest, declared: Declaration | None, defaults: TaskDefaults) -> Retry | None:
    if asked.retry is not None:
        return build_retry(asked.retry)
    rule = declared.retry if declared is not None else None
    if rule is None:
        rule = defaults.namespace_retry(asked.namespace)
    if rule is None:
        rule = defaults.retry
    return None if rule is None else resolve_retry(rule)
