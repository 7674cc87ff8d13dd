"""Build and encode task requests.

The client checks only that a request can be encoded as JSON. The cluster validates the fields.
"""

import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, ParamSpec, Protocol, TypedDict, TypeVar

import msgspec

from quorate.client.protocol.messages import namespace_of
from quorate.conversion.blobs import INLINE_BYTES
from quorate.conversion.converter import Converter, join_arguments
from quorate.conversion.durations import Duration
from quorate.conversion.plain import ConversionError, convert_named, decode_exact, has_marker
from quorate.conversion.requests import convert_fields, encode_untyped_arguments, link_references
from quorate.conversion.untyped import encode_untyped
from quorate.conversion.uploads import PendingBlobs
from quorate.scheduling.model.handler import HandlerDefinition, describe_wrapper
from quorate.scheduling.model.islands import Partition
from quorate.scheduling.model.task import Retry
from quorate.scheduling.policy.graph import rewrite_results

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
V_contra = TypeVar("V_contra", contravariant=True)


class HasId(Protocol):
    """An object that identifies a task, such as a handle."""

    @property
    def id(self) -> str: ...


class TypedSignal(Protocol[V_contra]):
    """A `quorate.Signal`."""

    @property
    def name(self) -> str: ...

    def encode(self, value: V_contra, /) -> Any: ...


class TypedUpdate(TypedSignal[V_contra], Protocol[V_contra, R_co]):
    """A `quorate.Update`."""

    def decode_reply(self, data: Any, /) -> R_co: ...


def build_signal(signal: TypedSignal[Any] | str, value: Any) -> dict[str, Any]:
    """Return the name of a signal or update, and the JSON form of its value."""
    if isinstance(signal, str):
        advice = "pass a `quorate.Signal` of its type"
        return {"name": signal, "value": convert_named("value", encode_untyped, value, advice=advice)}
    return {"name": signal.name, "value": signal.encode(value)}


def build_update(update: TypedUpdate[Any, Any] | str, value: Any) -> dict[str, Any]:
    """Like `build_signal`, but reject a `quorate.Signal`, which has no reply."""
    if not isinstance(update, str) and not hasattr(update, "decode_reply"):
        raise TypeError(f"got {update!r:.80}, expected a `quorate.Update` or its name")
    return build_signal(update, value)


class SharedOptions(TypedDict, total=False):
    """The task options that `@quorate.task` declares for every task of a handler, and that a call can also set.

    A call adds to the declared `labels`, `requires`, `where`, `prefer` and `partition`, and replaces only the entries
    that it names. It cannot replace a declared `throttle`. It overrides the other options.

    Every duration is a number of seconds or a `timedelta`.

    Attributes:
        queue: Queue within the namespace.
        priority: Priority from -100 to 100. Higher priorities run first.
        timeout: Time allowed per attempt, or 0 for no limit. If omitted, the cluster's default applies.
        total_timeout: Time allowed for all attempts together, including waiting.
        retry: Retry policy.
        on_failure: Handler to run if the task fails, such as `cleanup.request(order)`.
        labels: Labels for filtering.
        requires: Resources to reserve on the peer while the task runs.
        where: Placement constraints that a peer must satisfy.
        prefer: Placement preferences.
        strategy: Name of the placement strategy.
        throttle: Limits on concurrent attempts (`running`) and on the start rate (`starts` and `per`). The tasks of a
            namespace share them if they have the same `key`, which defaults to the handler's name.
        partition: How the task behaves in a network partition (provisional).
    """

    queue: str
    priority: int
    timeout: Duration
    total_timeout: Duration
    retry: Retry | Mapping[str, Any]
    on_failure: Mapping[str, Any]
    labels: Mapping[str, str]
    requires: Mapping[str, float | str]
    where: Mapping[str, Any]
    prefer: Mapping[str, Any]
    strategy: str
    throttle: Mapping[str, Any]
    partition: Partition | Mapping[str, Any]


class TaskOptions(SharedOptions, total=False):
    """Options for submitting a task: those of `SharedOptions`, and the following.

    Attributes:
        key: Idempotency key. Generated if omitted.
        unique_key: While an unfinished task of the same handler has this key, return that task instead of creating
            another. Unlike `key`, it is free again when the task finishes.
        debounce: Time to wait for another debounced submission with the same `unique_key`, which replaces the arguments
            and options and restarts the wait. Once the task has started, a submission creates the next task.
        debounce_max: Time from the first submission after which a debounced task is no longer postponed.
        namespace: Namespace (tenant) of the task.
        deadline: Time by which the task should finish, with a time zone, or a duration from the submission.
        not_before: Earliest start time, with a time zone.
        delay: Time to wait before the task may start. The cluster measures the delay from the time at which it commits
            the task, so the submitter's clock does not matter.
        expires: Cancel the task if it has not started this long after its submission, or by this time.
        at_deadline: Action to take when the deadline passes.
        held: Keep the task from running until `client.ready` is called.
        after: Handles or IDs of the tasks that must finish first. Handles among the arguments are added to it.
        on_dependency_failure: Action to take if a task in `after` does not succeed.
        config: Name of a task config that supplies defaults (provisional).
        allow_unknown_handler: Accept the task even if no peer has registered its handler.
    """

    key: str
    unique_key: str
    debounce: Duration
    debounce_max: Duration
    namespace: str
    deadline: Duration | datetime | str
    not_before: datetime | str
    delay: Duration
    expires: Duration | datetime | str
    at_deadline: str
    held: bool
    after: Sequence[HasId | str]
    on_dependency_failure: str
    config: str
    allow_unknown_handler: bool


