"""The sources of the task options that a submission omits.

Each option comes from the first of these that sets it: the request, the task config (a named set of defaults) that the
request selects, the handler's `@quorate.task` options, the namespace, and the cluster file.

Invariants:
- The resulting values are stored in the task, so later changes to a default do not affect existing tasks.
- A task records the version of its config, and the state machine rejects a version that is no longer current.
"""

from collections.abc import Callable, Mapping

import msgspec

from quorate.api.tasks import TaskRequest
from quorate.node.admission.errors import invalid_field
from quorate.scheduling.model.configs import MODE_BY_HANDLER, TaskConfigRecord
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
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


class TaskDefaults(msgspec.Struct, frozen=True):
    """The sources of default task options."""

    declaration: Callable[[str], Declaration | None]
    """Returns the options that a handler has declared in `@quorate.task`."""
    namespace_retry: Callable[[str], Retry | None]
    cluster: ClusterDefaults

    def is_workflow(self, handler: str) -> bool:
        return (declaration := self.declaration(handler)) is not None and declaration.is_workflow
