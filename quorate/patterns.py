"""Build calls of the ready-made workflows, which every peer serves.

Each function returns a `ConfiguredTask` without parameters, as in `patterns.parallel(tasks).submit()`. A task is a
decorated function, a handler name, or a task request such as `charge.request("o-1")`. The results of decorated
functions have their annotated types.
"""

import inspect
import itertools
from collections.abc import Coroutine, Iterable, Iterator, Mapping, Sequence
from typing import Any, TypedDict, TypeVar, Unpack, overload

from quorate.client.protocol.tasks import TaskOptions
from quorate.conversion.codec import Codec
from quorate.conversion.containers import CollectionCodec
from quorate.conversion.converter import Argument, Converter, EncodedObject
from quorate.conversion.references import add_dependencies
from quorate.conversion.requests import encode_untyped_arguments, find_converter, normalize_request
from quorate.conversion.restoration import normalize, remove_keys
from quorate.conversion.untyped import AnyCodec
from quorate.scheduling.model.handler import Handler
from quorate.tasks import RESERVED_PREFIX, ConfiguredTask, find_workflow

__all__ = ["Settings", "map_reduce", "parallel", "pipelined", "sequential", "worker_pool"]

R = TypeVar("R")
Task = ConfiguredTask[..., Any] | Mapping[str, Any] | str

_UNTYPED = AnyCodec(lambda: False)
_TASK_PARAMETERS = frozenset({"steps", "tasks", "stages", "worker", "map", "reduce", "combine"})


class Settings(TypedDict, total=False):
    """The options of every ready-made workflow.

    Attributes:
        max_parallel: Maximum number of unfinished tasks, from 1 to 100.
        failure_tolerance: Percentage of the input that may fail. The default is 0.
        fail_fast: Whether to cancel the unfinished tasks when the tolerance is exceeded, instead of awaiting them.
    """

    max_parallel: int
    failure_tolerance: float
    fail_fast: bool


def sequential(steps: Iterable[Task], **settings: Unpack[Settings]) -> ConfiguredTask[[], Any]:
    """Run tasks one at a time, and return the last result. A step without `args` receives the previous result."""
    listed = list(steps)
    result = _find_result_codec(listed[-1]) if listed and not settings.get("failure_tolerance") else _UNTYPED
    return _Call("sequential", {"steps": [_describe_step(step) for step in listed], **settings}, result, listed)


def parallel(tasks: Iterable[Task], **settings: Unpack[Settings]) -> ConfiguredTask[[], list[Any]]:
    """Run tasks concurrently, and return their results in order, with None for each tolerated failure."""
    listed = list(tasks)
    args = {"tasks": [_describe(task) for task in listed], **settings}
    return _Call("parallel", args, _ResultsCodec(listed), listed)


def pipelined(
    items: Iterable[Any], stages: Sequence[Task], **settings: Unpack[Settings]
) -> ConfiguredTask[[], list[Any]]:
    """Pass each item through the stages, and return the last stage's results as `parallel` does."""
    if not stages:
        raise ValueError("stages: got none, expected at least one task")
    args = {"items": _encode(items, stages[0]), "stages": [_describe(stage) for stage in stages]}
    return _Call("pipelined", {**args, **settings}, _ResultsCodec(stages[-1:]), stages)


@overload
def worker_pool(
    items: Iterable[Any], worker: ConfiguredTask[..., Coroutine[Any, Any, R]], **settings: Unpack[Settings]
) -> ConfiguredTask[[], list[R]]: ...
@overload
def worker_pool(
    items: Iterable[Any], worker: ConfiguredTask[..., R] | Mapping[str, Any] | str, **settings: Unpack[Settings]
) -> ConfiguredTask[[], list[R]]: ...
def worker_pool(items: Iterable[Any], worker: Task, **settings: Unpack[Settings]) -> ConfiguredTask[[], list[Any]]:
    """Run `worker` for each item, four at a time by default, and return the results as `parallel` does."""
    args = {"items": _encode(items, worker), "worker": _describe(worker), **settings}
    return _Call("worker_pool", args, _ResultsCodec([worker]), [worker])


def map_reduce(
    items: Iterable[Any],
    map: Task,  # noqa: A002 - public argument name
    reduce: ConfiguredTask[..., R] | Mapping[str, Any] | str,
    *,
    combine: Task | None = None,
    chunk: int = 100,
    **settings: Unpack[Settings],
) -> ConfiguredTask[[], R]:
    """Run `map` for each item, and return what `reduce` makes of the list of successful results.

    With `combine`, that task first aggregates lists of at most `chunk` results, and `reduce` receives its results.
    """
    args = {"items": _encode(items, map), "map": _describe(map), "reduce": _describe(reduce), **settings}
    combining = {} if combine is None else {"combine": _describe(combine), "chunk": chunk}
    return _Call("map_reduce", args | combining, _find_result_codec(reduce), [map, reduce])


