"""The `@quorate.task` decorator, which declares a function as a handler.

The decorator has no global registry. A peer finds handlers by scanning its configured modules.
"""

import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, ParamSpec, TypeVar, Unpack

from quorate.client.protocol.tasks import TaskOptions
from quorate.cron import CronOption, declare_schedules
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
    """A handler combined with task options, as returned by `charge.options(priority=5)`."""

    def __init__(self, handler: Handler, options: TaskOptions) -> None:
        self._handler = handler
        self._options = options

    def request(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]:
        """Build a task request with these options, without submitting it.

        Args:
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            The request body for `POST /v1/tasks`.

        Raises:
            TypeError: The arguments do not match the handler's signature.
        """
        return (
            _declared_fields(self._handler) | dict(self._options) | {"args": _args_field(self._handler, args, kwargs)}
        )

    def template(self) -> dict[str, Any]:
        """Return a task request without arguments. A pipeline or map-reduce group adds an input item to it."""
        return _declared_fields(self._handler) | dict(self._options)


class TaskFunction(HandlerDefinition, Generic[P, R_co]):
    """A function decorated with `@quorate.task`. It remains callable with its original signature."""

    __name__: str

    def __init__(self, function: Callable[P, R_co], handler: Handler) -> None:
        functools.update_wrapper(self, function)
        self._function = function
        self.handler = handler

    @property
    def name(self) -> str:
        """The handler name that tasks refer to."""
        return self.handler.name

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Call the function directly, without a cluster."""
        return self._function(*args, **kwargs)

    def request(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]:
        """Build a task request for a batch, group or schedule, without submitting it.

        Args:
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            The request body for `POST /v1/tasks`.

        Raises:
            TypeError: The arguments do not match the handler's signature.
        """
        return ConfiguredTask[P](self.handler, {}).request(*args, **kwargs)

    def template(self) -> dict[str, Any]:
        """Return a task request without arguments. A pipeline or map-reduce group adds an input item to it."""
        return ConfiguredTask[P](self.handler, {}).template()

    def options(self, **options: Unpack[TaskOptions]) -> ConfiguredTask[P]:
        """Override the handler's default task options.

        Args:
            **options: See `TaskOptions`.

        Returns:
            An object that can be submitted in place of this function.
        """
        return ConfiguredTask(self.handler, options)

    def submit(self, *args: P.args, **kwargs: P.kwargs) -> "StagedHandle":
        """Submit a task from inside a handler. It is created only when the calling handler's result is committed.

        Outside a handler, use `client.submit(function, ...)`.

        Args:
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A handle that other tasks submitted by this handler can depend on.

        Raises:
            NoContextError: The caller is not running inside a handler.
        """
        from quorate.context import current

        return current().submit(self, *args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name} of {self.handler.source_location}>"


def task(  # noqa: PLR0913 - optional keyword arguments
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
    cron: CronOption | None = None,
) -> Callable[[Callable[P, R_co]], TaskFunction[P, R_co]]:
    """Declare a function as a task handler.

    An `async def` handler runs in a worker thread with its own event loop.

    Args:
        name: Handler name, by convention `area.verb`. A peer refuses to load two handlers with the same name and
            version.
        retry: Default retry policy.
        timeout: Default seconds per attempt, or 0 for no limit. If omitted, the cluster's default applies.
        isolation: "thread", or "process" for code that holds the GIL or must be killed on timeout.
        queue: Default queue.
        priority: Default priority, from -100 to 100.
        breaker: Circuit breaker shared by all attempts. Defaults to the one in the cluster file, if any.
        check: Predicate that decides whether an attempt may resume from a checkpoint's state.
        checkpoint_interval: Seconds after which `Context.checkpoint_due` becomes true.
        idempotent: Whether running the same task twice is harmless.
        on_partition: What happens to a running attempt when its peer loses quorum.
        island: Whether tasks may start on peers that are cut off from the majority ("run") or not ("wait").
        on_conflict: How to resolve conflicting outcomes after a network partition heals.
        merge: Name of the handler that merges conflicting results.
        version: Version of the handler. A rollout decides which version each task uses.
        cron: Run the handler on a schedule: a rule such as "0 9 * * *" (in UTC), a `Cron` with further options, or a
            list of them. The schedule exists for as long as the code of a peer declares it.

    Returns:
        A decorator that wraps the function in a `TaskFunction`.

    Raises:
        TypeError: The name is missing, or `retry` is not a `Retry` that lists errors by name.
        ValueError: The name or an option is invalid.
    """
    _require_type("handler name", name, str, 'a string, as in @quorate.task("shop.charge")')
    if name.startswith(RESERVED_PREFIX):
        raise ValueError(f"handler name {name!r}: the prefix {RESERVED_PREFIX!r} is reserved")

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
        if cron is not None:
            schedules = declare_schedules(declared.name, cron, TaskFunction(function, declared).request)
            declared = dataclasses.replace(declared, schedules=schedules)
        return TaskFunction(function, declared)

    return declare


def _require_type(field: str, value: object, kind: type, expected: str) -> None:
    if not isinstance(value, kind):
        raise TypeError(f"{field}: got {value!r}, expected {expected}")


def _freeze_retry(retry: Retry | None) -> Retry | None:
    """Return a copy of a retry policy with tuples instead of lists, so that the caller cannot modify it later."""
    if retry is None:
        return None
    _require_type("retry", retry, Retry, "a policy such as quorate.Retry(max=3)")
    on: Any = retry.on
    errors = split_errors(on) if isinstance(on, str) else tuple(on)
    for error in errors:
        _require_type("retry.on", error, str, 'a class name as a string, such as "ConnectionError"')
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
        policy = {"max": retry.max, "schedule": rows, "preset": retry.preset, "on": list(retry.on)}
        fields["retry"] = {name: value for name, value in policy.items() if value}
    return fields


def _args_field(handler: Handler, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any] | list[Any]:
    """Convert a call's positional arguments to keyword arguments where possible.

    Tasks that are already queued then still work if a new version of the handler reorders its parameters.
    """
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
            f"{handler.name}{handler.signature}: a task cannot mix positional and keyword arguments ({names})"
        )
    return list(bound.args)
