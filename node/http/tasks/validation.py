"""Checks that a submitted task names a known handler and that its arguments match the signature.

A handler that no peer has ever registered is rejected, unless the task sets `allow_unknown_handler`. A handler whose
peers are all offline is accepted, and the task waits. The arguments must fit the declaration of a live peer or the
latest declaration. They are checked against the actual function again when an attempt starts.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.api.tasks import TaskRequest
from quorate.conversion.blobs import needs_blobs
from quorate.conversion.schema import Budget
from quorate.node.admission.documents import check_signatures
from quorate.node.admission.errors import ProblemError, invalid_field, unknown_handler_message
from quorate.node.http.service import HttpService
from quorate.scheduling.model.configs import MODE_BY_HANDLER

BUILTIN_HANDLERS: Final = frozenset({"builtin.echo", "builtin.sleep", "builtin.fail", "builtin.noop", "builtin.http"})
"""Handlers that every peer provides. `builtin.shell` is excluded because it is disabled by default."""
TYPE_CHECK_STEPS: Final = 50_000
"""Limit for the type checks of one request, which run on the event loop. Workers check the remaining values."""


class InvalidTask(NamedTuple):
    """A validation error for the task at `position` in a request."""

    position: int
    field: str
    message: str


async def check_handlers(
    service: HttpService, tasks: Sequence[TaskRequest], prefixes: Sequence[str], timeout_s: float
) -> None:
    """Check the handler name and arguments of each task, and raise `ProblemError` for the first invalid one.

    Before rejecting a task, catch up with the leader, in case the handler was registered only recently.
    """
    if not find_invalid_tasks(service, tasks):
        return
    await service.gateway.read_index(timeout_s)
    for position, field, message in find_invalid_tasks(service, tasks):
        raise invalid_field(f"{prefixes[position]}{field}", message)


def to_problem(invalid: InvalidTask) -> ProblemError:
    return invalid_field(invalid.field, invalid.message)


def find_invalid_tasks(service: HttpService, tasks: Sequence[TaskRequest]) -> list[InvalidTask]:
    budget = Budget(TYPE_CHECK_STEPS)
    return [
        invalid for position, task in enumerate(tasks) for invalid in _validate_task(service, position, task, budget)
    ]


def _validate_task(service: HttpService, position: int, task: TaskRequest, budget: Budget) -> Iterator[InvalidTask]:
    if task.strategy is not None and not _has_strategy(service, task.strategy):
        yield InvalidTask(position, "strategy", _unknown_strategy_message(service, task.strategy))
        return
    calls = [("", task.handler, task.args)]
    if task.on_failure is not None:
        calls.append(("on_failure.", task.on_failure.handler, task.on_failure.args))
    merge, undo = (None, None) if task.partition is None else (task.partition.merge, task.partition.compensate)
    if undo is not None:
        calls.append(("partition.compensate.", undo.handler, task.args if undo.args is None else undo.args))
    for prefix, handler, args in calls:
        if not task.allow_unknown_handler and _is_unknown(service, handler):
            yield InvalidTask(position, f"{prefix}handler", unknown_handler_message(handler))
            return
        mismatch = check_signatures(handler, service.find_signatures(handler), args, budget)
        if mismatch is not None:
            yield InvalidTask(position, f"{prefix}args{mismatch[0]}", mismatch[1])
            return
    for field, name in _list_members(task):
        if not isinstance(name, str) or (not task.allow_unknown_handler and _is_unknown(service, name)):
            yield InvalidTask(position, field, unknown_handler_message(str(name)[:200]))
            return
    if merge is not None and not task.allow_unknown_handler and _is_unknown(service, merge):
        yield InvalidTask(position, "partition.merge", unknown_handler_message(merge))


def _list_members(task: TaskRequest) -> Iterator[tuple[str, Any]]:
    """Yield the field and the handler name of each task that a ready-made workflow will submit."""
    args = task.args if task.handler in MODE_BY_HANDLER and isinstance(task.args, Mapping) else {}
    for field in ("steps", "tasks", "stages", "map", "combine", "reduce", "worker"):
        for member in value if isinstance(value := args.get(field), list) else filter(None, [value]):
            if not needs_blobs(member):
                yield f"args.{field}", member.get("handler") if isinstance(member, dict) else member


def check_strategy(service: HttpService, strategy: str) -> None:
    """Raise `ProblemError` if no peer provides the placement strategy."""
    if not _has_strategy(service, strategy):
        raise invalid_field("strategy", _unknown_strategy_message(service, strategy))


def _has_strategy(service: HttpService, strategy: str) -> bool:
    """Return whether this peer or any live peer provides the placement strategy.

    One peer is enough, because the others fall back to the default strategy.
    """
    if service.settings.placement.has_strategy(strategy):
        return True
    return any(strategy in session.info.strategies for session in service.peer.machine.sessions.values())


def _unknown_strategy_message(service: HttpService, strategy: str) -> str:
    plugins = {name for session in service.peer.machine.sessions.values() for name in session.info.strategies}
    known = ", ".join(sorted(plugins | set(service.settings.placement.names)))
    return f"no peer has the placement strategy {strategy!r}; available strategies: {known}"


def _is_unknown(service: HttpService, handler: str) -> bool:
    known = service.peer.machine.handlers
    return not (handler in known or handler in service.settings.handlers or handler in BUILTIN_HANDLERS)


async def refresh_configs(service: HttpService, names: Sequence[str | None], timeout_s: float) -> None:
    """Catch up with the leader if a named task config is missing here, because it may have just been created."""
    configs = service.peer.machine.configs
    if any(name is not None and name not in configs for name in names):
        await service.gateway.read_index(timeout_s)
