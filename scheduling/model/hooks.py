"""User functions that run when a worker starts or stops, around attempts and submissions, and after outbox deliveries.

Invariant: like handlers, hooks have no global registry. Each belongs to the module that declares it.
"""

import contextlib
import copy
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

import msgspec

from quorate.scheduling.model.handler import record_in_module, signature_of

HookKind = Literal["on_worker_start", "on_worker_stop", "attempt_middleware", "submit_middleware", "on_outbox_delivery"]


class OutboxDelivery(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A task that has left a peer's outbox, because the cluster accepted or rejected it.

    Attributes:
        task: The task's ID in the cluster or, if it was rejected, the ID that the peer had assigned.
        handler: Handler name.
        namespace: Namespace name.
        queue: Queue name.
        trace: The submitter's W3C `traceparent`, or "" if there was none.
        peer: ID of the peer that stored the task.
        entry: Number of the outbox entry.
        accepted_at: When the peer stored the task.
        settled_at: When the cluster accepted or rejected it.
        rejection: The cluster's reason as `code: message`, or "" if the task was delivered. With the code `unknown`,
            an earlier attempt may have delivered it.
    """

    task: str
    handler: str
    namespace: str
    queue: str
    trace: str
    peer: str
    entry: int
    accepted_at: datetime
    settled_at: datetime
    rejection: str = ""


class Hook:
    """A function decorated as a hook. Calling a middleware hook returns a context manager."""

    def __init__(self, kind: HookKind, function: Callable[..., Any], parameters: tuple[str, ...]) -> None:
        functools.update_wrapper(self, function)
        self.kind = kind
        self.wraps_workflows = False
        """Whether an attempt middleware also runs around the body of a workflow. Only tracing needs that."""
        self.name: str = getattr(function, "__qualname__", repr(function))
        self.is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
        is_middleware = kind.endswith("middleware")
        if is_generator != is_middleware:
            expected = "a generator function that yields once" if is_middleware else "a function that does not yield"
            raise TypeError(f"@quorate.{kind} cannot decorate {self.name}: expected {expected}")
        try:
            signature_of(function).bind(*parameters)
        except TypeError as error:
            call = f"{self.name}({', '.join(parameters)})"
            raise TypeError(f"@quorate.{kind} cannot decorate {self.name}: it is called as {call}: {error}") from None
        self.function = function
        self._call = function
        if is_middleware:
            wrap: Any = contextlib.asynccontextmanager if self.is_async else contextlib.contextmanager
            self._call = wrap(function)
        if kind != "submit_middleware":  # One that has no name in its module is meant for a particular client.
            record_in_module(self)

    def __call__(self, *args: Any) -> Any:
        return self._call(*args)

    def __repr__(self) -> str:
        return f"<{self.kind} hook {self.name}>"


@dataclass(slots=True)
class Hooks:
    """The hooks of one worker by kind, in the order in which they were found."""

    on_worker_start: list[Hook] = field(default_factory=list)
    on_worker_stop: list[Hook] = field(default_factory=list)
    attempt_middleware: list[Hook] = field(default_factory=list)
    submit_middleware: list[Hook] = field(default_factory=list)
    on_outbox_delivery: list[Hook] = field(default_factory=list)

    def add(self, hook: Hook) -> None:
        """Register a hook. Registering the same hook twice has no effect."""
        hooks: list[Hook] = getattr(self, hook.kind)
        if hook not in hooks:
            hooks.append(hook)


def on_worker_start(function: Callable[[], object]) -> Hook:
    """Run a function once in each worker, before its first attempt.

    An `async def` function runs on the event loop that the worker's async handlers share. If the function raises, the
    worker does not start.

    Args:
        function: A regular or `async def` function without parameters.

    Returns:
        The hook.

    Raises:
        TypeError: The function is a generator or requires arguments.
    """
    return Hook("on_worker_start", function, ())


def on_worker_stop(function: Callable[[], object]) -> Hook:
    """Run a function once in each worker that stops gracefully, after its last attempt.

    Stop hooks run in the reverse order of their definition. An exception is logged, and the remaining hooks still run.

    Args:
        function: A regular or `async def` function without parameters.

    Returns:
        The hook.

    Raises:
        TypeError: The function is a generator or requires arguments.
    """
    return Hook("on_worker_stop", function, ())


def on_outbox_delivery(function: Callable[[OutboxDelivery], object]) -> Hook:
    """Run a function in one of a peer's workers for each task that leaves the peer's outbox.

    Use this hook for telemetry only. A call is lost if the worker crashes, and is repeated if the peer crashes before
    it has recorded the delivery. An exception is logged.

    Args:
        function: A regular or `async def` function that receives an `OutboxDelivery`.

    Returns:
        The hook.

    Raises:
        TypeError: The function is a generator or does not accept one argument.
    """
    return Hook("on_outbox_delivery", function, ("delivery",))


def attempt_middleware(function: Callable[[Any], Iterator[None] | AsyncIterator[None]]) -> Hook:
    """Run a generator around each attempt, in the thread or asyncio task of the handler.

    The generator receives the attempt's `Context` and yields once, as with `contextlib.contextmanager`. The handler
    runs at the `yield`, whose value is its result. If the attempt fails, the `yield` raises an exception instead.

    A regular generator wraps every attempt, and an async generator wraps only the attempts of `async def` handlers. The
    middleware that is defined first is the outermost. In a workflow, it wraps each inline step, but not the body.

    Args:
        function: A generator function with one parameter.

    Returns:
        The hook.

    Raises:
        TypeError: The function is not a generator or does not accept one argument.
    """
    return Hook("attempt_middleware", function, ("context",))


def submit_middleware(function: Callable[[dict[str, Any]], Iterator[None]]) -> Hook:
    """Run a generator around each submission.

    The generator receives the task request as a dictionary, which it may modify, and yields once. In a handler module,
    it applies to the tasks that handlers submit, and in a Django project to those of every client as well. Elsewhere,
    pass it to `Client(middleware=[...])` to apply it to a client.

    Args:
        function: A regular generator function with one parameter.

    Returns:
        The hook.

    Raises:
        TypeError: The function is not a regular generator or does not accept one argument.
    """
    hook = Hook("submit_middleware", function, ("request",))
    if hook.is_async:
        raise TypeError(f"@quorate.submit_middleware cannot decorate {hook.name}: expected `def`, not `async def`")
    return hook


@contextlib.contextmanager
def apply_submit_middleware(
    middleware: Sequence[Hook], requests: Iterable[Mapping[str, Any]]
) -> Iterator[list[dict[str, Any]]]:
    """Wrap one submission in the middleware, once for each of its task requests.

    Yields:
        Copies of the requests, as the middleware has modified them.
    """
    # Fields such as `labels` may be shared with the handler's defaults or with other requests.
    copies = [{name: _copy_container(value) for name, value in request.items()} for request in requests]
    with contextlib.ExitStack() as stack:
        for request in copies:
            for hook in middleware:
                manager = hook(request)
                manager.__enter__()
                stack.push(functools.partial(_exit_without_suppressing, manager))
        yield copies


def _copy_container(value: object) -> object:
    if isinstance(value, dict | list):
        return copy.copy(value)  # Unlike `dict(value)`, this keeps the converter of typed arguments.
    return dict(value) if isinstance(value, Mapping) else value


def _exit_without_suppressing(manager: contextlib.AbstractContextManager[None], *exception: Any) -> None:
    """Ignore the manager's request to suppress an error, because a failed submission has no handle to return."""
    manager.__exit__(*exception)
