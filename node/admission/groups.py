"""From a group as it was asked to the group and its tasks as they stand in the log.

Law: as in `submission.py`: a function of the request, except for ids. Every task leaves here complete and valid, or a
`Problem` names the field.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from quorate.node.admission.decode import check_depth
from quorate.node.admission.defaults import apply_config
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_task, build_compensation, build_task
from quorate.node.wire.group_model import COMMON_FIELDS, OPTIONAL_FIELDS, REQUIRED_FIELDS, GroupRequest
from quorate.node.wire.model import TaskRequest
from quorate.scheduling.model.configs import TaskConfigRecord, attach_config
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from quorate.scheduling.policy import modes
from quorate.scheduling.policy.graph import NestingTooDeepError, find_cycle, result_names
from quorate.scheduling.policy.modes import PlannedTask

MAX_ITEM_BYTES: Final = 256 * 1024
YIELD_EVERY: Final = 200
"""Tasks made before the loop gets a turn again."""
PREVIOUS: Final = "previous"
"""In a step's `$result`: the step before."""
_canonical: Final = msgspec.json.Encoder(order="sorted").encode
_DEFAULTS: Final = {field.name: field.default for field in msgspec.structs.fields(GroupRequest)}


def apply_group_config(asked: GroupRequest, known: TaskConfigRecord) -> GroupRequest:
    """The group with what it leaves open. Raises Problem."""
    says = known.config
    if says.mode is not None and says.mode != asked.mode:
        raise invalid_field(
            "config", f"configuration {known.name!r} is for groups of mode {says.mode}, this is {asked.mode}"
        )
    changed: dict[str, object] = {}
    if asked.max_parallel is None and says.max_parallel:
        changed["max_parallel"] = says.max_parallel
    if asked.failure_tolerance is None and says.tolerance_percent is not None and asked.mode != "saga":
        changed["failure_tolerance"] = says.tolerance_percent
    for field in ("steps", "tasks", "stages"):
        works = getattr(asked, field)
        if works is not None:
            changed[field] = [apply_config(work, known) for work in works]
    for field in ("map", "combine", "reduce", "worker"):
        work = getattr(asked, field)
        if work is not None:
            changed[field] = apply_config(work, known)
    return msgspec.structs.replace(asked, **changed)


class GroupLayout(msgspec.Struct, frozen=True):
    """A group whose tasks are known, but not yet made."""

    planned: list[PlannedTask]
    templates: list[tuple[str, TaskRequest]]
    """(where it stands in the request, task object), in the order that `Planned.work` means."""
    items: list[Any]


def plan_group(asked: GroupRequest) -> GroupLayout:
    """Raises Problem for fields that do not belong to the mode, or are missing."""
    _check_fields(asked)
    found = _plan_mode(asked)
    if len(found.planned) > modes.MEMBERS_PER_REQUEST_MAX:
        detail = f"it would have {len(found.planned):,} tasks, expected at most {modes.MEMBERS_PER_REQUEST_MAX:,}"
        raise too_large("items", f"{detail}; send fewer items, or several groups")
    for where, work in found.templates:
        _check_template(asked, where, work)
    return found


def _plan_mode(asked: GroupRequest) -> GroupLayout:
    items = asked.items or []
    match asked.mode:
        case "sequential" | "saga":
            steps = asked.steps or []
            return GroupLayout(modes.sequential(len(steps)), _with_field_paths("steps", steps), [])
        case "parallel":
            tasks = asked.tasks or []
            return GroupLayout(modes.parallel(len(tasks)), _with_field_paths("tasks", tasks), [])
        case "pipelined":
            stages = asked.stages or []
            planned = modes.pipelined(len(items), len(stages), asked.buffer)
            return GroupLayout(planned, _with_field_paths("stages", stages), items)
        case "map_reduce":
            assert asked.map is not None
            assert asked.reduce is not None
            works = [("map", asked.map), ("combine", asked.combine or asked.reduce), ("reduce", asked.reduce)]
            return GroupLayout(modes.map_reduce(len(items), asked.chunk if asked.combine else 0), works, items)
        case _:
            assert asked.worker is not None
            return GroupLayout(modes.worker_pool(asked.workers), [("worker", asked.worker)], [])


def _with_field_paths(field: str, works: Sequence[TaskRequest]) -> list[tuple[str, TaskRequest]]:
    return [(f"{field}[{n}]", work) for n, work in enumerate(works)]


def _check_fields(asked: GroupRequest) -> None:
    mode = asked.mode
    for field in REQUIRED_FIELDS[mode]:
        if getattr(asked, field) is None:
            raise invalid_field(field, f"a group of mode {mode} needs `{field}`")
    possible = OPTIONAL_FIELDS[mode] | set(REQUIRED_FIELDS[mode])
    for field, default in _DEFAULTS.items():
        if field not in possible and field != "labels" and getattr(asked, field) != default:
            there = ", ".join(sorted(possible - COMMON_FIELDS))
            raise invalid_field(field, f"a group of mode {mode} has no `{field}`; it is described by {there}")


