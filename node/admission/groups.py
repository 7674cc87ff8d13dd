"""Converts a group request to the group and tasks that are written to the log.

Invariant: apart from new IDs, the result depends only on the arguments. Every task is complete and valid, or a
`ProblemError` names the offending field.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from quorate.api.groups import COMMON_FIELDS, OPTIONAL_FIELDS, REQUIRED_FIELDS, GroupRequest
from quorate.api.tasks import TaskRequest
from quorate.node.admission.decode import check_depth
from quorate.node.admission.defaults import apply_config
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_task, build_compensation, build_task
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.configs import TaskConfigRecord, attach_config
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from quorate.scheduling.policy import modes
from quorate.scheduling.policy.graph import MAX_DEPTH, NestingTooDeepError, find_cycle, result_names
from quorate.scheduling.policy.modes import PlannedTask

MAX_ITEM_BYTES: Final = 256 * 1024
YIELD_EVERY: Final = 200
"""Number of tasks to build before yielding to the event loop."""
PREVIOUS: Final = "previous"
"""The name that a step of a group uses in `{"$result": "previous"}` to receive the result of the preceding step."""
NO_UNIQUE_MEMBERS: Final = "a task in a group cannot have a unique key; remove it, or submit the task outside the group"
_canonical: Final = msgspec.json.Encoder(order="sorted").encode
_DEFAULTS: Final = {field.name: field.default for field in msgspec.structs.fields(GroupRequest)}


def apply_group_config(request: GroupRequest, record: TaskConfigRecord) -> GroupRequest:
    """Return the request with its omitted options taken from a task config."""
    config = record.config
    if config.mode is not None and config.mode != request.mode:
        raise invalid_field(
            "config",
            f"task config {record.name!r} requires group mode {config.mode}, but this group has mode {request.mode}",
        )
    changes: dict[str, object] = {}
    if request.max_parallel is None and config.max_parallel:
        changes["max_parallel"] = config.max_parallel
    if request.failure_tolerance is None and config.tolerance_percent is not None and request.mode != "saga":
        changes["failure_tolerance"] = config.tolerance_percent
    return _replace_templates(msgspec.structs.replace(request, **changes), lambda task: apply_config(task, record))


def _replace_templates(request: GroupRequest, replace: Callable[[TaskRequest], TaskRequest]) -> GroupRequest:
    changes: dict[str, object] = {}
    for field in ("steps", "tasks", "stages"):
        templates = getattr(request, field)
        if templates is not None:
            changes[field] = [replace(template) for template in templates]
    for field in ("map", "combine", "reduce", "worker"):
        template = getattr(request, field)
        if template is not None:
            changes[field] = replace(template)
    return msgspec.structs.replace(request, **changes)


class GroupLayout(msgspec.Struct, frozen=True):
    """The planned members of a group, before they have IDs."""

    planned: list[PlannedTask]
    templates: list[tuple[str, TaskRequest]]
    """The group's task templates, each with its field path in the request. `PlannedTask.handler_index` selects one."""
    items: list[Any]


def plan_group(request: GroupRequest) -> GroupLayout:
    """Work out which tasks a group request creates.

    Raise `ProblemError` if its fields do not suit the group's mode.
    """
    _check_fields(request)
    layout = _plan_mode(request)
    if len(layout.planned) > modes.MEMBERS_PER_REQUEST_MAX:
        detail = (
            f"the group would have {len(layout.planned):,} tasks, expected at most {modes.MEMBERS_PER_REQUEST_MAX:,}"
        )
        raise too_large("items", f"{detail}; send fewer items or split them into several groups")
    for path, template in layout.templates:
        _check_template(request, path, template)
    return layout


