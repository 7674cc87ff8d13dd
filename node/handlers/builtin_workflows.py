"""The ready-made workflows, which every peer serves. They are ordinary async workflows.

Invariants:
- A large input is split among child workflows that run one after another, so that the limits on concurrency and
  failures apply to the whole input and no journal grows beyond a few thousand entries.
- No task is submitted once the failures exceed the tolerance. A retry can therefore repeat the failed ones.
- Users cannot patch this code, so the order of its calls is a stored format. `Job` and `Outcome` are not compared in a
  replay, and may gain fields that have a default.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from inspect import Parameter, Signature, signature
from typing import Annotated, Any, TypedDict, TypeVar, Unpack

from msgspec import Meta, convert

from quorate.conversion.converter import Converter, split_arguments
from quorate.errors import TaskCancelledError, find_origin
from quorate.node.handlers.context import current
from quorate.node.handlers.effects import build_request
from quorate.scheduling.model.configs import CHUNK_MAX, STAGES_MAX, ChunkSize, FailureTolerance, ParallelTasks
from quorate.scheduling.model.handler import Handler

BATCH_TASKS = CHUNK_MAX
"""The number of tasks above which an input is split. It bounds the cost of a replay."""
POOL_WORKERS = 4

Task = str | dict[str, Any]
"""A handler name or a task request."""


class Settings(TypedDict, total=False):
    max_parallel: ParallelTasks
    failure_tolerance: FailureTolerance
    fail_fast: bool
    config: dict[str, Any]
    """The values of the workflow's task config, which the cluster fills in."""


@dataclass
class Job:
    """What to do with each item. Without `stages`, the items are tasks."""

    stages: list[Task] = field(default_factory=list)
    combine: Task | None = None
    chunk: int = 0
    previous: list[Any] | None = None
    """For a sequence, the latest result, if there is one."""
    max_parallel: int = 0
    allowed_failures: int = 0
    fail_fast: bool = False
    defaults: dict[str, Any] = field(default_factory=dict)


@dataclass
class Outcome:
    results: list[Any] = field(default_factory=list)
    """The successful results in input order, or the combined ones. A sequence keeps only the last."""
    failed: list[int] = field(default_factory=list)
    """The positions of the items that failed, in ascending order."""

    def to_list(self) -> list[Any]:
        for position in self.failed:
            self.results.insert(position, None)
        return self.results


Record = TypeVar("Record", Job, Outcome)


async def sequential(*, steps: list[Task], **settings: Unpack[Settings]) -> Any:
    outcome = await _run(_configure(Job(previous=[]), steps, settings | {"max_parallel": 1}), steps)
    return outcome.results[-1] if outcome.results else None


async def parallel(*, tasks: list[Task], **settings: Unpack[Settings]) -> list[Any]:
    return (await _run(_configure(Job(), tasks, settings), tasks)).to_list()


async def pipelined(
    *,
    items: list[Any],
    stages: Annotated[list[Task], Meta(min_length=1, max_length=STAGES_MAX)],
    **settings: Unpack[Settings],
) -> list[Any]:
    return (await _run(_configure(Job(stages), items, settings), items)).to_list()


async def worker_pool(*, items: list[Any], worker: Task, **settings: Unpack[Settings]) -> list[Any]:
    return (await _run(_configure(Job([worker], max_parallel=POOL_WORKERS), items, settings), items)).to_list()


async def map_reduce(
    *,
    items: list[Any],
    map: Task,  # noqa: A002 - public argument name
    reduce: Task,
    combine: Task | None = None,
    chunk: ChunkSize = 100,
    **settings: Unpack[Settings],
) -> Any:
    job = _configure(Job([map], combine, chunk), items, settings)
    outcome = await _run(job, items, share=99)
    with _reporting_failure(99, len(items), len(items), len(outcome.failed)):
        result = await _submit(job, reduce, [outcome.results])
    _report(100, len(items), len(items), len(outcome.failed))
    return result


def _configure(job: Job, items: Sequence[Any], settings: Settings) -> Job:
    stated = {name: value for name, value in settings.items() if value is not None}
    given: dict[str, Any] = (settings.get("config") or {}) | stated
    convert(given, Settings)  # Admission cannot check a `config` that is the result of another task.
    job.max_parallel = given.get("max_parallel", job.max_parallel)
    job.allowed_failures = int(round(len(items) * given.get("failure_tolerance", 0) / 100, 9))
    job.fail_fast = given.get("fail_fast", False)
    job.defaults = given.get("defaults", {})
    return job


async def _run(job: Job, items: list[Any], share: float = 100) -> Outcome:
    """Process all items, which account for `share` percent of the workflow's progress."""
    size = BATCH_TASKS // max(1, len(job.stages))
    if len(items) <= size:
        return await run_batch(job, items, share)
    whole = Outcome()
    for start in range(0, len(items), size):
        _report(share, start, len(items), len(whole.failed))
        with _reporting_failure(share, start, len(items), len(whole.failed) + job.allowed_failures + 1):
            batch: Any = current().submit(_BATCH_CALL, job, items[start:][:size])
            part = _from_fields(Outcome, await batch)
        whole.results += part.results
        whole.failed += [start + position for position in part.failed]
        job.allowed_failures -= len(part.failed)
        job.previous = None if job.previous is None else whole.results[-1:]
    _report(share, len(items), len(items), len(whole.failed))
    return whole