def _check_template(asked: GroupRequest, where: str, work: TaskRequest) -> None:
    if work.key is not None:
        raise invalid_field(f"{where}.key", "the key is that of the whole group; leave it out here")
    if work.config is not None:
        raise invalid_field(f"{where}.config", "the configuration is that of the whole group; leave it out here")
    if work.namespace not in ("default", asked.namespace):
        raise invalid_field(f"{where}.namespace", "the namespace is that of the whole group; leave it out here")
    if work.throttle is not None and asked.max_parallel:
        raise invalid_field(
            f"{where}.throttle", "a group with `max_parallel` limits its members itself; leave one of the two out"
        )
    if work.compensate is not None and asked.mode != "saga":
        raise invalid_field(f"{where}.compensate", "only steps of a saga are undone; the mode is not `saga`")
    if work.on_conflict == "compensate":
        raise invalid_field(
            f"{where}.on_conflict", "got `compensate`, but a member of a group is undone with its group only"
        )
    if work.ref is not None and asked.mode not in ("sequential", "saga", "parallel"):
        raise invalid_field(f"{where}.ref", f"a group of mode {asked.mode} names its tasks itself; leave it out")


async def expand_tasks(asked: GroupRequest, found: GroupLayout) -> list[TaskRequest]:
    """Each task as if it had been asked on its own, with refs of the group. Raises Problem."""
    refs = _assign_refs(found)
    tasks = []
    for n, planned in enumerate(found.planned):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        where, work = found.templates[planned.handler_index]
        try:
            tasks.append(_expand_task(asked, planned, work, refs, n, found.items))
        except NestingTooDeepError as deep:
            raise invalid_field(f"{where}.args", str(deep)) from None
    return tasks


def sample_tasks(found: GroupLayout, tasks: Sequence[TaskRequest]) -> Iterator[tuple[str, TaskRequest]]:
    """(where it stands in the request, task) once for every handler described, and for what undoes it."""
    seen: set[int] = set()
    for planned, task in zip(found.planned, tasks, strict=True):
        if planned.handler_index in seen:
            continue
        seen.add(planned.handler_index)
        where, work = found.templates[planned.handler_index]
        yield where, task
        undo = work.compensate
        if undo is not None:
            args = task.args if undo.args is None else undo.args
            yield f"{where}.compensate", TaskRequest(handler=undo.handler, args=args)


def encode_items(items: Sequence[Any]) -> tuple[bytes, ...]:
    """As they stand in the log. Raises Problem."""
    encoded = tuple(map(msgspec.json.encode, items))
    for n, (item, value) in enumerate(zip(items, encoded, strict=True)):
        if len(value) > MAX_ITEM_BYTES:
            raise too_large(f"items[{n}]", f"got {len(value):,} bytes, expected at most {MAX_ITEM_BYTES:,}")
        check_depth(item, modes.DEPTH_MAX, f"items[{n}]")
    return encoded


class GroupKey(NamedTuple):
    key: str
    digest: bytes


class GroupSubmission(msgspec.Struct, frozen=True):
    group: NewGroup
    tasks: list[NewTask]
    items: tuple[bytes, ...]
    """Of a worker pool's bag, as JSON."""


async def build_group(
    asked: GroupRequest,
    found: GroupLayout,
    prepared_tasks: Sequence[TaskRequest],
    key: GroupKey,
    by: SubmissionContext,
    peers: Sequence[str],
    new_id: Callable[[], TaskId],
    known: TaskConfigRecord | None,
) -> GroupSubmission:
    """`peers`: those that stages are spread over. `known`: the configuration that was applied. Raises Problem."""
    group = TaskId(new_id())
    ids = [new_id() for _ in found.planned]
    refs = [str(task.ref) for task in prepared_tasks]
    by_ref = dict(zip(refs, ids, strict=True))
    _check_cycle({task.ref: [name for name in task.after if name in by_ref] for task in prepared_tasks})
    tasks = []
    for n, (planned, prepared_task) in enumerate(zip(found.planned, prepared_tasks, strict=True)):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        where, work = found.templates[planned.handler_index]
        try:
            task = build_task(prepared_task, ids[n], "", by, by_ref)
            undo = build_compensation(msgspec.structs.replace(work, args=prepared_task.args), ids[n], by, by_ref)
        except ProblemError as problem:
            raise problem.with_field_prefix(where) from None
        terms = msgspec.structs.replace(
            task.options or TaskOptions(),
            group=group,
            stage=planned.stage,
            ref=refs[n],
            compensate=undo,
            after_any=tuple(ids[place] for place in planned.follows),
        )
        if planned.stage == "stage" and not terms.prefer and peers:
            favourite = peers[planned.handler_index % len(peers)]
            terms = msgspec.structs.replace(terms, prefer=(Constraint("peer", "=", (favourite,)),))
        member = msgspec.structs.replace(task, options=terms)
        tasks.append(member if known is None else attach_config(member, known))
    new = NewGroup(
        id=group,
        mode=asked.mode,
        namespace=asked.namespace,
        name=asked.name,
        key=key.key,
        digest=key.digest,
        principal=by.principal,
        config="" if known is None else known.reference,
        max_parallel=asked.max_parallel or 0,
        tolerance_percent=asked.failure_tolerance or 0,
        open=asked.open,
        labels=asked.labels or None,
    )
    return GroupSubmission(new, tasks, encode_items(asked.items or ()) if asked.mode == "worker_pool" else ())


