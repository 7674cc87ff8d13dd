"""Checks that the limits count every field of a task record that can be large, and that fields are hidden and reset."""

import enum
from typing import Any

import msgspec
import pytest
from msgspec import inspect

from quorate.consensus.fsm import payload_bytes
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.options import Compensation, Constraint, HandlerCall, PartitionOptions, TaskOptions
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Retry, Task, live_bytes_of
from quorate.scheduling.model.task_fields import copy_for_retry, redact
from tests.node.history.rows import row

FIELDS = [
    pytest.param(record, name, id=f"{record.__name__}.{name}")
    for record in (Task, TaskRuntime)
    for name in record.__struct_fields__
    if name != "runtime"
]
LARGE = 10_000
SMALL = {
    *("id", "handler", "namespace", "queue", "key", "digest", "principal", "trace", "reason", "peer", "lineage"),
    *("types_digest", "archive", "variants", "summary", "throttle", "held_throttle", "plans", "own_options"),
    "skipped_for",
}
"""These fields hold a few names, IDs or short texts, so the limit on the number of tasks bounds their total."""
NOT_LIVE = {"after", "retry", "result", "error", "timeline", "failure_handler", "retry_outlook", "undoes"}
"""These fields can be large, but until the task ends, they are empty or have a limit of their own."""
SHOWN_TO_CALLERS = {
    *("id", "seq", "handler", "namespace", "queue", "priority", "not_before_ms", "deadline_ms", "timeout_ms", "after"),
    *("run_after_failure", "retry", "principal", "submitted_stamp", "state", "attempt", "fence", "peer"),
    *("started_stamp", "ended_stamp", "has_recorded_arguments"),
}
SHOWN_TO_SUBMITTERS = {"args", "key", "labels", "trace", "options"}
KEPT_BY_RETRY = {
    *SHOWN_TO_CALLERS.difference(("peer", "ended_stamp")),
    *SHOWN_TO_SUBMITTERS,
    *("digest", "lineage", "types_digest", "timeline", "event_count", "delay", "own_options", "workflow_role"),
    *("inherits_priority", "plans", "group_size", "was_retried", "has_journal", "variants", "published", "inherited"),
    *("is_ignored", "is_needed_for_retry", "successor_seq", "skipped_for", "undoes"),
}


def make_sample(kind: inspect.Type, length: int) -> Any:
    """Return a value that is not empty, and whose strings and sequences of IDs have about `length` bytes."""
    match kind:
        case inspect.Metadata():
            return make_sample(kind.type, length)
        case inspect.UnionType():
            return make_sample(next(each for each in kind.types if not isinstance(each, inspect.NoneType)), length)
        case inspect.StrType():
            return "x" * length
        case inspect.BytesType():
            return b"x" * length
        case inspect.LiteralType():
            return kind.values[0] or kind.values[-1]
        case inspect.EnumType():
            members: list[enum.Enum] = list(kind.cls)
            return members[-1]
        case inspect.CollectionType():
            items = [make_sample(kind.item_type, 20)] * (1 + length // 20)
            return items if isinstance(kind, inspect.ListType) else tuple(items)
        case inspect.TupleType():
            return tuple([make_sample(each, length) for each in kind.item_types])
        case inspect.DictType():
            return {make_sample(kind.key_type, length): make_sample(kind.value_type, length)}
        case inspect.StructType():
            fields = [field for field in kind.fields if (kind.cls, field.name) != (Retry, "preset")]
            return kind.cls(**{field.name: make_sample(field.type, length) for field in fields})
        case inspect.NamedTupleType():
            return kind.cls(*[make_sample(field.type, length) for field in kind.fields])
    return True if isinstance(kind, inspect.BoolType) else 7


def sample_of(record: type[msgspec.Struct], name: str, length: int) -> Any:
    annotation = next(field.type for field in msgspec.structs.fields(record) if field.name == name)
    return make_sample(inspect.type_info(annotation), length)


def task_with(record: type[msgspec.Struct], name: str, value: object) -> Task:
    task = row(1)
    task.runtime = TaskRuntime()
    setattr(task if record is Task else task.runtime, name, value)
    return task


def count_live_bytes(task: Task) -> int:
    store = Store()
    store.attach(task)
    return store.live_bytes


@pytest.mark.parametrize(("record", "name"), FIELDS)
def test_limits_count_a_field_that_can_be_large(record: type[msgspec.Struct], name: str) -> None:
    small, large = (task_with(record, name, sample_of(record, name, length)) for length in (1, LARGE))
    if small == large or name in SMALL:
        return
    assert payload_bytes(large) - payload_bytes(small) >= LARGE // 2, (
        f"count `{name}` in `payload_bytes` in consensus/fsm/history/retention.py, or list it in `SMALL`"
    )
    if name not in NOT_LIVE:
        assert count_live_bytes(large) - count_live_bytes(small) >= LARGE // 2, (
            f"count `{name}` in `Store.live_bytes` in consensus/fsm/store/store.py, or list it in `NOT_LIVE`"
        )


@pytest.mark.parametrize(
    "options",
    [
        TaskOptions(on_failure=HandlerCall("undo", b"x" * LARGE)),
        TaskOptions(partition=PartitionOptions(compensation=Compensation("undo", b"x" * LARGE))),
        TaskOptions(where=(Constraint("region", "in", ("x" * LARGE,)),)),
        TaskOptions(prefer=(Constraint("region", "in", ("x" * LARGE,)),)),
    ],
    ids=["on_failure", "compensation", "where", "prefer"],
)
def test_large_options_count_as_live_bytes(options: TaskOptions) -> None:
    assert live_bytes_of(task_with(Task, "options", options)) >= LARGE


@pytest.mark.parametrize(("record", "name"), FIELDS)
def test_caller_without_read_permission_sees_only_listed_fields(record: type[msgspec.Struct], name: str) -> None:
    value = sample_of(record, name, 3)
    for is_submitter in (False, True):
        redacted = redact(task_with(record, name, value), is_submitter=is_submitter)
        is_shown = getattr(redacted if record is Task else redacted.runtime, name) == value
        assert is_shown == (name in SHOWN_TO_CALLERS or (is_submitter and name in SHOWN_TO_SUBMITTERS))


@pytest.mark.parametrize(("record", "name"), FIELDS)
def test_retry_keeps_only_listed_fields(record: type[msgspec.Struct], name: str) -> None:
    value = sample_of(record, name, 3)
    retried = copy_for_retry(task_with(record, name, value))
    assert (getattr(retried if record is Task else retried.runtime, name) == value) == (name in KEPT_BY_RETRY)