class _Call(ConfiguredTask[[], Any]):
    """A ready-made workflow with its arguments in JSON form, and with the codec of its result."""

    def __init__(self, mode: str, args: dict[str, Any], result: Codec, tasks: Sequence[Task]) -> None:
        super().__init__(Handler(f"builtin.{mode}", lambda: None), {})
        self.handler.converter = _CallConverter(self.handler.name, result, tasks)
        self._parts = mode, args, result, tasks

    def __call__(self) -> Any:
        if find_workflow() is None:
            raise TypeError(f"{self.handler.name} runs only on a cluster; use `.submit()`, or call it in a workflow")
        return super().__call__()

    def options(self, **options: Unpack[TaskOptions]) -> "_Call":
        call = _Call(*self._parts)
        call._options = super().options(**options)._options
        return call

    def request(self) -> dict[str, Any]:
        args = EncodedObject(self._parts[1], self.handler.converter)
        return add_dependencies({**self.to_template(), "args": args})


def _describe(task: Task) -> Mapping[str, Any] | str:
    if isinstance(task, ConfiguredTask):
        task = task.request() if isinstance(task, _Call) else task.to_template()
    if not isinstance(task, Mapping | str):
        raise TypeError(f"got {task!r:.80}, expected a @quorate.task function, a handler name or a task request")
    return task if isinstance(task, str) else dict(normalize_request(task))


def _describe_step(step: Task) -> Mapping[str, Any] | str:
    """Describe a step of a sequence. A function that cannot receive the previous result is called without it."""
    if isinstance(step, ConfiguredTask):
        parameters = inspect.signature(step.handler.function).parameters.values()
        if all(each.kind in (each.KEYWORD_ONLY, each.VAR_KEYWORD) for each in parameters):
            return _describe(step.request())
    return _describe(step)


def _find_converter(task: Task) -> Converter | None:
    if isinstance(task, ConfiguredTask):
        return task.handler.converter
    return find_converter(task) if isinstance(task, Mapping) else None


def _encode(items: Iterable[Any], receiver: Task) -> list[Any]:
    if (converter := _find_converter(receiver)) is None:
        return list(encode_untyped_arguments(list(items)))
    return [converter.encode_positional(0, item) for item in items]


def _find_result_codec(task: Task) -> Codec:
    return _UNTYPED if (converter := _find_converter(task)) is None else converter.codecs.result


class _ResultsCodec(Codec):
    """Converts a list of results, in which None stands for a tolerated failure."""

    def __init__(self, tasks: Sequence[Task]) -> None:
        self._codecs = [_find_result_codec(task) for task in tasks] or [_UNTYPED]

    def _pair(self, items: Sequence[Any]) -> Iterable[tuple[Codec, Any]]:
        # A call with the same key may have a longer input, so the last task also converts any further results.
        return zip(itertools.chain(self._codecs, itertools.repeat(self._codecs[-1])), items, strict=False)

    def _encode(self, value: Any, references: bool) -> list[Any]:
        return [None if item is None else codec.encode(item, references) for codec, item in self._pair(value)]

    def decode(self, data: Any) -> list[Any]:
        return [None if item is None else codec.decode(item) for codec, item in self._pair(data)]


class _CallConverter(Converter):
    """The converter of a ready-made workflow, whose types are those of its tasks."""

    def __init__(self, name: str, result: Codec, tasks: Sequence[Task]) -> None:
        super().__init__(name, _CallConverter, inspect.Signature(), {})
        converters = set(filter(None, map(_find_converter, tasks)))
        custom = frozenset[Codec]().union(*[converter.codecs.custom for converter in converters])
        self._tasks = list(map(_find_converter, tasks))
        records = [record for converter in converters for record in converter.codecs.records]
        self._codecs = self.codecs._replace(result=result, records=records, custom=custom)

    def locate_custom_arguments(self, arguments: Any) -> Iterator[Argument]:
        if "items" in arguments and (receiver := self._tasks[0]) is not None:
            codec = next(receiver.locate_arguments([None])).codec
            if codec in receiver.codecs.custom:
                yield Argument("items", CollectionCodec(list, list, codec), arguments, "items")
        requests = arguments.get("steps") or arguments.get("tasks") or ()
        for converter, request in zip(self._tasks, requests, strict=False):
            if converter is not None and request.get("args"):
                yield from converter.locate_custom_arguments(request["args"])

    def select_compared(self, arguments: Any) -> Any:
        """Omit the options of the tasks and the fields that have a default, which a deploy may safely change."""
        return remove_keys(normalize(_remove_options(arguments)), self.traits.optional)


def _remove_options(arguments: Mapping[str, Any]) -> dict[str, Any]:
    def reduce(task: Any) -> Any:
        if isinstance(task, list):
            return [reduce(each) for each in task]
        if isinstance(task, str):
            return [task, None]
        handler = task.get("handler")
        args = task.get("args")
        is_nested = isinstance(args, Mapping) and str(handler).startswith(RESERVED_PREFIX)
        return [handler, _remove_options(args) if is_nested else args]

    return {name: reduce(value) if name in _TASK_PARAMETERS else value for name, value in arguments.items()}
