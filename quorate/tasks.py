"""The `@quorate.task` decorator, which declares a function as a handler.

The decorator has no global registry. A handler belongs to the module whose import declares it, and a peer serves
those of its configured modules and of all modules that they import.
"""

import dis
import functools
import inspect
import itertools
import os
import sys
import time
import warnings
from collections.abc import Callable, Coroutine, Mapping
from datetime import timedelta
from types import FrameType, ModuleType
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, Unpack, cast, overload

import msgspec

from quorate.client.protocol.tasks import (
    FindOptions,
    SharedOptions,
    TaskOptions,
    TypedSignal,
    TypedUpdate,
    V_contra,
    build_signal,
    build_update,
)
from quorate.connections.callers import HANDLER_LISTENERS, TRANSACTION_CHECKS
from quorate.conversion.converter import join_arguments
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.plain import ConversionError
from quorate.conversion.references import add_dependencies
from quorate.conversion.requests import normalize_retry
from quorate.cron import CronOption, declare_schedules
from quorate.platforms import LAZY_IMPORT_LOCK
from quorate.scheduling.model.breaker import BreakerRule as Breaker
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.handler import (
    NAME_PATTERN,
    BadArguments,
    Handler,
    HandlerDefinition,
    Isolation,
    describe_wrapper,
    record_in_module,
    signature_of,
)
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.options import InvalidOptionError
from quorate.scheduling.model.options import TaskOptions as StoredOptions
from quorate.scheduling.model.task import Retry
from quorate.scheduling.workflows.compensations import SagaCompensation

if TYPE_CHECKING:
    from quorate.client.aio_handle import AsyncHandle
    from quorate.client.handle import Handle
    from quorate.node.handlers.context import Context
    from quorate.node.workflows.body import Body

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)

RESERVED_PREFIX = "builtin."
WRAPPER_ADVICE = "; if a decorator supplies it, give the parameter a default or set the wrapper's `__signature__`"

_CELERY_METHODS = {
    "delay": "`.submit(...)`",
    "delay_on_commit": "`.submit(...)`, which commits with Django's transaction",
    "apply_async": "`.options(...).submit(...)`",
    **dict.fromkeys(("s", "si", "signature"), "`.request(...)`, or pass a handle to `.submit(...)`"),
}
_CELERY_OPTIONS = {
    "bind": "`quorate.current()` inside the function, and remove its `self` parameter",
    "countdown": "`.options(delay=...)`",
    "eta": "`.options(not_before=...)`",
    **dict.fromkeys(("autoretry_for", "max_retries"), "`retry=quorate.Retry(on=..., max=...)`"),
    **dict.fromkeys(("time_limit", "soft_time_limit"), "`timeout`"),
}


def _suggest_replacement(name: str, replacements: Mapping[str, str]) -> str:
    """Return the end of an error message about a name that Celery has, or "" for any other name."""
    return f"; instead of Celery's `{name}`, use {replacements[name]}" if name in replacements else ""