def _plan_mode(request: GroupRequest) -> GroupLayout:
    items = request.items or []
    match request.mode:
        case "sequential" | "saga":
            steps = request.steps or []
            return GroupLayout(modes.sequential(len(steps)), _with_field_paths("steps", steps), [])
        case "parallel":
            tasks = request.tasks or []
            return GroupLayout(modes.parallel(len(tasks)), _with_field_paths("tasks", tasks), [])
        case "pipelined":
            stages = request.stages or []
            planned = modes.pipelined(len(items), len(stages), request.buffer)
            return GroupLayout(planned, _with_field_paths("stages", stages), items)
        case "map_reduce":
            assert request.map is not None
            assert request.reduce is not None
            templates = [
                ("map", request.map),
                ("combine", request.combine or request.reduce),
                ("reduce", request.reduce),
            ]
            return GroupLayout(modes.map_reduce(len(items), request.chunk if request.combine else 0), templates, items)
        case _:
            assert request.worker is not None
            return GroupLayout(modes.worker_pool(request.workers), [("worker", request.worker)], [])


def _with_field_paths(field: str, templates: Sequence[TaskRequest]) -> list[tuple[str, TaskRequest]]:
    return [(f"{field}[{n}]", template) for n, template in enumerate(templates)]


def _check_fields(request: GroupRequest) -> None:
    mode = request.mode
    for field in REQUIRED_FIELDS[mode]:
        if getattr(request, field) is None:
            raise invalid_field(field, f"a group of mode {mode} requires `{field}`")
    possible = OPTIONAL_FIELDS[mode] | set(REQUIRED_FIELDS[mode])
    for field, default in _DEFAULTS.items():
        if field not in possible and field != "labels" and getattr(request, field) != default:
            allowed = ", ".join(sorted(possible - COMMON_FIELDS))
            raise invalid_field(field, f"a group of mode {mode} does not support `{field}`; its fields are {allowed}")


def _check_template(request: GroupRequest, path: str, template: TaskRequest) -> None:
    if template.key is not None:
        raise invalid_field(
            f"{path}.key", "a task in a group cannot have its own idempotency key; set `key` on the group"
        )
    if template.unique_key is not None:
        raise invalid_field(f"{path}.unique_key", NO_UNIQUE_MEMBERS)
    if template.config is not None:
        raise invalid_field(
            f"{path}.config", "a group member cannot have its own task config; set `config` on the group"
        )
    if template.namespace not in ("default", request.namespace):
        raise invalid_field(
            f"{path}.namespace", "a group member cannot have its own namespace; set `namespace` on the group"
        )
    if template.throttle is not None and request.max_parallel:
        raise invalid_field(
            f"{path}.throttle", "`throttle` cannot be combined with the group's `max_parallel`; remove one of them"
        )
    if template.compensate is not None and request.mode != "saga":
        raise invalid_field(f"{path}.compensate", "a group member can have `compensate` only if the mode is `saga`")
    if template.partition is not None and template.partition.compensate is not None:
        raise invalid_field(f"{path}.partition.compensate", "a group member cannot have a partition compensation")
    if template.ref is not None and request.mode not in ("sequential", "saga", "parallel"):
        raise invalid_field(
            f"{path}.ref", f"a group of mode {request.mode} names its tasks automatically; remove `ref`"
        )


async def expand_tasks(request: GroupRequest, layout: GroupLayout) -> list[TaskRequest]:
    """Create one task request for each group member from its template, filling in its `ref` name and dependencies."""
    refs = _assign_refs(layout)
    tasks = []
    for n, planned in enumerate(layout.planned):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        path, template = layout.templates[planned.handler_index]
        try:
            tasks.append(_expand_task(request, planned, template, refs, n, layout.items))
        except NestingTooDeepError as error:
            raise invalid_field(f"{path}.args", str(error)) from None
    return tasks


def sample_tasks(layout: GroupLayout, tasks: Sequence[TaskRequest]) -> Iterator[tuple[str, TaskRequest]]:
    """Yield one example task for each task template and compensation in a group, with its path in the request.

    Every task that receives an input item is included, because each item can have the wrong type. The caller uses the
    examples to validate handler names and arguments without checking the other members.
    """
    seen: set[int] = set()
    for planned, task in zip(layout.planned, tasks, strict=True):
        if planned.handler_index in seen:
            if planned.stage == "map" or (planned.stage == "stage" and not planned.needs):
                yield f"items[{planned.item}]", task
            continue
        seen.add(planned.handler_index)
        path, template = layout.templates[planned.handler_index]
        yield path, task
        compensation = template.compensate
        if compensation is not None:
            args = task.args if compensation.args is None else compensation.args
            yield f"{path}.compensate", TaskRequest(handler=compensation.handler, args=args)


