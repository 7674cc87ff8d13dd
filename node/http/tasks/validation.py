"""Checks that a submitted task names a known handler and that its arguments match the signature.

A handler that no peer has ever registered is rejected, unless the task sets `allow_unknown_handler`. A handler whose
peers are all offline is accepted, and the task waits. The arguments must fit the declaration of a live peer or the
latest declaration. They are checked against the actual function again when an attempt starts.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from quorate.api.tasks import TaskRequest
from quorate.conversion.schema import Budget
from quorate.node.admission.documents import check_signatures
from quorate.node.admission.errors import ProblemError, invalid_field, unknown_handler_message
from quorate.node.admission.ready_made import check_ready_made
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import Caller

BUILTIN_HANDLERS: Final = frozenset({"builtin.echo", "builtin.sleep", "builtin.fail", "builtin.noop", "builtin.http"})
"""Handlers that every peer provides. `builtin.shell` is excluded because it is disabled by default."""
TYPE_CHECK_STEPS: Final = 50_000
"""Limit for the type checks of one request, which run on the event loop. Workers check the remaining values."""
REGISTRATION_WAIT_S: Final = 2.0
REGISTRATION_POLL_S: Final = 0.02


async def check_handlers(
    service: HttpService, caller: Caller, tasks: Sequence[TaskRequest], prefix: str, timeout_s: float
) -> bool:
    """Check the handler name and arguments of each task, and raise `ProblemError` for the first invalid one.

    Return whether a handler was registered meanwhile. Tasks that were built earlier lack its declared options.
    """
    if not find_invalid_tasks(service, caller, tasks):
        return False
    await wait_for_registrations(service, timeout_s)
    require_valid_tasks(service, caller, tasks, prefix)
    return True


async def wait_for_registrations(service: HttpService, timeout_s: float) -> None:
    """Catch up with the leader, and wait briefly for peers that have just started to register their handlers."""
    await service.gateway.read_index(timeout_s)
    for _ in range(int(min(REGISTRATION_WAIT_S, timeout_s / 2) / REGISTRATION_POLL_S)):
        # Unlike `any`, the list visits every peer, so that all their time limits start together.
        if not [peer for peer in service.peer.raft.config.members if _is_starting(service, peer)]:
            return
        await asyncio.sleep(REGISTRATION_POLL_S)


def _is_starting(service: HttpService, peer: str) -> bool:
    """Return whether to wait for a peer. The time is limited for each start, because its workers may never load."""
    raft = service.peer.raft
    session = service.peer.machine.sessions.get(peer)
    _, incarnation = raft.eligibility.identities.get(peer, ("", 0))
    if not raft.is_reachable(peer) or (session is not None and session.incarnation >= incarnation):
        return False
    now = asyncio.get_running_loop().time()
    starting = service.starting_peers
    if peer not in starting or starting[peer][0] != incarnation:
        starting[peer] = incarnation, now + REGISTRATION_WAIT_S
    return now < starting[peer][1]


def require_valid_tasks(service: HttpService, caller: Caller, tasks: Sequence[TaskRequest], prefix: str) -> None:
    """Check tasks against the local replica. `prefix` is their field path, with `{}` for the position."""
    for position, problem in find_invalid_tasks(service, caller, tasks).items():
        raise invalid_field(prefix.format(position) + problem.field, problem.detail)


def find_invalid_tasks(service: HttpService, caller: Caller, tasks: Sequence[TaskRequest]) -> dict[int, ProblemError]:
    """Return the problem of each invalid task by its position."""
    budget = Budget(TYPE_CHECK_STEPS)
    problems: dict[int, ProblemError] = {}
    # Handlers belong to no namespace, so only a caller who may read the whole cluster may learn their names.
    may_list_handlers = not caller.is_namespace_scoped and "read" in caller.permissions.granted
    for position, task in enumerate(tasks):
        try:
            # Comparing names is slow, so only the first problem of a request gets a suggestion.
            _check_task(service, task, budget, suggests=may_list_handlers and not problems)
        except ProblemError as problem:
            problems[position] = problem.with_traceback(None)
    return problems


def _check_task(service: HttpService, task: TaskRequest, budget: Budget, *, suggests: bool) -> None:
    if task.strategy is not None:
        check_strategy(service, task.strategy)
    # This check comes first, because the items of a ready-made workflow could use up the budget.
    members = check_ready_made(task.handler, task.args, budget) if task.args else []
    calls = [("", task.handler, task.args)]
    if task.on_failure is not None:
        calls.append(("on_failure.", task.on_failure.handler, task.on_failure.args))
    merge, undo = (None, None) if task.partition is None else (task.partition.merge, task.partition.compensate)
    if undo is not None:
        calls.append(("partition.compensate.", undo.handler, task.args if undo.args is None else undo.args))
    for prefix, handler, args in calls:
        _check_handler(service, task, f"{prefix}handler", handler, suggests)
        if (mismatch := check_signatures(handler, service.find_signatures(handler), args, budget)) is not None:
            raise invalid_field(f"{prefix}args{mismatch[0]}", mismatch[1])
    for field, member in members:
        _check_handler(service, task, field, member, suggests)
    if merge is not None:
        _check_handler(service, task, "partition.merge", merge, suggests)


def _check_handler(service: HttpService, task: TaskRequest, field: str, name: str, suggests: bool) -> None:
    if not (
        task.allow_unknown_handler
        or name in service.peer.machine.handlers
        or name in service.settings.handlers
        or name in BUILTIN_HANDLERS
    ):
        visible = {*service.peer.machine.handlers, *service.settings.handlers, *BUILTIN_HANDLERS} if suggests else ()
        raise invalid_field(field, unknown_handler_message(name[:200], visible))


def check_strategy(service: HttpService, strategy: str) -> None:
    """Raise `ProblemError` if no peer provides the placement strategy."""
    if not service.settings.placement.has_strategy(strategy) and strategy not in (known := list_strategies(service)):
        detail = f"no peer has the placement strategy {strategy!r}; available strategies: {', '.join(known)}"
        raise invalid_field("strategy", detail)


def list_strategies(service: HttpService) -> list[str]:
    """Return the strategies of this peer and all live ones. One peer is enough, because the others use the default."""
    plugins = [session.info.strategies for session in service.peer.machine.sessions.values()]
    return sorted(set(service.settings.placement.names).union(*plugins))


async def refresh_configs(service: HttpService, tasks: Sequence[TaskRequest], timeout_s: float) -> None:
    """Catch up with the leader if a task's config is missing here, because it may have just been created."""
    configs = service.peer.machine.configs
    if any(task.config is not None and task.config not in configs for task in tasks):
        await service.gateway.read_index(timeout_s)