class ConfiguredTask(Generic[P, R_co]):
    """A handler combined with task options, as returned by `charge.options(priority=5)`."""

    def __init__(self, handler: Handler, options: TaskOptions) -> None:
        self.handler = handler
        self._options = options

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Call the function directly. In the body of a workflow, submit it as a child and wait for its result.

        The options apply only to a child, because a direct call creates no task.
        """
        if (body := find_workflow()) is not None:
            return cast(R_co, body.call(self.handler, self.request(*args, **kwargs), is_step=False))
        return cast(R_co, self.handler.function(*args, **kwargs))

    if not TYPE_CHECKING:  # A type checker would accept every attribute.

        def __getattr__(self, name: str) -> Any:
            advice = _suggest_replacement(name, _CELERY_METHODS)
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{advice}")

    def options(self, **options: Unpack[TaskOptions]) -> "ConfiguredTask[P, R_co]":
        """Override task options.

        Args:
            **options: See `TaskOptions`. They replace the handler's defaults and those of an earlier call.

        Returns:
            An object that calls or submits the same handler with these options.

        Raises:
            TypeError: An option is unknown.
        """
        if unknown := options.keys() - TaskOptions.__optional_keys__:
            known = ", ".join(sorted(TaskOptions.__optional_keys__))
            advice = _suggest_replacement(min(unknown), _CELERY_OPTIONS) or f"; the options are {known}"
            raise TypeError(f"a task has no option {min(unknown)!r}{advice}")
        return ConfiguredTask(self.handler, self._options | options)

    @overload
    def submit(
        self: "ConfiguredTask[P, Coroutine[Any, Any, R]]", /, *args: P.args, **kwargs: P.kwargs
    ) -> "Handle[R]": ...
    @overload
    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> "Handle[R_co]": ...
    def submit(self, /, *args: Any, **kwargs: Any) -> "Handle[Any]":
        """Submit a task.

        Outside a handler, this uses the default client (see `quorate.configure`) and returns once the cluster has
        stored the task. Inside a handler, the task is created atomically with that handler's result. In the body of a
        workflow, it becomes a child. In a Django project, it is a transactional submission: a row in the caller's
        transaction, which a relay delivers after the commit. That also applies in a handler's own `atomic` block
        and in its `on_commit` callbacks.

        Args:
            *args: Positional arguments for the handler. A handle stands for the result of its task.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A handle for the task. If a handler stages the task, it is a `StagedHandle`, which can only be passed on.
            In a workflow, it has `result`, `exception`, `done`, `cancel` and `signal`, and is awaitable.

        Raises:
            TypeError: The arguments do not match the handler's signature or annotations.
            NoContextError: The caller is a process that a handler forked, or a thread that has outlived its handler.
            QuorateError: The cluster is unreachable or rejected the task, as with `Client.submit`.
        """
        if (context := _find_context()) is not None:
            if _may_be_in_transaction(context) and (written := self._write_row(context, args, kwargs)) is not None:
                return written
            return cast("Handle[Any]", context.submit(self, *args, **kwargs))
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        return default.submit(self.request(*args, **kwargs))

    @overload
    async def asubmit(
        self: "ConfiguredTask[P, Coroutine[Any, Any, R]]", /, *args: P.args, **kwargs: P.kwargs
    ) -> "AsyncHandle[R]": ...
    @overload
    async def asubmit(self, /, *args: P.args, **kwargs: P.kwargs) -> "AsyncHandle[R_co]": ...
    async def asubmit(self, /, *args: Any, **kwargs: Any) -> "AsyncHandle[Any]":
        """Like `submit`, but awaitable. The handle works on any event loop."""
        if (body := find_workflow()) is not None:
            return cast("AsyncHandle[Any]", body.submit_async(self.request(*args, **kwargs)))
        context = _find_context()
        if context is not None and not _may_be_in_transaction(context):
            return cast("AsyncHandle[Any]", context.submit(self, *args, **kwargs))
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        if context is None:
            return await default.submit_async(self.request(*args, **kwargs))
        if (implicit := default.find_implicit_transactions()) is not None:
            written = await implicit.call_async(lambda: self._write_row(context, args, kwargs))
            if written is not None:
                return default.to_async(written)
        return cast("AsyncHandle[Any]", context.submit(self, *args, **kwargs))

    def _write_row(self, context: "Context", args: Any, kwargs: Any) -> "Handle[Any] | None":
        """Write a handler's task as a row if it belongs to a transaction of this thread. Otherwise, return None.

        A staged task would survive the rollback of that transaction, and be lost if the attempt failed later.
        """
        with LAZY_IMPORT_LOCK:
            from quorate.client import default
            from quorate.client.transactional.handles import TransactionalHandle

        if (implicit := default.find_implicit_transactions()) is None or not implicit.takes_handler_submission():
            return None
        request = context._inherit_fields(self.request(*args, **kwargs))
        return TransactionalHandle.submit(*implicit.locate(), request, implicit, context.hooks.submit_middleware)

    @overload
    def signal_with_start(
        self: "ConfiguredTask[P, Coroutine[Any, Any, R]]",
        signal: TypedSignal[V_contra] | str,
        value: V_contra,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> "Handle[R]": ...
    @overload
    def signal_with_start(
        self, signal: TypedSignal[V_contra] | str, value: V_contra, /, *args: P.args, **kwargs: P.kwargs
    ) -> "Handle[R_co]": ...
    def signal_with_start(self, signal: Any, value: Any, /, *args: Any, **kwargs: Any) -> "Handle[Any]":
        """Signal the unfinished workflow that has the `unique_key` option, and start it first if there is none.

        If the workflow ends without reading the signal, a new run receives it. The `key` option makes the call
        idempotent. A task or a step sends it with its result. In the body of a workflow, it is a recorded call.

        Args:
            signal: A `quorate.Signal`, or its name.
            value: The value that the workflow receives.
            *args: Positional arguments for the workflow, if this request starts it.
            **kwargs: Keyword arguments for the workflow.

        Returns:
            A handle for the workflow that received the signal.

        Raises:
            TypeError: The value or the arguments have the wrong type.
            RequestRejectedError: There is no `unique_key`, the handler is not a workflow, or its journal is full.
        """
        if (body := find_workflow()) is not None:
            return cast("Handle[Any]", body.signal_with_start(self.request(*args, **kwargs), signal, value))
        return self._with_signal(signal, value).submit(*args, **kwargs)

    @overload
    async def asignal_with_start(
        self: "ConfiguredTask[P, Coroutine[Any, Any, R]]",
        signal: TypedSignal[V_contra] | str,
        value: V_contra,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> "AsyncHandle[R]": ...
    @overload
    async def asignal_with_start(
        self, signal: TypedSignal[V_contra] | str, value: V_contra, /, *args: P.args, **kwargs: P.kwargs
    ) -> "AsyncHandle[R_co]": ...
    async def asignal_with_start(self, signal: Any, value: Any, /, *args: Any, **kwargs: Any) -> "AsyncHandle[Any]":
        """Like `signal_with_start`, but awaitable."""
        if (body := find_workflow()) is not None:
            request = self.request(*args, **kwargs)
            return cast("AsyncHandle[Any]", await body.signal_with_start_async(request, signal, value))
        return await self._with_signal(signal, value).asubmit(*args, **kwargs)

    def _with_signal(self, signal: TypedSignal[Any] | str, value: Any) -> "ConfiguredTask[P, R_co]":
        return ConfiguredTask(self.handler, cast(TaskOptions, {**self._options, "signal": build_signal(signal, value)}))

    def update_with_start(
        self,
        update: TypedUpdate[V_contra, R] | str,
        value: V_contra,
        /,
        *args: Any,
        reply_timeout: Duration | None = None,
        **kwargs: Any,
    ) -> R:
        """Like `signal_with_start`, but send an update and wait for the reply, which may come from a later run.

        Args:
            update: A `quorate.Update`, or its name.
            value: The value that the workflow receives.
            *args: Positional arguments for the workflow, if this request starts it.
            reply_timeout: Seconds to wait for the reply, or None to wait indefinitely.
            **kwargs: Keyword arguments for the workflow.

        Returns:
            The workflow's reply.

        Raises:
            UpdateRejectedError: The workflow rejected the update.
            UpdateUnreadError: The workflow ended without reading the update.
            UpdateUnansweredError: The workflow read the update, and ended or restarted without answering it.
            TimeoutError: The workflow has not replied in time. It keeps the update.
        """
        request = self._build_update_request(update, value, args, kwargs)
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        return default.submit(request)._await_reply(update, to_seconds(reply_timeout))

    async def aupdate_with_start(
        self,
        update: TypedUpdate[V_contra, R] | str,
        value: V_contra,
        /,
        *args: Any,
        reply_timeout: Duration | None = None,
        **kwargs: Any,
    ) -> R:
        """Like `update_with_start`, but awaitable."""
        request = self._build_update_request(update, value, args, kwargs)
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        handle = await default.submit_async(request)
        return await handle._await_reply(update, to_seconds(reply_timeout))

    def _build_update_request(
        self, update: TypedUpdate[Any, Any] | str, value: Any, args: Any, kwargs: Any
    ) -> dict[str, Any]:
        request = self.request(*args, **kwargs) | {"update": build_update(update, value)}
        context = _find_context()
        if context is None:
            return request
        if context.workflow is not None:
            raise TypeError(
                "the body of a workflow cannot send an update, because every replay would repeat the request; use "
                "`signal_with_start`, and let the recipient answer with a signal"
            )
        return {"namespace": context.namespace, **request}

    def request(self, /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]:
        """Build a task request for a batch or schedule, without submitting it.

        Args:
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            The request body for `POST /v1/tasks`.

        Raises:
            TypeError: The arguments do not match the handler's signature or annotations.
        """
        arguments = _bind(self.handler, args, kwargs)
        try:
            encoded: Any = self.handler.converter.encode_arguments(arguments)
        except ConversionError as error:
            body = find_workflow()
            encoded = None if body is None else body.values.encode_accepted(self.handler.converter, arguments)
            if encoded is None:
                raise BadArguments(f"{self.handler.name}: argument {error}") from error.__cause__
        return add_dependencies({**self.to_template(), "args": encoded})

    def to_template(self) -> dict[str, Any]:
        """Build a task request without arguments, to which a ready-made workflow adds them."""
        handler = self.handler
        for listener in HANDLER_LISTENERS:
            listener(handler)
        retry = handler.retry and normalize_retry(handler.retry)
        declared = {"queue": handler.queue, "priority": handler.priority, "timeout": handler.timeout_s, "retry": retry}
        given = {name: value for name, value in declared.items() if value is not None}
        return {"handler": handler.name, **given, **self._options}


class Compensable(Generic[P, R_co]):
    """The base class of the decorated functions whose calls a saga can undo."""

    _undone: Handler
    _declaring_module: str | None
    """The module that has applied the decorator, which need not be the one that defines the function."""

    @overload
    def compensation(self, handler: "TaskFunction[P, T]", /) -> "TaskFunction[P, T]": ...
    @overload
    def compensation(self, handler: ConfiguredTask[P, T], /) -> ConfiguredTask[P, T]: ...
    @overload
    def compensation(self, handler: "Step[P, T]", /) -> "Step[P, T]": ...
    def compensation(self, handler: Any, /) -> Any:
        """Declare the task, step or workflow with which a failed saga undoes each call of this function.

        The compensation also runs if the call has failed or was cancelled, because it may have taken effect anyway. It
        must therefore tolerate having nothing to undo. `quorate.current().undoes` is the `call_id` of that call.

        Args:
            handler: A decorated function with the same parameters as this one. It receives the call's arguments.

        Returns:
            `handler`, so that this method can be a decorator above `@quorate.task` or `@quorate.step`.

        Raises:
            TypeError: The parameters differ, the function already has a compensation, or it is in another module.
        """
        self._declare_compensation(handler, sys._getframe(1), takes_result=False)
        return handler

    @overload
    def compensation_with_result(
        self: "Compensable[P, Coroutine[Any, Any, R]]", handler: "TaskFunction[Concatenate[R, P], T]", /
    ) -> "TaskFunction[Concatenate[R, P], T]": ...
    @overload
    def compensation_with_result(
        self: "Compensable[P, Coroutine[Any, Any, R]]", handler: "Step[Concatenate[R, P], T]", /
    ) -> "Step[Concatenate[R, P], T]": ...
    @overload
    def compensation_with_result(
        self, handler: "TaskFunction[Concatenate[R_co, P], T]", /
    ) -> "TaskFunction[Concatenate[R_co, P], T]": ...
    @overload
    def compensation_with_result(
        self, handler: "Step[Concatenate[R_co, P], T]", /
    ) -> "Step[Concatenate[R_co, P], T]": ...
    def compensation_with_result(self, handler: Any, /) -> Any:
        """Like `compensation`, but pass the call's result too, and therefore undo only the calls that have succeeded.

        A workflow therefore does not stop such a task or step once it has started in a saga. If the call is cancelled,
        the saga waits for its end, including its retries, and then undoes it.

        Args:
            handler: A decorated function whose first parameter takes the result. The others are those of this function.

        Returns:
            `handler`.

        Raises:
            TypeError: As for `compensation`.
        """
        self._declare_compensation(handler, sys._getframe(1), takes_result=True)
        return handler

    def _declare_compensation(self, definition: Any, caller: FrameType, *, takes_result: bool) -> None:
        undone = self._undone
        # A proxy passes `isinstance`, but its own code would never run.
        if not issubclass(type(definition), Compensable | ConfiguredTask):
            advice = describe_wrapper(definition) or "; put `@quorate.task` or `@quorate.step` below this decorator"
            raise TypeError(f"compensation of {undone.name}: got {definition!r:.80}, expected a task or step{advice}")
        if (existing := undone.converter.compensation) is not None:
            raise TypeError(f"{undone.name} already has the compensation {existing.handler.name}; declare only one")
        module = caller.f_globals.get("__name__")
        if module not in (self._declaring_module, getattr(undone.function, "__module__", None)):
            raise TypeError(
                f"the compensation of {undone.name} is declared in the module {module}, which a worker might not "
                f"import; declare it in {self._declaring_module}"
            )
        is_step = not isinstance(definition, ConfiguredTask)
        task: ConfiguredTask[..., Any] = ConfiguredTask(definition.step_handler, {}) if is_step else definition
        undone.converter.compensation = SagaCompensation(undone, task.handler, is_step, takes_result, task.to_template)


class Step(Compensable[P, R]):
    """A function decorated with `@quorate.step`."""

    def __init__(self, handler: Handler) -> None:
        functools.update_wrapper(self, handler.function)
        self.step_handler = handler
        self._task = ConfiguredTask[P, R](handler, {})
        self._undone = handler
        self._declaring_module = find_caller().f_globals.get("__name__")

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Make a durable call in the body of a workflow. Anywhere else, call the function directly."""
        if (body := find_workflow()) is None:
            return cast(R, self.step_handler.function(*args, **kwargs))
        return cast(R, body.call(self.step_handler, self._task.request(*args, **kwargs), is_step=True))


