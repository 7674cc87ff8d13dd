"""Sequential model of task submission, with one object per idempotency key.

- `submit` takes a proposed task ID or null. It always returns the ID from the key's first submission.
- `get` reads the task and returns null, `[id, state]` or `[id, state, fence]`. The state "" means not found. A finished
  task stays finished unless it is retried, and its fencing token never decreases.
- `cancel` takes the ID or null, and succeeds on a live or cancelled task.
- `retry` takes the ID or null, and makes a failed task live again.

A rejected request is recorded as `fail`. Between operations a task may start attempts, succeed or fail, but it is never
cancelled spontaneously.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from quorate.netsim.linearizability.model import (
    IMPOSSIBLE,
    UNKNOWN,
    HistoryOperation,
    ModelState,
    OperationSignature,
    SequentialModel,
    Value,
    any_value,
    format_value,
    null_value,
)

SUBMIT, GET, CANCEL, RETRY = "submit", "get", "cancel", "retry"
ALIVE = "alive"
SUCCEEDED, FAILED, CANCELLED = "succeeded", "failed", "cancelled"
TERMINAL_STATES = frozenset((SUCCEEDED, FAILED, CANCELLED))
NOT_FOUND = ""
STATES = frozenset((NOT_FOUND, "held", "scheduled", "blocked", "ready", "running")) | TERMINAL_STATES


class SubmissionModelState(NamedTuple):
    """The modeled state of the task that one idempotency key refers to.

    `task` is the task's ID, or `UNKNOWN` until a response has contained it. `stage` is `ALIVE` while the task is
    unfinished, and its terminal state afterwards.
    """

    task: Value
    stage: str
    fence: int


def step(state: SubmissionModelState | None, operation: HistoryOperation) -> ModelState:
    if operation.f == SUBMIT:
        return _submit(state, operation)
    if operation.f == GET:
        return _read(state, operation.result)
    if state is None or not _is_same(state, operation.argument):
        return IMPOSSIBLE
    if operation.f == CANCEL:
        return IMPOSSIBLE if state.stage in (SUCCEEDED, FAILED) else state._replace(stage=CANCELLED)
    # A task that was alive when last seen may have failed since.
    return state._replace(stage=ALIVE) if state.stage in (ALIVE, FAILED) else IMPOSSIBLE


def _submit(state: SubmissionModelState | None, operation: HistoryOperation) -> ModelState:
    result = operation.result
    if state is None:
        task = result if operation.argument is None else operation.argument
        return SubmissionModelState(task, ALIVE, 0) if result in (UNKNOWN, task) else IMPOSSIBLE
    if result is UNKNOWN or result == state.task:
        return state
    return state._replace(task=result) if state.task is UNKNOWN else IMPOSSIBLE


def _read(state: SubmissionModelState | None, result: Value) -> ModelState:
    if result is UNKNOWN:
        return state
    if not isinstance(result, tuple) or result[1] == NOT_FOUND:
        return IMPOSSIBLE if state else state
    if state is None or not _is_same(state, result[0]):
        return IMPOSSIBLE
    stage = result[1] if result[1] in TERMINAL_STATES else ALIVE
    if stage != state.stage and (state.stage != ALIVE or stage == CANCELLED):
        return IMPOSSIBLE
    fence = result[2] if len(result) == 3 else state.fence
    if fence < state.fence:  # type: ignore[operator]  # Validated when the event was recorded.
        return IMPOSSIBLE
    return SubmissionModelState(result[0], stage, fence)  # type: ignore[arg-type]


def _is_same(state: SubmissionModelState, task: Value) -> bool:
    return task is None or state.task in (UNKNOWN, task)


def prune(operations: Sequence[HistoryOperation]) -> list[HistoryOperation]:
    return [operation for operation in operations if not (operation.is_open and operation.f == GET)]


def removal_set(chosen: Collection[int], operations: Sequence[HistoryOperation]) -> set[int]:
    """Return the operations to remove together with the chosen ones when shrinking a counterexample.

    A read can be removed alone. A retry cannot be removed on its own. Removing a cancel also removes all other cancels
    and the reads that observed them. Removing a submit removes every operation.
    """
    names = {operation.f for operation in operations if operation.call in chosen}
    if SUBMIT in names:
        return {operation.call for operation in operations}
    removed = {operation.call for operation in operations if operation.f == GET and operation.call in chosen}
    if CANCEL in names:
        removed |= {operation.call for operation in operations if operation.f == CANCEL or _saw_cancelled(operation)}
    return removed


def _saw_cancelled(operation: HistoryOperation) -> bool:
    return operation.f == GET and isinstance(operation.result, tuple) and operation.result[1] == CANCELLED


def _task_id(value: Value) -> str | None:
    return None if isinstance(value, str) else f"got {format_value(value)}, expected a task ID"


def _task_id_or_null(value: Value) -> str | None:
    return None if value is None else _task_id(value)


def _read_result(value: Value) -> str | None:
    if value is None:
        return None
    match value:
        case (str(), str() as name) if name in STATES:
            return None
        case (str(), str() as name, int() as fence) if name in STATES and fence >= 0:
            return None
    return f"got {format_value(value)}, expected null or [id, state, fence], where state is a task state or empty"


def describe(state: SubmissionModelState | None) -> str:
    if state is None:
        return "does not exist"
    return f"is task {format_value(state.task)}, {state.stage}, fence {state.fence}"


SUBMISSIONS = SequentialModel(
    name="submissions",
    initial=None,
    step=step,
    signatures={
        SUBMIT: OperationSignature(argument=_task_id_or_null, result=_task_id),
        GET: OperationSignature(argument=null_value, result=_read_result),
        CANCEL: OperationSignature(argument=_task_id_or_null, result=any_value),
        RETRY: OperationSignature(argument=_task_id_or_null, result=any_value),
    },
    prune=prune,
    removal_set=removal_set,
    describe=describe,
)
