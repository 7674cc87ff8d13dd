"""`@quorate.task`: makes a function known by a name that tasks can use.

Law: the decorated function stays what it was, callable with the same types. Nothing is registered anywhere by
decorating: a peer finds what its modules hold, and a client asks by the same object. Importing this costs no engine.
"""

import functools
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, ParamSpec, TypeVar, Unpack

from quorate.client.protocol.tasks import TaskOptions
from quorate.scheduling.model.breaker import BreakerRule as Breaker
from quorate.scheduling.model.handler import BadArguments, Handler, HandlerDefinition, Isolation
from quorate.scheduling.model.islands import IslandRule
from quorate.scheduling.model.options import OnConflict, OnPartition
from quorate.scheduling.model.rollout import FIRST_VERSION
from quorate.scheduling.model.task import Retry
from quorate.scheduling.policy.retry import resolve_retry, split_errors

if TYPE_CHECKING:
    from quorate.node.handlers.effects import StagedHandle

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)

RESERVED_PREFIX = "builtin."


class ConfiguredTask(Generic[P]):
    """A handler with options for the tasks that will name it: `charge.options(priority=5)`."""

    def __init__(self, handler: Handler, options: TaskOptions) -> None:
        self._handler = handler
        self._options = options

    def request(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]:
        """The task object that asks for this call. Raises BadArguments (a TypeError) if the arguments do not fit."""
        return (
            _declared_fields(self._handler) | dict(self._options) | {"args": _args_field(self._handler, args, kwargs)}
        )

    def template(self) -> dict[str, Any]:
        """The same without arguments: those come with each item of a group."""
        return _declared_fields(self._handler) | dict(self._options)


class TaskFunction(HandlerDefinition, Generic[P, R_co]):
    """What `@quorate.task` leaves: the function, with a name and ways to ask for it."""

    __name__: str

    def __init__(self, function: Callable[P, R_co], handler: Handler) -> None:
        functools.update_wrapper(self, function)
        self._function = function
        self.handler = handler

    @property
    def name(self) -> str:
        return self.handler.name

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Calls the function here and now, without any cluster."""
        return self._function(*args, **kwargs)

    def request(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]:
        """The task object that asks for this call, as `POST /v1/tasks` takes it. Raises BadArguments (a TypeError)."""
        return ConfiguredTask[P](self.handler, {}).request(*args, **kwargs)

    def template(self) -> dict[str, Any]:
        """The task object without arguments: those come with each item of a group."""
        return ConfiguredTask[P](self.handler, {}).template()

    def options(self, **options: Unpack[TaskOptions]) -> ConfiguredTask[P]:
        """The same handler asked for with other fields than declared."""
        return ConfiguredTask(self.handler, options)

    def submit(self, *args: P.args, **kwargs: P.kwargs) -> "StagedHandle":
        """Inside a handler: submit together with the success of the running attempt.

        Elsewhere it raises NoContext: programs outside say `client.submit(charge, ...)`.
        """
        from quorate.context import current

        return current().submit(self, *args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name} of {self.handler.source_location}>"


def task(  # noqa: PLR0913 - keywords of a decorator: each is one thing an author may say
    name: str,
    *,
    retry: Retry | None = None,
    timeout: float | None = None,
    isolation: Isolation = "thread",
    queue: str | None = None,
    priority: int | None = None,
    breaker: Breaker | None = None,
    check: Callable[[Any], bool] | None = None,
    checkpoint_interval: float | None = None,
    idempotent: bool = False,
    on_partition: OnPartition | None = None,
    island: Literal["wait", "run"] | None = None,
    on_conflict: OnConflict | None = None,
    merge: str | None = None,
    version: str = FIRST_VERSION,
) -> Callable[[Callable[P, R_co]], TaskFunction[P, R_co]]:
    """Name a function so that tasks can ask for it.

    name: by convention `area.verb`. retry, queue, priority, timeout: of every task that names the handler and does not
    say otherwise itself; timeout: seconds per attempt (0: none; left out: the cluster's default). breaker: the circuit
    breaker that all its attempts share; left out: the cluster file's, if it has one. isolation: "thread", or "process"
    for code that hogs the interpreter or must be killed when out of time. `async def` functions run in a worker thread
    with an event loop of their own. check: says of the state in a checkpoint whether an attempt may begin from it;
    checkpoint_interval: seconds after which `Context.checkpoint_due` says that it is time for one. idempotent: running
    it twice for the same task does no harm; on_partition, island, on_conflict, merge: what becomes of its tasks where
    no majority is reached (`docs/guide/islands.md`). version: of several functions under one name; which tasks get
    which, a rollout says (`docs/guide/rollouts.md`). Raises ValueError naming what is wrong; two handlers under one
    name and version are refused when a peer loads them.
    """
    if name.startswith(RESERVED_PREFIX):
        raise ValueError(f"handler name {name!r}: names beginning with {RESERVED_PREFIX!r} are Quorate's own")

    def declare(function: Callable[P, R_co]) -> TaskFunction[P, R_co]:
        declared = Handler(
            name,
            function,
            _freeze_retry(retry),
            timeout,
            isolation,
            queue,
            priority,
            breaker,
            checkpoint_check=check,
            checkpoint_interval_s=checkpoint_interval,
            idempotent=idempotent,
            islands=IslandRule(on_partition, island, on_conflict, merge),
            version=version,
        )
        return TaskFunction(function, declared)

    return declare


def _freeze_retry(retry: Retry | None) -> Retry | None:
    """People write lists; the value must not change after it was declared."""
    if retry is None:
        return None
    on: Any = retry.on
    errors = split_errors(on) if isinstance(on, str) else tuple(on)
    return resolve_retry(Retry(max=retry.max, schedule=tuple(retry.schedule), on=errors, preset=retry.preset))


def _declared_fields(handler: Handler) -> dict[str, Any]:
    fields: dict[str, Any] = {"handler": handler.name}
    if handler.queue is not None:
        fields["queue"] = handler.queue
    if handler.priority is not None:
        fields["priority"] = handler.priority
    if handler.timeout_s is not None:
        fields["timeout"] = handler.timeout_s
    if handler.retry is not None:
        retry = handler.retry
        rows = [] if retry.preset else list(retry.schedule)
        told = {"max": retry.max, "schedule": rows, "preset": retry.preset, "on": list(retry.on)}
        fields["retry"] = {name: value for name, value in told.items() if value}
    return fields


def _args_field(handler: Handler, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any] | list[Any]:
    """By name where the function has names, so that a task reads well and survives reordered parameters."""
    try:
        bound = handler.signature.bind(*args, **kwargs)
    except TypeError as error:
        raise BadArguments(f"{handler.name}{handler.signature}: {error}") from None
    named: dict[str, Any] = {}
    for name, value in bound.arguments.items():
        kind = handler.signature.parameters[name].kind
        if kind is inspect.Parameter.VAR_KEYWORD:
            named.update(value)
        elif kind in {inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.VAR_POSITIONAL}:
            return _positional_args(handler, bound)
        else:
            named[name] = value
    return named


def _positional_args(handler: Handler, bound: inspect.BoundArguments) -> list[Any]:
    if bound.kwargs:
        names = ", ".join(bound.kwargs)
        raise BadArguments(
            f"{handler.name}{handler.signature}: a task carries positions or keywords, this call needs both ({names})"
        )
    return list(bound.args)
