"""The sources of the task options that a submission omits.

Each option comes from the first of these that sets it: the request, the task config (a named set of defaults) that the
request selects, the handler's `@quorate.task` options, the namespace, and the cluster file.

Invariants:
- The resulting values are stored in the task, so later changes to a default do not affect existing tasks.
- A task records the version of its config, and the state machine rejects a version that is no longer current.
"""

from collections.abc import Callable, Mapping
from typing import get_args

import msgspec

from quorate.api.tasks import TaskRequest
from quorate.node.admission.errors import invalid_field
from quorate.scheduling.model.configs import MODE_BY_HANDLER, ConfigOverride, TaskConfigRecord
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.task import Retry


def require_config(
    request: TaskRequest, configs: Mapping[str, TaskConfigRecord], field: str = "config"
) -> TaskConfigRecord:
    """Return the request's task config. Raise `ProblemError` if it is missing, inactive or for another mode."""
    subject = f"task config {request.config!r}"
    if (record := configs.get(request.config or "")) is None:
        raise invalid_field(field, f"{subject} does not exist; list the available configs with GET /v1/configs")
    if not record.config.active:
        raise invalid_field(field, f"{subject} is not active; activate it or use another one")
    if (mode := record.config.mode) not in (None, MODE_BY_HANDLER.get(request.handler, mode)):
        raise invalid_field("config", f"{subject} is for mode {mode}, not {request.handler}")
    return record


def list_overrides(request: TaskRequest) -> tuple[ConfigOverride, ...]:
    """Return the options in which a request overrides its task config."""
    return tuple([option for option in get_args(ConfigOverride) if getattr(request, option) is not None])


class TaskDefaults(msgspec.Struct, frozen=True):
    """The sources of default task options."""

    declaration: Callable[[str], Declaration | None]
    """Returns the options that a handler has declared in `@quorate.task`."""
    namespace_retry: Callable[[str], Retry | None]
    cluster: ClusterDefaults

    def is_workflow(self, handler: str) -> bool:
        return (declaration := self.declaration(handler)) is not None and declaration.is_workflow
