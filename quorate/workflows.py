"""Durable workflows: functions that continue after any crash, because their calls are recorded in a journal."""

import contextlib
import functools
import inspect
import re
from collections.abc import Callable, Generator, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, ParamSpec, Protocol, TypeVar, Unpack, cast, overload

from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.plain import ConversionError, convert_named, encode_json
from quorate.conversion.requests import normalize_request
from quorate.conversion.restoration import restoring
from quorate.conversion.text import shorten
from quorate.scheduling.model.handler import Handler, SignalDefinition, record_in_module
from quorate.scheduling.model.journal import (
    REJECTION_MAX,
    SIGNAL_NAME_DESCRIPTION,
    SIGNAL_NAME_PATTERN,
    TEXT_MAX,
    Replied,
)
from quorate.scheduling.model.published import PublishedValue
from quorate.scheduling.model.task import Retry
from quorate.tasks import (
    ConfiguredTask,
    HandlerOptions,
    Step,
    TaskDecorator,
    TaskFunction,
    check_function,
    declare_handler,
    find_caller,
    find_local_types,
    find_workflow,
    parse_retry,
)

if TYPE_CHECKING:
    from quorate.api.tasks import TaskInfo
    from quorate.node.workflows.body import Body
    from quorate.node.workflows.loop import OpenSaga
    from quorate.scheduling.workflows.calls import Trigger

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
V = TypeVar("V")

_ATTEMPT_OPTIONS = {
    "retry": "set it on the tasks and steps that the workflow calls",
    "partition": "a workflow needs a quorum",
    **dict.fromkeys(("check", "checkpoint_interval"), "a workflow has a journal instead of checkpoints"),
}