def build_key(asked: GroupRequest, key: str) -> GroupKey:
    """The key with the digest (blake2b-16) of the contents as asked, before any configuration was applied."""
    contents = msgspec.structs.replace(asked, key=None)
    return GroupKey(key, hashlib.blake2b(_canonical(contents), digest_size=16).digest() if key else b"")


def build_child_task(
    group: TaskId, mode: str, asked: TaskRequest, by: SubmissionContext, new_id: Callable[[], TaskId]
) -> NewTask:
    """What a member submits: it joins its group, a saga as a step that may be undone. Raises Problem."""
    if asked.compensate is not None and mode != "saga":
        raise invalid_field("compensate", f"only members of a saga are undone; the mode of this group is {mode!r}")
    task = admit_task(msgspec.structs.replace(asked, compensate=None), "", by, {}, new_id)
    undo = build_compensation(asked, task.id, by, {"self": task.id})
    terms = msgspec.structs.replace(task.options or TaskOptions(), group=group, stage="child", compensate=undo)
    return msgspec.structs.replace(task, options=terms)


def _assign_refs(found: GroupLayout) -> list[str]:
    """What each task is called: as asked, or by its place."""
    taken: dict[str, str] = {}
    refs = []
    for planned in found.planned:
        where, work = found.templates[planned.handler_index]
        ref = work.ref or planned.ref
        if ref in taken:
            raise invalid_field(f"{where}.ref", f"the ref {ref!r} is used twice in this group; give every task its own")
        taken[ref] = where
        refs.append(ref)
    return refs


def _expand_task(
    asked: GroupRequest, planned: PlannedTask, work: TaskRequest, refs: Sequence[str], n: int, items: Sequence[Any]
) -> TaskRequest:
    """The task object as if it had been asked on its own, with refs of the group."""
    waits = [refs[place] for place in (*planned.needs, *planned.follows)]
    args: dict[str, Any] | list[Any] = work.args
    if asked.mode in ("sequential", "saga"):
        args = _resolve_previous(args, refs[n - 1]) if n else args
        earlier = set(refs[:n])
        waits += [name for name in result_names(args) if name in earlier]
    elif planned.stage in ("combine", "reduce"):
        args = _inject_argument(work.args, "results", {"$results": "after"})
    elif planned.stage == "map" or (planned.stage == "stage" and not planned.needs):
        args = _inject_argument(work.args, "item", items[planned.item])
    elif planned.stage == "stage":
        args = _inject_argument(work.args, "item", {"$result": refs[planned.needs[0]]})
    after = tuple(dict.fromkeys([*work.after, *waits]))
    # What undoes a step is no part of the task itself.
    return msgspec.structs.replace(
        work, namespace=asked.namespace, ref=refs[n], after=after, args=args, compensate=None
    )


def _inject_argument(args: dict[str, Any] | list[Any], name: str, value: Any) -> dict[str, Any] | list[Any]:
    """The first position, or a keyword beside others."""
    if isinstance(args, dict) and args:
        return {**args, name: value}
    return [value, *args]


def _resolve_previous(value: Any, previous: str) -> Any:
    """The arguments with `{"$result": "previous"}` naming the step before. Depth is checked by whoever walks next."""
    if not isinstance(value, dict | list) or b'"previous"' not in msgspec.json.encode(value):
        return value
    return _replace_previous(value, previous, modes.DEPTH_MAX)


def _replace_previous(value: Any, previous: str, depth: int) -> Any:
    if depth == 0:
        raise NestingTooDeepError(f"the arguments are nested deeper than {modes.DEPTH_MAX} levels")
    if isinstance(value, list):
        return [_replace_previous(item, previous, depth - 1) for item in value]
    if not isinstance(value, dict):
        return value
    if value.get("$result") == PREVIOUS:
        return {**value, "$result": previous}
    return {name: _replace_previous(item, previous, depth - 1) for name, item in value.items()}


def _check_cycle(waits: Mapping[str | None, Iterable[str | None]]) -> None:
    cycle = find_cycle(waits)
    if cycle:
        names = " -> ".join(map(str, (*cycle, cycle[0])))
        raise ProblemError(400, "cycle", f"these tasks wait for each other: {names}", field="tasks")