def encode_items(items: Sequence[Any]) -> tuple[bytes, ...]:
    """Encode work queue items as JSON, enforcing the size and depth limits."""
    encoded = tuple(map(msgspec.json.encode, items))
    for n, (item, value) in enumerate(zip(items, encoded, strict=True)):
        if len(value) > MAX_ITEM_BYTES:
            raise too_large(
                f"items[{n}]",
                f"the work item is too large: got {len(value):,} bytes, expected at most {MAX_ITEM_BYTES:,}",
            )
        check_depth(item, MAX_DEPTH, f"items[{n}]")
    return encoded


class GroupKey(NamedTuple):
    key: str
    digest: bytes


class GroupSubmission(msgspec.Struct, frozen=True):
    group: NewGroup
    tasks: list[NewTask]
    items: tuple[bytes, ...]
    """The JSON-encoded work items that the tasks of a `worker_pool` group will process."""


async def build_group(
    request: GroupRequest,
    layout: GroupLayout,
    prepared_tasks: Sequence[TaskRequest],
    key: GroupKey,
    context: SubmissionContext,
    peers: Sequence[str],
    new_id: Callable[[], TaskId],
    record: TaskConfigRecord | None,
) -> GroupSubmission:
    """Assign IDs and build the group and its tasks.

    Pipeline stages are spread over `peers`. `record` is the task config that was applied, if any.
    """
    group = TaskId(new_id())
    ids = [new_id() for _ in layout.planned]
    refs = [str(task.ref) for task in prepared_tasks]
    by_ref = dict(zip(refs, ids, strict=True))
    _check_cycle({task.ref: [name for name in task.after if name in by_ref] for task in prepared_tasks})
    tasks = []
    for n, (planned, prepared_task) in enumerate(zip(layout.planned, prepared_tasks, strict=True)):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        path, template = layout.templates[planned.handler_index]
        try:
            task = build_task(prepared_task, ids[n], "", context, by_ref)
            compensation = build_compensation(
                msgspec.structs.replace(template, args=prepared_task.args), ids[n], context, by_ref
            )
        except ProblemError as problem:
            raise problem.with_field_prefix(path) from None
        options = msgspec.structs.replace(
            task.options or TaskOptions(),
            group=group,
            stage=planned.stage,
            ref=refs[n],
            compensate=compensation,
            after_any=tuple(ids[position] for position in planned.follows),
        )
        if planned.stage == "stage" and not options.prefer and peers:
            preferred_peer = peers[planned.handler_index % len(peers)]
            options = msgspec.structs.replace(options, prefer=(Constraint("peer", "=", (preferred_peer,)),))
        member = msgspec.structs.replace(task, options=options)
        tasks.append(member if record is None else attach_config(member, record))
    new = NewGroup(
        id=group,
        mode=request.mode,
        namespace=request.namespace,
        name=request.name,
        key=key.key,
        digest=key.digest,
        principal=context.caller.principal,
        config="" if record is None else record.reference,
        max_parallel=request.max_parallel or 0,
        tolerance_percent=request.failure_tolerance or 0,
        open=request.open,
        labels=request.labels or None,
    )
    return GroupSubmission(new, tasks, encode_items(request.items or ()) if request.mode == "worker_pool" else ())


def build_key(request: GroupRequest, key: str, caller: Caller) -> GroupKey:
    """Pair the idempotency key with a hash of the request, to detect reuse of the key for a different request.

    Call this before applying a task config, so that a change to the config does not change the hash.
    """
    contents = msgspec.structs.replace(_without_trace_context(request), key=None)
    digest = hashlib.blake2b(_canonical(contents), digest_size=16).digest() if key else b""
    return GroupKey(key, caller.bind_digest(digest))


def _without_trace_context(request: GroupRequest) -> GroupRequest:
    """Remove each task's `traceparent`, which differs when a caller repeats the request."""
    return _replace_templates(
        request, lambda task: msgspec.structs.replace(task, traceparent=None) if task.traceparent else task
    )