class TaskFunction(ConfiguredTask[P, R_co], Compensable[P, R_co], HandlerDefinition):
    """A function decorated with `@quorate.task`. It remains callable with its original signature."""

    __name__: str
    __qualname__: str

    def __init__(self, function: Callable[P, R_co], handler: Handler) -> None:
        functools.update_wrapper(self, function)
        super().__init__(handler, {})
        self._undone = handler
        self._declaring_module = find_caller().f_globals.get("__name__")

    @property
    def name(self) -> str:
        """The handler name that tasks refer to."""
        return self.handler.name

    def __reduce__(self) -> str:
        """Pickle and copy by name, like a function, so that `multiprocessing` can call it in another process."""
        return self.__qualname__

    @overload
    def handle(self: "TaskFunction[P, Coroutine[Any, Any, R]]", task: str) -> "Handle[R]": ...
    @overload
    def handle(self, task: str) -> "Handle[R_co]": ...
    def handle(self, task: str) -> "Handle[Any]":
        """Get a handle for an existing task of this handler from the default client, without contacting the cluster.

        Args:
            task: Task ID. If it names a task of another handler, reading, awaiting or cancelling that task raises
                `NotFoundError`.

        Returns:
            A handle for reading, awaiting or cancelling the task. In the body of a workflow, it can only signal.
        """
        if (body := find_workflow()) is not None:
            return cast("Handle[Any]", body.open_handle(task, self.name))
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        return default.open_handle(default.find_blocking_client()[0], task, self.handler.converter)

    @overload
    def ahandle(self: "TaskFunction[P, Coroutine[Any, Any, R]]", task: str) -> "AsyncHandle[R]": ...
    @overload
    def ahandle(self, task: str) -> "AsyncHandle[R_co]": ...
    def ahandle(self, task: str) -> "AsyncHandle[Any]":
        """Like `handle`, but for async code, as in `await f.ahandle(task).cancel()`."""
        if (body := find_workflow()) is not None:
            return cast("AsyncHandle[Any]", body.open_handle(task, self.name))
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        return default.to_async(default.open_handle(default.find_client()[0], task, self.handler.converter))

    @overload
    def find(self: "TaskFunction[P, Coroutine[Any, Any, R]]", **keys: Unpack[FindOptions]) -> "Handle[R]": ...
    @overload
    def find(self, **keys: Unpack[FindOptions]) -> "Handle[R_co]": ...
    def find(self, **keys: Unpack[FindOptions]) -> "Handle[Any]":
        """Find a task of this handler by its idempotency key or its unique key, as `Client.find` does.

        This uses the default client. In the body of a workflow, the journal records the outcome instead.

        Args:
            **keys: See `FindOptions`.

        Returns:
            A handle for the task. In the body of a workflow, it can only signal.

        Raises:
            NotFoundError: No task of this handler has the key, or it has expired from history.
        """
        if (body := _prepare_find(keys)) is not None:
            return cast("Handle[Any]", body.find(self.name, keys))
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        return default.find(self, keys)

    @overload
    async def afind(
        self: "TaskFunction[P, Coroutine[Any, Any, R]]", **keys: Unpack[FindOptions]
    ) -> "AsyncHandle[R]": ...
    @overload
    async def afind(self, **keys: Unpack[FindOptions]) -> "AsyncHandle[R_co]": ...
    async def afind(self, **keys: Unpack[FindOptions]) -> "AsyncHandle[Any]":
        """Like `find`, but awaitable. The handle works on any event loop."""
        if (body := _prepare_find(keys)) is not None:
            return cast("AsyncHandle[Any]", await body.find_async(self.name, keys))
        with LAZY_IMPORT_LOCK:
            from quorate.client import default

        return await default.find_async(self.handler.converter, keys)

    def __repr__(self) -> str:
        return f"<task {self.name} of {self.handler.source_location}>"