@overload
def workflow(name: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def workflow(name: str | None = None, **options: Unpack[HandlerOptions]) -> TaskDecorator: ...
def workflow(
    name: str | Callable[..., Any] | None = None, **options: Unpack[HandlerOptions]
) -> TaskFunction[..., Any] | TaskDecorator:
    """Declare a function as a workflow: a task whose calls of tasks and steps are durable.

    A workflow gives up its worker slot while it waits, and usually continues from its peer's cache. Otherwise any peer
    runs the function again from the start and answers its calls from the journal. The function must therefore be
    deterministic, and leave I/O to what it calls. Its `finally` blocks also run when it is evicted from the cache, but
    cannot call tasks or steps then.

    While its body or its steps run, an `async def` workflow counts against `workers.max_async`, and any other against
    `workers.max`. An async workflow holds no thread while it awaits.

    Args:
        name: Handler name, as for `quorate.task`.
        **options: See `HandlerOptions`. `timeout` is the default for its steps, and does not limit its waits.
            `throttle` counts a workflow from its start to its end, including its waits.

    Returns:
        A `TaskFunction` if used without parentheses, and otherwise a decorator that returns one.

    Raises:
        TypeError: As for `quorate.task`, or an option does not apply to workflows.
        ValueError: The name or an option is invalid.
    """
    for option in sorted(_ATTEMPT_OPTIONS.keys() & options.keys()):
        raise TypeError(f"@quorate.workflow has no option {option!r}; {_ATTEMPT_OPTIONS[option]}")
    return declare_handler(name, options, is_workflow=True)


class StepDecorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Step[P, R]: ...


@overload
def step(name: Callable[P, R], /) -> Step[P, R]: ...
@overload
def step(
    name: str | None = None,
    *,
    retry: Retry | None = None,
    timeout: Duration | None = None,
    compare_arguments: bool = True,
) -> StepDecorator: ...
def step(
    name: str | Callable[..., Any] | None = None,
    *,
    retry: Retry | None = None,
    timeout: Duration | None = None,
    compare_arguments: bool = True,
) -> Any:
    """Declare a function as an inline step, which a workflow runs in its own worker and records in its journal.

    A step costs less than a task, and may be a closure. It runs at least once, and never again after its outcome is
    committed. `quorate.current().call_id` is an idempotency key for it. Outside a workflow, it is a plain function.

    Args:
        name: The name in the journal. Defaults to the function's name.
        retry: Retry policy. By default, the first error is raised in the workflow.
        timeout: Seconds allowed for each try from its start, or 0 for no limit. Defaults to the workflow's `timeout`.
        compare_arguments: Whether a replay must repeat the arguments of the recorded calls of this step. If false,
            those calls are matched with the journal by their order alone.

    Returns:
        The step if used without parentheses, and otherwise a decorator that returns one.

    Raises:
        TypeError: An annotation is not supported, or the function is a method or class.
        ValueError: The name, the retry policy or the timeout is invalid.
    """

    def declare(function: Callable[P, R]) -> Step[P, R]:
        check_function(function, caller := find_caller(), "step")
        step_name = name if isinstance(name, str) else getattr(function, "__name__", "").strip("<>")
        policy = None if retry is None else parse_retry(retry)
        handler = Handler(
            step_name,
            function,
            policy,
            timeout_s=to_seconds(timeout),
            compare_arguments=compare_arguments,
            local_types=find_local_types(caller),
        )
        return Step(handler)

    return declare(name) if callable(name) else declare


def _require_workflow(operation: str) -> "Body":
    if (body := find_workflow()) is None:
        raise RuntimeError(
            f"{operation} works only in the body of a submitted @quorate.workflow, and not in a task, a step or a "
            "direct call"
        )
    return body


def sleep(duration: Duration) -> None:
    """Sleep in a synchronous workflow, without holding a worker slot. Async workflows use `asyncio.sleep`.

    Args:
        duration: Seconds or a `timedelta`, counted from `quorate.current().now()`.

    Raises:
        Cancelled: The workflow was asked to cancel.
    """
    _require_workflow("quorate.sleep").sleep(duration)


def patched(name: str) -> bool:
    """Guard a change to code that running workflows may already have passed.

    Args:
        name: A name for the change, of at most 200 characters.

    Returns:
        False if this workflow passed this point before the change, and otherwise True.
    """
    if not 0 < len(name) <= TEXT_MAX:
        raise ValueError(f"name: got {name!r:.80}, expected a string of 1 to {TEXT_MAX} characters")
    (body := _require_workflow("quorate.patched")).check_active()
    return body.replay.patched(name, body.execution.replayed)


def restart(*args: Any, **kwargs: Any) -> NoReturn:
    """Run the workflow again with the same ID, new arguments, an empty journal and the current version of its code.

    Unread signals, published values, the progress and a pending cancellation are kept. Unfinished children keep running
    until the workflow is cancelled, but their results are not delivered.

    Args:
        *args: Positional arguments for the workflow function.
        **kwargs: Keyword arguments for the workflow function.

    Raises:
        TypeError: The arguments do not match the function's signature or annotations, or contain a handle.
    """
    workflow = _require_workflow("quorate.restart")
    request = ConfiguredTask(workflow.handler, {}).request(*args, **kwargs)
    if request.get("after"):
        raise TypeError("quorate.restart cannot pass a handle; pass the result instead")
    workflow.restart(encode_json(normalize_request(request)["args"]))


class Signal(SignalDefinition, Generic[T]):
    """A named, typed message that clients send to a workflow. Each value is read once, in the order of sending.

    A synchronous workflow calls `get`, and an async workflow awaits the signal. Values are buffered until then.
    `asyncio.gather` awaits a repeated argument only once, so read several values in a loop.

    Args:
        name: 1 to 128 letters, digits and `_.:-`.
        kind: Type of the values, as for a task's parameter. A value of another type is rejected or skipped.

    Raises:
        TypeError: The type is not supported.
        ValueError: The name is invalid.
    """

    @overload
    def __init__(self, name: str, kind: type[T]) -> None: ...
    @overload
    def __init__(self: "Signal[Any]", name: str, kind: Any = ...) -> None: ...
    def __init__(self, name: str, kind: Any = Any) -> None:
        if not re.fullmatch(SIGNAL_NAME_PATTERN, name):
            raise ValueError(f"signal name {name!r}: expected {SIGNAL_NAME_DESCRIPTION}")
        self.name = name
        parameter = inspect.Parameter("value", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=kind)
        self.converter = Converter(name, Signal, inspect.Signature([parameter]), {})
        """Converts a value as the argument `value`. For internal use."""
        record_in_module(self)

    def __repr__(self) -> str:
        return f"<signal {self.name}>"

    def encode(self, value: T) -> Any:
        """Return the JSON form of a value. Raises `ConversionError` if the value has another type."""
        return super().encode(value)

    def get(self, timeout: Duration | None = None) -> T:
        """Wait for the next value.

        Args:
            timeout: Seconds to wait, or None to wait indefinitely.

        Raises:
            TimeoutError: No value was sent in time. A later value remains for the next call.
            Cancelled: The workflow was asked to cancel.
        """
        return cast(T, self._workflow.get_signal(self, timeout))

    def __await__(self) -> Generator[Any, None, T]:
        return self._workflow.await_signal(self).__await__()

    def __bool__(self) -> NoReturn:
        raise TypeError(f"a signal has no truth value; read it with `.get()` or `await` (signal {self.name})")

    def add_done_callback(self, _callback: object) -> NoReturn:
        """Reject a signal that was passed to `asyncio.wait`."""
        raise TypeError(f"asyncio.wait needs a task for the signal {self.name}; pass `asyncio.ensure_future(signal)`")

    @property
    def _workflow(self) -> "Body":
        return _require_workflow(f"waiting for the signal {self.name}")

    def _receive(self, body: "Body", position: int, value: Any) -> Any:
        """Return what the body gets for a value. If it was sent as an update, tell the caller that it has been read."""
        body.answer(Replied(position))
        return value


class UpdateRequest(Generic[V, R]):
    """An update that a workflow has read. The body answers it once, either at once or after further calls and waits.

    Attributes:
        value: The value that the caller sent.
    """

    def __init__(self, body: "Body", converter: Converter, position: int, value: V) -> None:
        self.value = value
        self._body = body
        self._converter = converter
        self._position = position
        self._is_answered = False

    def __repr__(self) -> str:
        return f"<request of the update {self._converter.name}>"

    def reply(self, value: R) -> None:
        """Reply to the caller. This does not block, and is not awaited in an async workflow.

        Args:
            value: What the caller's `update` returns.

        Raises:
            TypeError: The value does not have the type of the update's replies.
            ValueError: The value is larger than 2 MiB.
            RuntimeError: The request has been answered already, or the caller is a step.
        """
        self._check_unanswered()
        self._body.reply(self._position, self._converter, value)
        self._is_answered = True

    def reject(self, message: str) -> None:
        """Make the caller's `update` raise `UpdateRejectedError`. The workflow continues.

        Args:
            message: The reason for the caller. It is shortened to 1,000 characters.

        Raises:
            RuntimeError: The request has been answered already, or the caller is a step.
        """
        self._check_unanswered()
        text = shorten(str(message), REJECTION_MAX).encode(errors="replace").decode()
        self._body.answer(Replied(self._position, rejection=text))
        self._is_answered = True

    def _check_unanswered(self) -> None:
        self._body.check_active()
        if self._is_answered:
            raise RuntimeError(f"this request of the update {self._converter.name} has been answered already")


class Update(Signal[UpdateRequest[V, R]]):
    """A signal with a reply. A client sends it with `handle.update`, which waits for the workflow's answer.

    The body reads it like any signal, and receives an `UpdateRequest`.

    Args:
        name: 1 to 128 letters, digits and `_.:-`. Signals and updates share their names.
        kind: Type of the values, as for a task's parameter. A value that does not convert is rejected.
        reply: Type of the replies, as for a task's result.

    Raises:
        TypeError: A type is not supported.
        ValueError: The name is invalid.
    """

    _is_update = True

    @overload
    def __init__(self, name: str, kind: type[V], reply: type[R]) -> None: ...
    @overload
    def __init__(self: "Update[Any, Any]", name: str, kind: Any = ..., reply: Any = ...) -> None: ...
    def __init__(self, name: str, kind: Any = Any, reply: Any = Any) -> None:
        super().__init__(name, kind)
        self._replies = Converter(name, Update, inspect.Signature(return_annotation=reply), {})

    def __repr__(self) -> str:
        return f"<update {self.name}>"

    def encode(self, value: V) -> Any:  # type: ignore[override]  # A client sends the value without a request.
        """Return the JSON form of a value. Raises `ConversionError` if the value has another type."""
        return self.converter.encode_keyword("value", value)

    def decode_reply(self, data: Any) -> R:
        """Convert the JSON form of a reply. Raises `ConversionError` if it has another type."""
        return cast(R, self._replies.decode_result(data))

    def _receive(self, body: "Body", position: int, value: Any) -> UpdateRequest[V, R]:
        return UpdateRequest(body, self._replies, position, value)


class Published(Generic[T]):
    """A named, typed value that a workflow sets and that clients read with `Handle.read`.

    Each workflow has its own value, which survives `quorate.restart` and is kept for as long as the task is.

    Args:
        name: 1 to 128 letters, digits and `_.:-`.
        kind: Type of the value, as for a task's result.

    Raises:
        TypeError: The type is not supported.
        ValueError: The name is invalid.
    """

    @overload
    def __init__(self, name: str, kind: type[T]) -> None: ...
    @overload
    def __init__(self: "Published[Any]", name: str, kind: Any = ...) -> None: ...
    def __init__(self, name: str, kind: Any = Any) -> None:
        if not re.fullmatch(SIGNAL_NAME_PATTERN, name):
            raise ValueError(f"published name {name!r}: expected {SIGNAL_NAME_DESCRIPTION}")
        self.name = name
        self._converter = Converter(name, Published, inspect.Signature(return_annotation=kind), {})

    def __repr__(self) -> str:
        return f"<published {self.name}>"

    def set(self, value: T) -> None:
        """Publish a copy of a value from the body of a workflow. The call does not block, and is not awaited.

        Clients see the value before the workflow's next step or child starts, and when the workflow waits or ends.

        Args:
            value: The new value. If it has the same JSON form as the current one, the version does not change.

        Raises:
            TypeError: The value has another type.
            ValueError: Its JSON form exceeds 32 KiB, or the workflow has already published 16 other names.
            RuntimeError: The caller is not the body of a workflow.
        """
        body = _require_workflow(f"publishing {self.name}")
        body.check_active()
        with restoring():  # A validator could otherwise reject in a replay what it has accepted before.
            data = convert_named(self.name, self._converter.codecs.result.encode, value, False)
        body.publish(self.name, encode_json(data))

    def from_task(self, task: "TaskInfo") -> PublishedValue[T]:
        """Take the value from the details of a workflow, without a request.

        Args:
            task: The result of `Handle.info`, or an item of `Client.tasks`.

        Returns:
            The value with its version and the workflow's state, as from `Handle.read`.

        Raises:
            ConversionError: The workflow has published a value of another type.
        """
        found = None if task.workflow is None else task.workflow.published.get(self.name)
        if found is None:
            return PublishedValue(None, 0, task.state)
        return PublishedValue(self.decode(found.value), found.version, task.state)

    def decode(self, data: Any) -> T:
        """Return the value that has a JSON form. Raises `ConversionError` if the data has another type."""
        decode = functools.partial(convert_named, self.name, self._converter.codecs.result.decode, data)
        with contextlib.suppress(ConversionError), restoring():
            return cast(T, decode())
        try:
            with restoring(is_exact=False):
                return cast(T, decode())
        except ConversionError as error:
            advice = f"other code may have published the value, and `handle.read({self.name!r})` returns its JSON"
            raise ConversionError(f"{error.problem}; {advice}", error.path) from None


class Saga:
    """A block whose calls are undone by their compensations if it fails."""

    def __init__(self) -> None:
        self._body = _require_workflow("quorate.saga")
        self._open: OpenSaga | None = None

    def _leave(self, error: BaseException | None) -> "Iterator[Trigger]":
        if self._open is not None:
            yield from self._body.exit_saga(self._open, error)
        self._open = None

    def __enter__(self) -> None:
        self._body.require_sync("`with quorate.saga()`", "`async with quorate.saga()`")
        self._open = self._body.enter_saga()

    def __exit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        for trigger in self._leave(error):
            self._body.block(trigger, is_shielded=True)

    async def __aenter__(self) -> None:
        self._open = self._body.enter_saga()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        await self._body.await_shielded(self._leave(error))


def saga() -> Saga:
    """Open a block that undoes its calls if it ends with an exception or a cancellation.

    The block then cancels the calls that it started, waits for them to end, runs their compensations one at a time in
    reverse order, and raises the original exception. If a compensation fails for good, the workflow is held until an
    operator repeats or skips it. Declare a compensation with `@f.compensation` or `@f.compensation_with_result`.

    Returns:
        A context manager. Async workflows use `async with`.
    """
    return Saga()
