"""Checks that every field of a task record declares its size and visibility, and is counted and hidden as declared."""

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
from quorate.scheduling.model.task_fields import RUNTIME_FIELDS, TASK_FIELDS, Size, Visibility, redact
from tests.node.history.rows import row

TABLES = {Task: "TASK_FIELDS", TaskRuntime: "RUNTIME_FIELDS"}
DECLARATIONS = {Task: TASK_FIELDS, TaskRuntime: RUNTIME_FIELDS}
FIELDS = [
    pytest.param(record, name, id=f"{record.__name__}.{name}")
    for record, declared in DECLARATIONS.items()
    for name in record.__struct_fields__
    if name in declared and name != "runtime"
]
LARGE = 10_000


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


@pytest.mark.parametrize("record", TABLES)
def test_every_field_declares_its_size_and_visibility(record: type[msgspec.Struct]) -> None:
    place = f"{TABLES[record]} in scheduling/model/task_fields.py"
    missing = [name for name in record.__struct_fields__ if name not in DECLARATIONS[record]]
    assert not missing, (
        f"add a line to {place} for each of {missing}, such as `{missing[0]!r}: (Size.FIXED, Visibility.READER),`; "
        "`Size` and `Visibility` there explain the choices, and `READER` is always safe"
    )
    removed = sorted(DECLARATIONS[record].keys() - set(record.__struct_fields__))
    assert not removed, f"remove {removed} from {place}"


@pytest.mark.parametrize(("record", "name"), FIELDS)
def test_field_is_counted_as_its_size_declares(record: type[msgspec.Struct], name: str) -> None:
    size, _ = DECLARATIONS[record][name]
    small, large = (task_with(record, name, sample_of(record, name, length)) for length in (1, LARGE))
    can_grow = small != large
    assert can_grow == (size is not Size.FIXED), (
        f"in scheduling/model/task_fields.py, declare `{name}` as `Size.FIXED` exactly if its size is constant"
    )
    if size in (Size.PAYLOAD, Size.LIVE):
        assert payload_bytes(large) - payload_bytes(small) >= LARGE // 2, (
            f"count `{name}` in `payload_bytes` in consensus/fsm/history/retention.py"
        )
    if size is Size.LIVE:
        assert count_live_bytes(large) - count_live_bytes(small) >= LARGE // 2, (
            f"add `{name}` to `Store.live_bytes` in consensus/fsm/store/store.py, and adjust that whenever it changes"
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
def test_caller_without_read_permission_sees_a_field_as_declared(record: type[msgspec.Struct], name: str) -> None:
    _, visibility = DECLARATIONS[record][name]
    value = sample_of(record, name, 3)
    for is_submitter in (False, True):
        redacted = redact(task_with(record, name, value), is_submitter=is_submitter)
        is_shown = getattr(redacted if record is Task else redacted.runtime, name) == value
        assert is_shown == (visibility is Visibility.CALLER or (is_submitter and visibility is Visibility.SUBMITTER))


def test_undeclared_field_is_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(TASK_FIELDS, "peer")
    assert redact(task_with(Task, "peer", "a"), is_submitter=True).peer == ""