class FindOptions(TypedDict, total=False):
    """The keys by which `find` looks for a task. Exactly one of `key` and `unique_key` is required.

    Attributes:
        key: The idempotency key of the submission that created the task.
        unique_key: The task's unique key.
        namespace: The task's namespace. The default is the one that a submission would use.
    """

    key: str
    unique_key: str
    namespace: str


class TypedHandler(Protocol[P, R_co]):
    """A function decorated with `@quorate.task`."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    def request(self, /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...


class RequestFactory(Protocol[P]):
    """An object that builds task requests: a decorated function, or the result of its `options` method."""

    def request(self, /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...


def build_task_request(
    handler: str | Mapping[str, Any] | RequestFactory[...],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    options: TaskOptions,
) -> dict[str, Any]:
    """Build a task request in which `options` override the handler's defaults.

    `handler` is a complete task request, the name of a handler, or a function decorated with `@quorate.task`.

    Raises:
        TypeError: `handler` is not a handler, or the arguments do not match its signature.
    """
    if isinstance(handler, Mapping):
        if args or kwargs:
            raise TypeError(f"{handler.get('handler')}: a task request already has its arguments; pass no others")
        return {**handler, **options}
    if isinstance(handler, str):
        return {"handler": handler, "args": encode_untyped_arguments(join_arguments(args, kwargs)), **options}
    if not hasattr(handler, "request"):
        expected = "a function decorated with @quorate.task or a handler name"
        raise TypeError(f"got {handler!r:.100}, expected {expected}{describe_wrapper(handler)}")
    return {**handler.request(*args, **kwargs), **options}


def get_converter(handler: object) -> Converter | None:
    """Return the converter of a decorated function, or None if `handler` is None."""
    if handler is None:
        return None
    if not isinstance(handler, HandlerDefinition):
        raise TypeError(f"handler: got {handler!r:.100}, expected a function decorated with @quorate.task")
    return handler.handler.converter


def identify_handler(handler: object) -> tuple[str, Converter | None]:
    """Return a decorated function's name and converter, `(name, None)` for a name, or `("", None)` for None."""
    if isinstance(handler, str):
        return handler, None
    converter = get_converter(handler)
    name = "" if converter is None else converter.name
    return name, converter


def encode_tasks(tasks: Iterable[Mapping[str, Any]], blobs: PendingBlobs) -> list[bytes]:
    """Encode each task as JSON, and move its large arguments to `blobs`.

    A `TypeError` or `ValueError` identifies the task that cannot be encoded.
    """
    lines = []
    for position, task in enumerate(tasks):
        try:
            request = convert_fields(task)
            line = _encode(request)
            # A handle among the arguments is encoded as `{"$result": ...}`. `link_references` makes this task depend on
            # the task of each handle, and escapes ordinary data that merely looks like such a reference.
            if has_marker(line, b"$result"):
                request = link_references(request)
                line = _encode(request)
            if len(line) > INLINE_BYTES:
                line = _encode(blobs.pack_request(request, namespace_of(task)))
        except ConversionError as error:
            raise ConversionError(f"task {position} ({task.get('handler')}) cannot be sent as JSON: {error}") from None
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            problem = f"{_find_invalid_argument(task.get('args'))}{error}"
            raise kind(f"task {position} ({task.get('handler')}) cannot be sent as JSON: {problem}") from error
        lines.append(line)
    return lines


def _find_invalid_argument(args: object) -> str:
    """Return an error prefix that names the argument that JSON cannot encode, such as a string with a surrogate."""
    if not isinstance(args, dict | list):
        return ""
    arguments = args.items() if isinstance(args, dict) else enumerate(args)
    for key, value in arguments:
        try:
            _encode(value)
        except (TypeError, ValueError, OverflowError, RecursionError):
            return f"args[{key}]: " if isinstance(key, int) else f"args.{key}: "
    return ""


_encode = msgspec.json.Encoder().encode


def new_key() -> str:
    """Generate an idempotency key with 80 random bits. Keys begin with the time, which keeps their index compact."""
    return f"auto-{time.time_ns() // 1_000_000:011x}{os.urandom(10).hex()}"


def resolve_refs(body: bytes, ids: Mapping[str, str]) -> bytes:
    """Replace references to tasks of earlier batches with their task IDs, in `after` and `$result` fields.

    A `ref` is a name by which the tasks of one request refer to each other, so it means nothing in a later request.
    `ids` maps the refs of earlier batches to task IDs. Other refs are left for the cluster to validate.
    """
    task = decode_exact(body)
    # A `$result` is always listed in `after` too, so a task without that list refers to no other.
    if not isinstance(after := task.get("after"), list):
        return body
    task["after"] = [ids.get(name, name) if isinstance(name, str) else name for name in after]
    if "args" in task:
        task["args"] = rewrite_results(task["args"], ids)
    return _encode(task)


def ensure_key(request: Mapping[str, Any], make_key: Callable[[], str]) -> Mapping[str, Any]:
    """Add a generated idempotency key to a task request that has none."""
    return request if request.get("key") else {**request, "key": make_key()}