def build_child_task(
    group: TaskId,
    mode: str,
    request: TaskRequest,
    context: SubmissionContext,
    siblings: Mapping[str, TaskId],
    new_id: Callable[[], TaskId],
) -> NewTask:
    """Build a task that is submitted by a running task of a group.

    The new task joins that group. If the group is a saga, the new task may have a compensation that undoes it.
    `siblings` has the IDs of the tasks that the same attempt has already submitted.
    """
    if request.compensate is not None and mode != "saga":
        raise invalid_field(
            "compensate", f"only members of a saga can have `compensate`, but this group has mode {mode!r}"
        )
    task = admit_task(msgspec.structs.replace(request, compensate=None), "", context, siblings, new_id)
    compensation = build_compensation(request, task.id, context, {"self": task.id})
    options = msgspec.structs.replace(
        task.options or TaskOptions(), group=group, stage="child", compensate=compensation
    )
    return msgspec.structs.replace(task, options=options)


def _assign_refs(layout: GroupLayout) -> list[str]:
    """Return each task's `ref`, its name within the group. A task without one is named after its position."""
    seen: dict[str, str] = {}
    refs = []
    for planned in layout.planned:
        path, template = layout.templates[planned.handler_index]
        ref = template.ref or planned.ref
        if ref in seen:
            raise invalid_field(
                f"{path}.ref", f"two tasks in this group have the `ref` name {ref!r}; refs must be unique"
            )
        seen[ref] = path
        refs.append(ref)
    return refs


def _expand_task(
    request: GroupRequest,
    planned: PlannedTask,
    template: TaskRequest,
    refs: Sequence[str],
    n: int,
    items: Sequence[Any],
) -> TaskRequest:
    dependencies = [refs[position] for position in (*planned.needs, *planned.follows)]
    args: dict[str, Any] | list[Any] = template.args
    if request.mode in ("sequential", "saga"):
        args = _resolve_previous(args, refs[n - 1]) if n else args
        earlier = set(refs[:n])
        dependencies += [name for name in result_names(args) if name in earlier]
    elif planned.stage in ("combine", "reduce"):
        args = _inject_argument(template.args, "results", {"$results": "after"})
    elif planned.stage == "map" or (planned.stage == "stage" and not planned.needs):
        args = _inject_argument(template.args, "item", items[planned.item])
    elif planned.stage == "stage":
        args = _inject_argument(template.args, "item", {"$result": refs[planned.needs[0]]})
    after = tuple(dict.fromkeys([*template.after, *dependencies]))
    # The compensation is attached later, in `build_group`.
    return msgspec.structs.replace(
        template, namespace=request.namespace, ref=refs[n], after=after, args=args, compensate=None
    )


def _inject_argument(args: dict[str, Any] | list[Any], name: str, value: Any) -> dict[str, Any] | list[Any]:
    """Add `value` to a task's arguments: as the keyword `name` if they are keywords, or else in first position."""
    if isinstance(args, dict) and args:
        return {**args, name: value}
    return [value, *args]


def _resolve_previous(value: Any, previous: str) -> Any:
    """Rewrite each `{"$result": "previous"}` in a step's arguments to name the preceding step."""
    if not isinstance(value, dict | list) or b'"previous"' not in msgspec.json.encode(value):
        return value
    return _replace_previous(value, previous, MAX_DEPTH)


def _replace_previous(value: Any, previous: str, depth: int) -> Any:
    if depth == 0:
        raise NestingTooDeepError(f"the arguments are nested deeper than {MAX_DEPTH} levels")
    if isinstance(value, list):
        return [_replace_previous(item, previous, depth - 1) for item in value]
    if not isinstance(value, dict):
        return value
    if value.get("$result") == PREVIOUS:
        return {**value, "$result": previous}
    return {name: _replace_previous(item, previous, depth - 1) for name, item in value.items()}


def _check_cycle(dependencies: Mapping[str | None, Iterable[str | None]]) -> None:
    cycle = find_cycle(dependencies)
    if cycle:
        names = " -> ".join(map(str, (*cycle, cycle[0])))
        raise ProblemError(400, "cycle", f"the dependencies form a cycle: {names}", field="tasks")
