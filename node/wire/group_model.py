"""What may be asked of groups: the request bodies as types.

Law: as in `model.py`, these types are the only description of what is accepted. Which fields belong to which mode is
one table.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from quorate.node.wire.model import MAX_LABELS, TaskRequest
from quorate.node.wire.names import Identifier, Key, LabelValue
from quorate.scheduling.model.group import Mode
from quorate.scheduling.policy.modes import MEMBERS_PER_REQUEST_MAX

Tasks = Annotated[list[TaskRequest], Meta(min_length=1, max_length=MEMBERS_PER_REQUEST_MAX)]
Items = Annotated[
    list[Any],
    Meta(min_length=1, max_length=MEMBERS_PER_REQUEST_MAX, description="1 to 10,000 JSON values, one per item"),
]
Percent = Annotated[int, Meta(ge=0, le=100, description="a whole number from 0 to 100")]
Parallel = Annotated[int, Meta(ge=1, le=100, description="a whole number from 1 to 100")]


class GroupRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Tasks that belong together. Which fields describe them depends on the mode."""

    mode: Mode
    name: Annotated[str, Meta(max_length=128, description="at most 128 characters, for people")] = ""
    key: Key | None = None
    """Idempotency key: asked again with the same contents, the first group is the answer; with others, 422."""
    namespace: Identifier = "default"
    config: Identifier | None = None
    """The name of a configuration; what is asked here goes before it."""
    max_parallel: Parallel | None = None
    failure_tolerance: Percent | None = None
    """Percent of the members that may fail before the rest is cancelled; none: 0."""
    open: Annotated[bool, Meta(description="further tasks may be added until POST /v1/groups/{id}/close")] = False
    labels: Annotated[
        dict[Identifier, LabelValue], Meta(max_length=MAX_LABELS, description=f"at most {MAX_LABELS} names with texts")
    ] = {}
    steps: Tasks | None = None
    """sequential, saga: task objects, in turn."""
    tasks: Tasks | None = None
    """parallel: task objects; `after` may name refs of others."""
    items: Items | None = None
    """pipelined, map_reduce, worker_pool."""
    stages: Annotated[list[TaskRequest], Meta(min_length=1, max_length=100)] | None = None
    """pipelined: each is handed the item, then what the stage before made of it."""
    buffer: Annotated[int, Meta(ge=1, le=1_000, description="items that may wait between two stages, 1 to 1,000")] = 10
    map: TaskRequest | None = None
    combine: TaskRequest | None = None
    reduce: TaskRequest | None = None
    chunk: Annotated[int, Meta(ge=2, le=1_000, description="results that one combine takes in, 2 to 1,000")] = 100
    worker: TaskRequest | None = None
    workers: Annotated[int, Meta(ge=1, le=100, description="a whole number from 1 to 100")] = 1


class AddTasksRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Further tasks of an open group, all or none."""

    tasks: Tasks


class AddItemsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Further items for the bag of an open worker pool, all or none."""

    items: Items


COMMON_FIELDS: Final = frozenset(
    {"mode", "name", "key", "namespace", "config", "max_parallel", "failure_tolerance", "open", "labels"}
)
REQUIRED_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "sequential": ("steps",),
    "saga": ("steps",),
    "parallel": ("tasks",),
    "pipelined": ("items", "stages"),
    "map_reduce": ("items", "map", "reduce"),
    "worker_pool": ("worker",),
}
"""Fields a mode cannot do without."""
OPTIONAL_FIELDS: Final[Mapping[str, frozenset[str]]] = {
    "sequential": COMMON_FIELDS,
    "saga": COMMON_FIELDS - {"failure_tolerance"},
    "parallel": COMMON_FIELDS,
    "pipelined": COMMON_FIELDS | {"buffer"},
    "map_reduce": COMMON_FIELDS | {"combine", "chunk"},
    "worker_pool": COMMON_FIELDS | {"items", "workers"},
}
"""Fields it may have beside them."""