def _find_context() -> "Context | None":
    # No handler runs in a process that has not loaded the worker's code, and loading it would slow a script down.
    if "quorate.node.handlers.context" not in sys.modules:
        return None
    from quorate.node.handlers.threads import find_submitting_context

    return find_submitting_context()


def _may_be_in_transaction(context: "Context") -> bool:
    return bool(TRANSACTION_CHECKS) and context.workflow is None and any(check() for check in TRANSACTION_CHECKS)


def _prepare_find(keys: FindOptions) -> "Body | None":
    """Default to the namespace of the running handler, as `submit` does. Return the running workflow, if any."""
    context = _find_context()
    if context is None:
        return None
    keys.setdefault("namespace", context.namespace)
    return find_workflow()


def find_workflow() -> "Body | None":
    """Return the workflow whose body is running the calling code."""
    return None if (context := _find_context()) is None else cast("Body | None", context.workflow)


class TaskDecorator(Protocol):
    """The decorator that `quorate.task(...)` returns."""

    def __call__(self, function: Callable[P, R], /) -> TaskFunction[P, R]:
        """Declare the function as a handler."""
        ...


class HandlerOptions(SharedOptions, total=False):
    """The options of `@quorate.task`: those of `SharedOptions`, and the following.

    Attributes:
        expires: Cancel a task if it has not started this long after its submission. A call can override it.
        isolation: "thread" (the default), or "process" for code that holds the GIL or must be killed on timeout.
        breaker: Circuit breaker shared by all attempts. Defaults to the one in the cluster file, if any.
        check: Predicate that decides whether an attempt may resume from a checkpoint's state.
        checkpoint_interval: Time after which `Context.checkpoint_due` becomes true.
        idempotent: Whether running the same task twice is harmless.
        compensates: Whether the handler undoes work. If it has run as the `on_failure` handler of a workflow, a retry
            can only start that workflow again, with `from_="start"`.
        version: Version of the handler. A rollout decides which version each task uses.
        cron: Run the handler on a schedule: a rule such as "0 9 * * *" (in UTC), a `Cron` with further options, or a
            list of them. The schedule exists for as long as the code of a peer declares it.
        compare_arguments: Whether the replay of a workflow must repeat the arguments of its calls of this handler. If
            false, those calls are matched with the journal by their order alone.
    """

    expires: Duration
    isolation: Isolation
    breaker: Breaker
    check: Callable[[Any], bool]
    checkpoint_interval: Duration
    idempotent: bool
    compensates: bool
    version: str
    cron: CronOption
    compare_arguments: bool


