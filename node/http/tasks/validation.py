"""Does anybody have the handler a task names, and can it be called so?

Law: a name that no peer ever registered is refused, unless the task says otherwise; a name whose peers are all gone
is accepted, and the task says why it waits. Arguments that cannot fit the signature, as the handler was declared last,
are refused by whichever peer is asked; the peer that runs an attempt looks at the function itself again.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.service import HttpService
from quorate.node.wire.model import TaskRequest
from quorate.scheduling.model.declaration import find_mismatch

BUILTIN_HANDLERS: Final = frozenset({"builtin.echo", "builtin.sleep", "builtin.fail", "builtin.noop", "builtin.http"})
"""Handlers of the contract that every peer has. (`builtin.shell` is off unless enabled.)"""
BUILTIN_SHELL: Final = "builtin.shell"


RESULT: Final = "$result"


class InvalidTask(NamedTuple):
    """Task `n` of a request cannot be run as asked."""

    position: int
    field: str
    message: str


async def check_handlers(
    service: HttpService, asked: Sequence[TaskRequest], prefixes: Sequence[str], timeout_s: float
) -> None:
    """Raises Problem for the first that cannot run, after making sure that this replica is not just behind."""
    if not find_invalid_tasks(service, asked):
        return
    await service.gateway.read_index(timeout_s)
    for n, field, words in find_invalid_tasks(service, asked):
        raise invalid_field(f"{prefixes[n]}{field}", words)


def to_problem(unfit: InvalidTask) -> ProblemError:
    return invalid_field(unfit.field, unfit.message)


def find_invalid_tasks(service: HttpService, asked: Sequence[TaskRequest]) -> list[InvalidTask]:
    return [unfit for n, task in enumerate(asked) for unfit in _validate_task(service, n, task)]


def _validate_task(service: HttpService, n: int, asked: TaskRequest) -> Iterator[InvalidTask]:
    """The first thing that is wrong with one task."""
    if asked.strategy is not None and not _has_strategy(service, asked.strategy):
        yield InvalidTask(n, "strategy", _unknown_strategy_message(service, asked.strategy))
        return
    calls = [("", asked.handler, asked.args)]
    if asked.on_failure is not None:
        calls.append(("on_failure.", asked.on_failure.handler, asked.on_failure.args))
    for prefix, handler, args in calls:
        if not asked.allow_unknown_handler and _is_unknown(service, handler):
            yield InvalidTask(n, f"{prefix}handler", unknown_handler_message(handler))
            return
        wrong = _check_signature(service, handler, args)
        if wrong is not None:
            yield InvalidTask(n, f"{prefix}args{wrong[0]}", wrong[1])
            return
    undo = asked.compensate
    for field, named in (("merge", asked.merge), ("compensate.handler", None if undo is None else undo.handler)):
        if named is not None and not asked.allow_unknown_handler and _is_unknown(service, named):
            yield InvalidTask(n, field, unknown_handler_message(named))


def check_strategy(service: HttpService, strategy: str) -> None:
    """Raises Problem for one that nobody has."""
    if not _has_strategy(service, strategy):
        raise invalid_field("strategy", _unknown_strategy_message(service, strategy))


def _has_strategy(service: HttpService, strategy: str) -> bool:
    """This peer, or another that lives. Who does not have it ranks as the cluster file says."""
    if service.settings.placement.has_strategy(strategy):
        return True
    return any(strategy in session.info.strategies for session in service.peer.machine.sessions.values())


def _unknown_strategy_message(service: HttpService, strategy: str) -> str:
    own = {name for session in service.peer.machine.sessions.values() for name in session.info.strategies}
    known = ", ".join(sorted(own | set(service.settings.placement.names)))
    return f"no peer has the placement strategy {strategy!r}; there are {known}"


def _is_unknown(service: HttpService, handler: str) -> bool:
    known = service.peer.machine.handlers
    return not (handler in known or handler in service.settings.handlers or handler in BUILTIN_HANDLERS)


def _check_signature(
    service: HttpService, handler: str, args: Sequence[Any] | Mapping[str, Any]
) -> tuple[str, str] | None:
    """(the part of `args`, what is wrong)."""
    if isinstance(args, Mapping) and RESULT in args:
        return None  # all of it is another task's result, which nobody has seen yet
    declared = service.find_declaration(handler)
    if declared is None or declared.signature is None:
        return None
    found = find_mismatch(declared.signature, args)
    if found is None:
        return None
    return (f".{found.argument}" if found.argument else ""), f"{handler}: {found.problem}"


def unknown_handler_message(handler: str) -> str:
    if handler == BUILTIN_SHELL:
        return f"{BUILTIN_SHELL!r} is off in this cluster; `builtin_shell: true` in the cluster file turns it on"
    return (
        f"no peer has ever registered the handler {handler!r}; name one that is in a module of the cluster file, "
        "or send `allow_unknown_handler: true` and the task waits for it"
    )
