"""What a program asks for, as task objects of the HTTP interface.

Law: what leaves here is JSON, and carries a key: the user's, or one made here, so that repeating it is always safe.
Whether a field is acceptable is for the cluster to say; here only what has no form in JSON is refused.

Names of tasks across requests: a `ref` holds within one request only, so later requests say the id instead.

Law: what names no earlier task is left as it is; whether it names anything is for the cluster to say.
"""

import itertools
import os
import secrets
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, ParamSpec, Protocol, TypedDict, TypeVar

import msgspec

from quorate.scheduling.model.task import Retry

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class HasId(Protocol):
    """A handle, or whatever else stands for a task."""

    @property
    def id(self) -> str: ...


class TaskOptions(TypedDict, total=False):
    """How a task is to be run.

    Times with a zone; `timeout` in seconds per attempt, 0 for none; `after`: handles or ids. `on_failure`:
    `{"handler": ..., "args": ...}`, or what `charge.request(...)` gives. `compensate`: as well, of what an island did.
    """

    key: str
    namespace: str
    queue: str
    priority: int
    deadline: datetime | str
    not_before: datetime | str
    at_deadline: str
    total_timeout: float
    timeout: float
    held: bool
    after: Sequence[HasId | str]
    retry: Retry | Mapping[str, Any]
    on_failure: Mapping[str, Any]
    labels: Mapping[str, str]
    requires: Mapping[str, float | str]
    where: Mapping[str, Any]
    prefer: Mapping[str, Any]
    strategy: str
    throttle: Mapping[str, Any]
    on_dependency_failure: str
    on_partition: str
    island: str
    on_conflict: str
    merge: str
    compensate: Mapping[str, Any]
    config: str
    allow_unknown_handler: bool


class TypedHandler(Protocol[P, R_co]):
    """A function under `@quorate.task`."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    def request(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...


class RequestFactory(Protocol[P]):
    """What knows how to ask for a call: a function under `@quorate.task`, also with options of its own."""

    def request(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...


def build_task_request(
    handler: str | RequestFactory[...], args: Sequence[Any], kwargs: Mapping[str, Any], options: TaskOptions
) -> dict[str, Any]:
    """`options` win over what the handler declares. Raises TypeError for what is no handler, or does not fit it."""
    if not isinstance(handler, str):
        if not hasattr(handler, "request"):
            raise TypeError(f"got {handler!r:.100}, expected a function under @quorate.task, or the name of a handler")
        return {**handler.request(*args, **kwargs), **options}
    if args and kwargs:
        raise TypeError(f"{handler}: a task carries positions or keywords, not both; use keywords")
    return {"handler": handler, "args": list(args) if args else dict(kwargs), **options}


def encode_tasks(tasks: Iterable[Mapping[str, Any]]) -> list[bytes]:
    """Each task object as JSON. Raises TypeError or ValueError naming the task that is not JSON."""
    lines = []
    for n, task in enumerate(tasks):
        try:
            lines.append(_encode(_normalize(task)))
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"task {n} ({task.get('handler')}) cannot be sent as JSON: {error}") from error
    return lines


def _normalize(task: Mapping[str, Any]) -> Mapping[str, Any]:
    """Handles become ids, a Retry its set fields, a request for a failure handler what it runs."""
    after, retry = task.get("after"), task.get("retry")
    on_failure, undo = task.get("on_failure"), task.get("compensate")
    if not after and on_failure is None and undo is None and not isinstance(retry, Retry):
        return task
    changed = dict(task)
    if after:
        changed["after"] = [name if isinstance(name, str) else name.id for name in after]
    if on_failure is not None:
        # What `charge.request(...)` gives says more of a task; a failure handler has these two.
        changed["on_failure"] = {name: value for name, value in on_failure.items() if name in {"handler", "args"}}
    if undo is not None:
        changed["compensate"] = build_compensation(undo)
    if isinstance(retry, Retry):
        changed["retry"] = msgspec.to_builtins(retry)
    return changed


def build_compensation(undo: Mapping[str, Any]) -> dict[str, Any]:
    """Of a task object, what is said of a compensation."""
    made = {name: undo[name] for name in ("handler", "args", "timeout", "retries") if name in undo}
    retry = undo.get("retry")
    if isinstance(retry, Mapping) and "max" in retry:
        made.setdefault("retries", retry["max"])
    return made


_encode = msgspec.json.Encoder().encode


class KeyGenerator:
    """Idempotency keys that nobody else makes: 80 bits of chance for this process, and a number."""

    def __init__(self) -> None:
        self._reset()

    def __call__(self) -> str:
        if self._pid != os.getpid():
            self._reset()  # a forked child must not go on with its parent's numbers
        return f"{self._prefix}-{next(self._counter)}"

    def _reset(self) -> None:
        self._pid = os.getpid()
        self._prefix = f"auto-{secrets.token_hex(10)}"
        self._counter = itertools.count(1)


RESULT_REF = "$result"


def resolve_refs(task: Mapping[str, Any], ids: Mapping[str, str]) -> dict[str, Any]:
    """The task object with every ref in `ids` replaced, in `after` and in each `$result` of `args`."""
    changed = dict(task)
    if after := task.get("after"):
        changed["after"] = [ids.get(name, name) if isinstance(name, str) else name for name in after]
    if "args" in task:
        changed["args"] = _resolve_result_refs(task["args"], ids)
    return changed


def _resolve_result_refs(value: Any, ids: Mapping[str, str]) -> Any:
    if isinstance(value, dict):
        return {
            name: ids.get(part, part)
            if name == RESULT_REF and isinstance(part, str)
            else _resolve_result_refs(part, ids)
            for name, part in value.items()
        }
    if isinstance(value, list | tuple):
        return [_resolve_result_refs(part, ids) for part in value]
    return value