class _BatchCall(Converter):
    """Builds the requests of `builtin.batch`."""

    def request(self, job: Job, items: list[Any]) -> dict[str, Any]:
        return {"handler": self.name, "args": self.encode_arguments([_to_fields(job, Job()), items])}

    def select_compared(self, arguments: Any) -> Any:
        """Omit the job. The items are compared, because another split of the input would lose or repeat some."""
        return arguments[1:]


_BATCH_CALL = _BatchCall("builtin.batch", _BatchCall, Signature(), {})


async def _serve_batch(job: dict[str, Any], items: list[Any]) -> dict[str, Any]:
    return _to_fields(await run_batch(_from_fields(Job, job), items), Outcome())


def _to_fields(record: Record, default: Record) -> dict[str, Any]:
    """Omit the fields that have their default, so that a new field does not change the stored form."""
    return {name: value for name, value in vars(record).items() if value != getattr(default, name)}


def _from_fields(kind: type[Record], stored: dict[str, Any]) -> Record:
    """Ignore the fields that a later release has stored before it was rolled back."""
    return kind(**{name: value for name, value in stored.items() if name in kind.__dataclass_fields__})


async def run_batch(job: Job, items: list[Any], share: float = 100) -> Outcome:
    """Process items as children of this workflow. Raise the error that exceeds the tolerance, if one does."""
    results: dict[int, Any] = {}
    errors: dict[int, Exception] = {}
    queue = enumerate(items)

    async def work() -> None:
        for position, item in queue:
            value = item
            try:
                for stage in job.stages or [item]:
                    if len(errors) > job.allowed_failures:
                        return
                    is_complete = isinstance(stage, dict) and "args" in stage
                    value = await _submit(job, stage, [value] if job.stages else None if is_complete else job.previous)
                results[position] = value
                job.previous = None if job.previous is None else [value]
            except Exception as error:
                if not _is_from_task(error):
                    raise
                errors[position] = error
            is_failing = len(errors) > job.allowed_failures
            _report(share, len(results) + len(errors), len(items), len(errors), is_failing=is_failing)
            if job.fail_fast and is_failing:
                raise errors[position]

    _report(share, 0, len(items), 0)
    await asyncio.gather(*[work() for _ in items[: job.max_parallel or None]])
    if len(errors) > job.allowed_failures:
        raise list(errors.values())[job.allowed_failures]
    values = [results[position] for position in sorted(results)]
    if job.combine is not None:
        chunks = [values[start : start + job.chunk] for start in range(0, len(values), job.chunk)]
        combining = replace(job, stages=[job.combine], combine=None, allowed_failures=0)
        with _reporting_failure(share, len(items), len(items), len(errors)):
            values = (await run_batch(combining, chunks, 0)).results
    return Outcome(values if job.previous is None else values[-1:], sorted(errors))


@dataclass
class _Template:
    """A task request to which a call adds leading positional arguments."""

    fields: dict[str, Any]

    def request(self, /, *leading: Any) -> dict[str, Any]:
        args, kwargs = split_arguments(self.fields.get("args", ()))
        return self.fields | build_request(self.fields["handler"], [*leading, *args], kwargs)


def _submit(job: Job, task: Task, leading: Sequence[Any] | None = None) -> Any:
    fields = {"handler": task} if isinstance(task, str) else task
    context = current()
    handler = context.find_handler(fields["handler"], "") if job.defaults and context.find_handler else None
    defaults = {} if handler is not None and handler.is_workflow else job.defaults  # A workflow rejects `retry`.
    return context.submit(_Template(defaults | fields), *leading or ())


def _report(share: float, done: int, total: int, failed: int, *, is_failing: bool = False) -> None:
    health = "failing" if is_failing else "degraded" if failed else "healthy"
    if share:
        message = f"{health}: {done} of {total} ended, {failed} failed"
        current().progress(share * done / total if total else share, 100, message)


@contextmanager
def _reporting_failure(share: float, done: int, total: int, failed: int) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if _is_from_task(error):
            _report(share, done, total, failed, is_failing=True)
        raise


def _is_from_task(error: Exception) -> bool:
    return isinstance(error, TaskCancelledError) or find_origin(error) is not None


def ready_made_workflows() -> Iterator[Handler]:
    settings = [
        Parameter(name, Parameter.KEYWORD_ONLY, default=None, annotation=kind)
        for name, kind in Settings.__annotations__.items()
    ]
    for function in (sequential, parallel, pipelined, map_reduce, worker_pool):
        # With `**settings` in the signature, a submission could contain any keyword.
        parameters = signature(function).parameters.values()
        own = [each for each in parameters if each.name not in ("settings", *Settings.__annotations__)]
        vars(function)["__signature__"] = signature(function).replace(parameters=[*own, *settings])
        yield Handler(f"builtin.{function.__name__}", function, is_workflow=True)
    yield Handler(_BATCH_CALL.name, _serve_batch, is_workflow=True)