_OPTION_TYPES: dict[str, tuple[Any, str]] = {
    "retry": (Retry | Mapping, "a policy such as quorate.Retry(max=3)"),
    "breaker": (Breaker, "a rule such as quorate.Breaker(failures=5)"),
    "priority": (int, "an integer from -100 to 100"),
    **dict.fromkeys(("idempotent", "compensates", "compare_arguments"), (bool, "True or False")),
    "version": (str, 'a string such as "2"'),
    "queue": (str, "a name"),
    "on_failure": (Mapping, "a call such as cleanup.request()"),
    **dict.fromkeys(("timeout", "expires", "checkpoint_interval"), (int | float | timedelta, "seconds or a timedelta")),
}
_REQUEST_OPTIONS = (SharedOptions.__optional_keys__ | {"expires"}) - {"queue", "priority", "timeout", "retry"}
"""The options that are validated as part of a task request."""

_PLAIN_OPTIONS = {
    "isolation", "queue", "priority", "breaker", "idempotent", "compensates", "version", "compare_arguments",
}  # fmt: skip
"""The options that `Handler` takes unchanged."""


@overload
def task(name: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def task(name: str | None = None, **options: Unpack[HandlerOptions]) -> TaskDecorator: ...
def task(
    name: str | Callable[..., Any] | None = None, **options: Unpack[HandlerOptions]
) -> TaskFunction[..., Any] | TaskDecorator:
    """Declare a function as a task handler, with `@quorate.task` or `@quorate.task(...)`.

    The function's annotations determine how its arguments and its result are converted to and from JSON. The options
    apply to every task of the handler, however it is submitted.

    The `async def` handlers of a worker share one event loop.

    Args:
        name: Handler name, by convention `area.verb`. Defaults to `module.function`, so moving or renaming the function
            renames the handler. A peer refuses to load two handlers with the same name and version.
        **options: See `HandlerOptions`.

    Returns:
        A `TaskFunction` if used without parentheses, and otherwise a decorator that returns one.

    Raises:
        TypeError: An option is unknown or has the wrong type, an annotation is not supported, or the function is a
            method or class.
        ValueError: The name or an option is invalid.
    """
    return declare_handler(name, options)


def declare_handler(
    name: str | Callable[..., Any] | None, options: HandlerOptions, *, is_workflow: bool = False
) -> TaskFunction[..., Any] | TaskDecorator:
    """Implement `@quorate.task` and `@quorate.workflow`. For internal use."""
    decorator = "workflow" if is_workflow else "task"
    given: dict[str, Any] = {field: value for field, value in options.items() if value is not None}
    for field, value in given.items():
        if field not in HandlerOptions.__optional_keys__:
            advice = "; it describes one call, so pass it to `.options()`" * (field in TaskOptions.__optional_keys__)
            advice = advice or _suggest_replacement(field, _CELERY_OPTIONS)
            raise TypeError(f"@quorate.{decorator} has no option {field!r}{advice}")
        if field in _OPTION_TYPES:
            _require_type(field, value, *_OPTION_TYPES[field])

    def declare(function: Callable[P, R], /) -> TaskFunction[P, R]:
        caller = find_caller()
        check_function(function, caller, decorator)
        if is_workflow:
            _warn_of_blocking_sleep(function)
        handler_name = name if isinstance(name, str) else _default_name(function)
        if handler_name.startswith(RESERVED_PREFIX):
            raise ValueError(f"handler name {handler_name!r}: the prefix {RESERVED_PREFIX!r} is reserved")
        partition, task_options, labels = _parse_request_options(handler_name, given)
        declared = Handler(
            handler_name,
            function,
            parse_retry(given["retry"]) if "retry" in given else None,
            to_seconds(given.get("timeout")),
            checkpoint_check=given.get("check"),
            checkpoint_interval_s=to_seconds(given.get("checkpoint_interval")),
            partition=partition,
            options=task_options,
            labels=labels,
            is_workflow=is_workflow,
            local_types=find_local_types(caller),
            **{field: given[field] for field in _PLAIN_OPTIONS & given.keys()},
        )
        try:  # A peer could not publish a policy or rule that is out of range.
            rules = {"name": handler_name, "retry": declared.retry, "breaker": declared.breaker}
            msgspec.convert(msgspec.to_builtins(rules), Declaration)
        except msgspec.ValidationError as error:
            raise ValueError(f"invalid option of handler {handler_name!r}: {error}") from None
        definition = TaskFunction(function, declared)
        declared.schedules = declare_schedules(handler_name, given.get("cron", ()), definition.request)
        record_in_module(definition)
        return definition

    if callable(name) or isinstance(name, classmethod):
        return declare(name)
    _require_type("handler name", name, str | None, 'a string, as in @quorate.task("shop.charge")')
    return declare


def _require_type(field: str, value: object, kind: Any, expected: str) -> None:
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        raise TypeError(f"{field}: got {value!r}, expected {expected}")


def parse_retry(retry: Retry | Mapping[str, Any]) -> Retry:
    """Convert a mapping to a retry policy."""
    if isinstance(retry, Mapping) and (unknown := retry.keys() - set(Retry.__struct_fields__)):
        raise TypeError(f"retry.{min(unknown)}: unknown field, expected one of {', '.join(Retry.__struct_fields__)}")
    return Retry(**retry) if isinstance(retry, Mapping) else retry


def _parse_request_options(
    handler: str, given: Mapping[str, Any]
) -> tuple[PartitionRule, StoredOptions | None, dict[str, str]]:
    """Validate the options in `_REQUEST_OPTIONS` as a peer would, and return them in the form that it publishes."""
    fields = {field: value for field, value in given.items() if field in _REQUEST_OPTIONS}
    if not fields:
        return PartitionRule(), None, {}
    # Imported here, so that a module whose handlers have none of these options does not load the HTTP schema.
    from quorate.api.task_options import parse_declared_options

    try:
        return parse_declared_options(handler, fields)
    except InvalidOptionError as error:
        raise ValueError(f"{error.field} of handler {handler!r}: {error}") from None


def find_caller() -> FrameType:
    """Return the frame of the code that applies the decorator."""
    frame = sys._getframe()
    while frame.f_globals.get("__name__") in (__name__, "quorate.workflows") and frame.f_back is not None:
        frame = frame.f_back
    return frame


def find_local_types(caller: FrameType) -> dict[str, Any]:
    """Return the types that the caller has defined locally, to which annotations may refer."""
    if caller.f_locals is caller.f_globals:
        return {}
    return {
        name: value
        for name, value in caller.f_locals.items()
        if issubclass(type(value), type | ModuleType) or type(value).__module__ in ("typing", "types")
    }


def check_function(function: object, caller: FrameType, decorator: str) -> None:
    """Raise `TypeError` unless the decorator can be applied to `function`."""
    if isinstance(function, type):
        raise TypeError(
            f"@quorate.{decorator} cannot decorate the class {function.__name__}; decorate a function that uses it"
        )
    is_method = isinstance(function, classmethod | property)
    if callable(function) and "__qualname__" in caller.f_locals:  # The caller is a class body.
        is_method = next(iter(signature_of(function).parameters), "") in ("self", "cls")
    if is_method:
        raise TypeError(
            f"@quorate.{decorator} cannot decorate the method {getattr(function, '__qualname__', function)}, because "
            f"a {decorator} has no instance to call it on; decorate a module-level function instead"
        )
    if not callable(function):
        raise TypeError(f"@quorate.{decorator}: got {function!r}, expected a function")


def _warn_of_blocking_sleep(function: Callable[..., object]) -> None:
    """Inspect a workflow's own code, because `time.sleep` raises no audit event before Python 3.13."""
    function = inspect.unwrap(function)
    if not inspect.isfunction(function):
        return
    code = function.__code__
    for first, second in itertools.pairwise(dis.get_instructions(code)):
        loaded = function.__globals__.get(first.argval) if first.opname == "LOAD_GLOBAL" else None
        if loaded is time.sleep or (loaded is time and second.argval == "sleep"):
            message = (
                f"the workflow {function.__name__} uses `time.sleep`, which holds a worker and starts again in every "
                "replay; use `quorate.sleep`, or `await asyncio.sleep` in an async workflow"
            )
            warnings.warn_explicit(message, RuntimeWarning, code.co_filename, code.co_firstlineno)


def _default_name(function: Callable[..., object]) -> str:
    """Return `module.function`. A script gets the name under which a peer would import it."""
    name = getattr(function, "__name__", "")
    module = getattr(function, "__module__", None)
    if module in ("__main__", "__mp_main__"):
        script = getattr(inspect.unwrap(function), "__globals__", {})
        stem = os.path.splitext(os.path.basename(script.get("__file__") or "__main__"))[0]
        module = getattr(script.get("__spec__"), "name", stem)
    if not module or not NAME_PATTERN.fullmatch(f"{module}.{name}") or not name:
        raise ValueError(
            f'cannot derive a handler name from {function!r}; pass one, as in @quorate.task("shop.charge")'
        )
    return f"{module}.{name}"


def _bind(handler: Handler, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any] | list[Any]:
    """Convert a call's positional arguments to keyword arguments where possible.

    Tasks that are already queued then still work if a new version of the handler reorders its parameters.
    """
    is_wrapper = hasattr(handler.function, "__wrapped__")
    if not is_wrapper and (by_name := handler.name_arguments(args, kwargs)) is not None:
        return by_name
    try:
        bound = handler.signature.bind(*args, **kwargs)
    except TypeError as error:
        problem = handler.describe_unknown(len(args), kwargs) or str(error)
        advice = WRAPPER_ADVICE if is_wrapper and problem.startswith("missing") else ""
        raise BadArguments(f"{handler.name}{handler.signature}: {problem}{advice}") from None
    if is_wrapper and args:
        return join_arguments(args, kwargs)  # A wrapper may read `args[0]` or accept no keywords.
    named: dict[str, Any] = {}
    for name, value in bound.arguments.items():
        kind = handler.signature.parameters[name].kind
        if kind is inspect.Parameter.VAR_KEYWORD:
            named.update(value)
        elif kind in {inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.VAR_POSITIONAL}:
            return join_arguments(bound.args, bound.kwargs)
        else:
            named[name] = value
    return join_arguments((), named)
