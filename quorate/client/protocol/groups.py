"""Build group requests and interpret their outcomes."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol, TypedDict, runtime_checkable

import msgspec

from quorate.api.groups import GroupInfo, GroupMemberInfo
from quorate.client.protocol.tasks import encode_tasks
from quorate.conversion.converter import Converter
from quorate.conversion.plain import ConversionError, require_plain
from quorate.conversion.requests import build_compensation, find_converter, normalize_request
from quorate.errors import QuorateError

TaskObject = Mapping[str, Any]
"""A task request, such as `charge.request("o-1")`."""

_TASK_LIST_FIELDS = ("steps", "tasks", "stages")
_TEMPLATE_FIELDS = ("map", "combine", "reduce", "worker")


@runtime_checkable
class HasTemplate(Protocol):
    """A function decorated with `@quorate.task`, or the result of its `options` method."""

    def template(self) -> dict[str, Any]: ...


TaskTemplate = str | TaskObject | HasTemplate
"""The task to run for each item: a handler name, a task request or a decorated function."""


class GroupOptions(TypedDict, total=False):
    """Options for submitting a group.

    Attributes:
        name: Display name.
        key: Idempotency key. Generated if omitted.
        namespace: Namespace of the group and its tasks.
        config: Name of a task config that supplies defaults.
        max_parallel: Maximum number of the group's tasks that run concurrently.
        failure_tolerance: Percentage of the group's tasks that may fail before the group fails.
        open: Accept more tasks or items until the group is closed.
        labels: Labels for filtering.
    """

    name: str
    key: str
    namespace: str
    config: str
    max_parallel: int
    failure_tolerance: int
    open: bool
    labels: Mapping[str, str]


class GroupFailedError(QuorateError):
    """A task group did not succeed: it failed, was cancelled, was rolled back, or is waiting for an operator.

    Attributes:
        group: The group's details.
    """

    def __init__(self, group: GroupInfo) -> None:
        self.group = group
        outcome = group.outcome or group.phase
        super().__init__(f"group {group.id} did not succeed ({outcome})" + (f": {group.cause}" if group.cause else ""))


def group_error(group: GroupInfo) -> GroupFailedError | None:
    """Return the exception to raise for an unsuccessful task group, or None if it has succeeded or is still running."""
    return GroupFailedError(group) if group.health in ("failed", "needs_intervention") else None


def step(task: TaskObject, *, compensate: TaskObject | None = None, ref: str = "") -> dict[str, Any]:
    """Build a saga step, as in `step(charge.request("o-1", 999), compensate=refund.request("o-1"))`.

    Args:
        task: The task request to run.
        compensate: The task request that undoes the step if the saga fails.
        ref: Name by which other steps can refer to this step's result.

    Returns:
        A task request for `client.groups.saga`.
    """
    request = dict(task)
    if ref:
        request["ref"] = ref
    if compensate is not None:
        request["compensate"] = build_compensation(compensate)
    return request


def build_template(task: TaskTemplate) -> dict[str, Any]:
    """Build the task template for a group that runs one task per input item, with the item as an argument."""
    if isinstance(task, str):
        return {"handler": task}
    return dict(normalize_request(task.template() if isinstance(task, HasTemplate) else task, is_group_member=True))


def build_group_request(mode: str, fields: Mapping[str, Any], options: GroupOptions) -> dict[str, Any]:
    """Build the body of `POST /v1/groups` from the common group options and the fields specific to the group's mode."""
    return {"mode": mode, **fields, **options}


def encode_items(items: Iterable[Any], template: TaskObject | None = None) -> list[Any]:
    """Convert a group's input items to JSON, using the annotation of the template's parameter that receives them."""
    converter = None if template is None else find_converter(template)
    if template is None or converter is None:
        return list(require_plain("items", list(items)))
    is_keyword = isinstance(template["args"], dict) and template["args"]
    encode = partial(converter.encode_keyword, "item") if is_keyword else partial(converter.encode_positional, 0)
    encoded: list[Any] = []
    try:
        for item in items:
            encoded.append(encode(item))  # noqa: PERF401 - the error needs the index
    except ConversionError as error:
        raise ConversionError(f"{converter.name}: argument {error}", f"items[{len(encoded)}]") from None
    return encoded


def find_converters(tasks: Iterable[TaskObject]) -> dict[str, Converter]:
    """Return the converters for the results of some task requests, by handler name."""
    return {converter.name: converter for converter in map(find_converter, tasks) if converter is not None}


def encode_members(tasks: Iterable[TaskObject]) -> list[Any]:
    """Encode task requests for embedding in a group request."""
    return [msgspec.Raw(task) for task in encode_tasks(tasks, is_group=True)]


def group_tasks(group: Mapping[str, Any]) -> list[TaskObject]:
    """Return the task requests and templates of a group request."""
    return [task for tasks in _task_fields(group).values() for task in tasks]


def encode_group(group: Mapping[str, Any], tasks: Iterable[TaskObject]) -> dict[str, Any]:
    """Return a group request in which the encoded `tasks` replace those that `group_tasks` returns."""
    encoded, changed = iter(encode_members(tasks)), dict(group)
    for name, replaced in _task_fields(group).items():
        changed[name] = next(encoded) if name in _TEMPLATE_FIELDS else [next(encoded) for _ in replaced]
    return changed


def _task_fields(group: Mapping[str, Any]) -> dict[str, Sequence[TaskObject]]:
    """Return the fields that hold tasks. Malformed fields are left for the cluster to reject."""
    fields: dict[str, Any] = {name: group.get(name) for name in _TASK_LIST_FIELDS}
    fields |= {name: [group.get(name)] for name in _TEMPLATE_FIELDS}
    return {
        name: tasks
        for name, tasks in fields.items()
        if isinstance(tasks, list | tuple) and all(isinstance(task, Mapping) for task in tasks)
    }


def select_result_members(mode: str, members: Sequence[GroupMemberInfo]) -> list[GroupMemberInfo]:
    """Return the tasks whose results make up the result of their group, in order."""
    regular = [member for member in members if member.stage != "compensation"]
    if mode in ("sequential", "saga"):
        return [member for member in regular if member.stage == "step"][-1:]
    if mode == "map_reduce":
        return [member for member in regular if member.stage == "reduce"]
    if mode == "pipelined":
        last = max((member.ref.rpartition(".stage-")[2] for member in regular if member.stage == "stage"), key=int)
        return [member for member in regular if member.ref.endswith(f".stage-{last}")]
    return regular
