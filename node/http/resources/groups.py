"""`/v1/groups`: submits, reads, extends, cancels and retries task groups."""

from collections.abc import Mapping
from typing import Final, get_args

import msgspec
from aiohttp import web

from quorate.api import groups as api
from quorate.api.groups import AddItemsRequest, AddTasksRequest, GroupListInfo, GroupMemberListInfo, GroupRequest
from quorate.api.tasks import CancelRequest, TaskRequest
from quorate.api.types import MAX_WAIT_S, EmptyRequest
from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.protocol.commands import AddItems, CancelGroup, CloseGroup, Command, ResumeSaga
from quorate.node.admission import groups
from quorate.node.admission.decode import count_tasks, decode
from quorate.node.admission.defaults import find_active_config, require_config
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.admission.groups import NO_UNIQUE_MEMBERS, encode_items
from quorate.node.admission.tasks import admit_batch
from quorate.node.http.consistency import prepare_read
from quorate.node.http.fanout.listing import list_positions, merge_shards
from quorate.node.http.pagination import invalid_cursor, parse_limit
from quorate.node.http.request import HttpRequest, make_idempotent, parse_namespace_filter, parse_seconds
from quorate.node.http.resources.group_info import (
    MAX_GRAPH_NODES,
    health_of,
    render_graph,
    render_group,
    render_member,
    render_mermaid,
)
from quorate.node.http.response import TEXT
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.filters import parse_labels
from quorate.node.http.tasks.submit import REPLAYED_HEADER, submission_context
from quorate.node.http.tasks.validation import check_handlers, refresh_configs
from quorate.scheduling.model.group import GroupVerdict, Mode
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from quorate.scheduling.model.ulid import is_task_id

FORMATS: Final = ("json", "mermaid")
FIRST_PAGE: Final = 1 << 62


@route(api.SUBMIT)
async def post_group(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    timeout_s, wait_s, header_key = request.timeout_s(), request.result_wait_s(), request.idempotency_key()
    raw = await request.json_body()
    body = decode(raw, GroupRequest)
    if header_key and body.key and body.key != header_key:
        raise invalid_field(
            "key",
            (
                f"the body's key {body.key!r} differs from the Idempotency-Key header {header_key!r}; send "
                "only one of them"
            ),
        )
    request.authorize(body.namespace)
    key = groups.build_key(body, header_key or body.key or "", request.caller)
    await refresh_configs(service, (body.config,), timeout_s)
    config = None
    if body.config is not None:
        config = require_config(body.config, service.peer.machine.configs)
        body = groups.apply_group_config(body, config)
    layout = groups.plan_group(body)
    async with service.admission.admit_submission(len(layout.planned) + len(body.items or ()), len(raw), timeout_s):
        tasks = await groups.expand_tasks(body, layout)
        samples = list(groups.sample_tasks(layout, tasks))
        await check_handlers(service, [task for _, task in samples], [f"{path}." for path, _ in samples], timeout_s)
        peers = sorted(service.peer.machine.sessions)
        context, new_id = submission_context(service, request), service.peer.new_id
        submission = await groups.build_group(body, layout, tasks, key, context, peers, new_id, config)
        group_id, index = await service.gateway.submit_group(
            submission.group, submission.tasks, submission.items, timeout_s
        )
    if wait_s:
        await service.group_waiters.wait(group_id, request.clamp_wait_s(wait_s))
    headers = {"Location": f"/v1/groups/{group_id}"}
    if group_id != submission.group.id:
        headers[REPLAYED_HEADER] = "true"
    return _respond(service, request, _find_by_id(service, request, group_id), index, status=201, headers=headers)


@route(api.ADD_TASKS)
async def add_tasks(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Add tasks to a group that still accepts new members. They may depend on existing tasks or on each other."""
    timeout_s = request.timeout_s()
    _check_id(request)
    raw = await request.json_body()
    async with service.admission.admit_submission(count_tasks(raw), len(raw), timeout_s):
        index = await _submit_members(service, request, decode(raw, AddTasksRequest), timeout_s)
    return _respond(service, request, _find(service, request), index, status=201)


async def _submit_members(service: HttpService, request: HttpRequest, body: AddTasksRequest, timeout_s: float) -> int:
    for n, task in enumerate(body.tasks):
        if task.key is not None:
            raise invalid_field(
                f"tasks[{n}].key",
                "a task in a group cannot have its own idempotency key; use the Idempotency-Key header",
            )
        if task.unique_key is not None:
            raise invalid_field(f"tasks[{n}].unique_key", NO_UNIQUE_MEMBERS)
    await service.gateway.read_index(timeout_s)
    group = _find(service, request)
    for n, task in enumerate(body.tasks):
        if task.throttle is not None and group.max_parallel:
            raise invalid_field(
                f"tasks[{n}].throttle",
                "`throttle` cannot be combined with the group's `max_parallel`; remove one of them",
            )
    record = find_active_config(group.config, service.peer.machine.configs)
    config = None if record is None else record.name
    tasks = [
        msgspec.structs.replace(task, namespace=group.namespace, config=task.config or config) for task in body.tasks
    ]
    await check_handlers(service, tasks, [f"tasks[{n}]." for n in range(len(tasks))], timeout_s)
    admitted = await admit_batch(
        tasks, request.idempotency_key(), submission_context(service, request), service.peer.new_id
    )
    members = [
        _attach_to_group(task, task_request, group.id) for task, task_request in zip(admitted, body.tasks, strict=True)
    ]
    _, index = await service.gateway.submit(members, timeout_s)
    return index


def _attach_to_group(task: NewTask, body: TaskRequest, group: TaskId) -> NewTask:
    """Make the task a member of the group.

    If the task inherited a concurrency limit from the group's task config, remove it, because the group already
    enforces that limit.
    """
    options = task.options or TaskOptions()
    throttle = options.throttle if body.throttle or body.config else None
    options = msgspec.structs.replace(options, group=group, stage="added", ref=body.ref or "", throttle=throttle)
    return msgspec.structs.replace(task, options=options)


@route(api.ADD_ITEMS)
async def add_items(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Add work items to the queue of a `worker_pool` group that is still open, at most once per idempotency key."""
    raw = await request.json_body()
    body = decode(raw, AddItemsRequest)
    async with service.admission.admit_submission(len(body.items), len(raw), request.timeout_s()):
        return await _apply_and_respond(
            service, request, make_idempotent(request, AddItems(request.task_id, encode_items(body.items)))
        )


@route(api.LIST)
@merge_shards(api.LIST, "groups", position_cursor=str)
async def list_groups(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    namespace = parse_namespace_filter(request)
    health, mode = _parse_choice(query, "health", get_args(GroupVerdict)), _parse_choice(query, "mode", get_args(Mode))
    prefix, labels = query.get("prefix", ""), parse_labels(query.get("label"))
    limit, below = parse_limit(query.get("limit")), _parse_cursor(query.get("cursor"), FIRST_PAGE)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    machine = service.peer.machine
    matching: list[GroupRecord] = []
    for seen, group in enumerate(machine.groups.newest(below)):
        if seen % 1_000 == 999:
            await service.admission.background.yield_to_others()
        if (
            namespace in (None, group.namespace)
            and mode in (None, group.mode)
            and group.name.startswith(prefix)
            and all((group.labels or {}).get(name) == value for name, value in labels)
            and (health is None or health == health_of(group, machine.groups))
        ):
            matching.append(group)
        if len(matching) > limit:
            break
    page = matching[:limit]
    cursor = str(page[-1].seq) if len(matching) > limit else None
    now_ms = service.peer.replica.cluster_time.wall_ms()
    rendered = [render_group(group, machine, now_ms, request.caller) for group in page]
    body = encode(GroupListInfo(rendered, cursor, positions=list_positions(service, request, page)))
    return service.responses.json(body, index=index, headers=headers)


@route(api.GET)
async def get_group(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    wait_s = parse_seconds(query["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in query else request.preferred_wait_s()
    _check_id(request)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    group = _find(service, request)
    if wait_s:
        await service.group_waiters.wait(group.id, request.clamp_wait_s(wait_s))
        group, index = _find(service, request), service.peer.machine.index
    return _respond(service, request, group, index, headers=headers)


@route(api.MEMBERS)
async def get_members(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    _check_id(request)
    limit, above = parse_limit(query.get("limit")), _parse_cursor(query.get("cursor"), 0)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    machine = service.peer.machine
    group = _find(service, request)
    found = machine.groups.members(group.id, above, limit + 1)
    cursor = str(above + limit) if len(found) > limit else None
    body = encode(GroupMemberListInfo([render_member(member, machine) for member in found[:limit]], cursor))
    return service.responses.json(body, index=index, headers=headers)


@route(api.GRAPH)
async def get_graph(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    output_format = request.query.get("format", "json")
    if output_format not in FORMATS:
        raise invalid_field(
            "format", f"unknown output format: got {output_format[:40]!r}, expected one of {', '.join(FORMATS)}"
        )
    _check_id(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    machine = service.peer.machine
    group = _find(service, request)
    members = machine.groups.members(group.id, 0, MAX_GRAPH_NODES)
    infos = [render_member(member, machine) for member in members]
    graph = render_graph(group.id, members, infos, group.last - len(members))
    if output_format == "mermaid":
        return service.responses.build(render_mermaid(graph).encode(), TEXT, index=index, headers=headers)
    return service.responses.json(encode(graph), index=index, headers=headers)


@route(api.OUTLINE)
async def get_outline(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _check_id(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    pause = service.admission.background.yield_to_others
    outline = await service.group_outlines.render(_find(service, request), service.peer.machine, pause)
    return service.responses.json(encode(outline), index=index, headers=headers)


@route(api.CANCEL)
async def cancel_group(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    body = decode(await request.optional_json_body(), CancelRequest)
    return await _apply_and_respond(service, request, CancelGroup(request.task_id, body.reason))


@route(api.CLOSE)
async def close_group(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    decode(await request.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(service, request, CloseGroup(request.task_id))


@route(api.RESOLVE)
async def resolve_group(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Record that an operator has manually undone the saga step whose compensation failed.

    With an idempotency key, a repeated request cannot accidentally resolve another step that has failed since.
    """
    decode(await request.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(
        service, request, make_idempotent(request, ResumeSaga(request.task_id, resolved=True))
    )


@route(api.RETRY)
async def retry_group(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Retry the failed compensation of a saga, or the failed and cancelled members of any other group."""
    timeout_s = request.timeout_s()
    decode(await request.optional_json_body(), EmptyRequest)
    _check_id(request)
    await service.gateway.read_index(timeout_s)
    if _find(service, request).mode == "saga":
        return await _apply_and_respond(
            service, request, make_idempotent(request, ResumeSaga(request.task_id, resolved=False))
        )
    index = await service.gateway.retry_group(request.task_id, timeout_s)
    return _respond(service, request, _find(service, request), index)


async def _apply_and_respond(service: HttpService, request: HttpRequest, command: Command) -> web.StreamResponse:
    _check_id(request)
    if service.peer.machine.groups.get(request.task_id) is None:
        await service.gateway.read_index(request.timeout_s())  # The local replica may be lagging.
    _find(service, request)
    index = await service.gateway.propose(command, request.timeout_s())
    return _respond(service, request, _find(service, request), index)


def _respond(
    service: HttpService,
    request: HttpRequest,
    group: GroupRecord,
    index: int,
    *,
    status: int = 200,
    headers: dict[str, str] | None = None,
) -> web.Response:
    if request.applied_preference:
        headers = {**(headers or {}), "Preference-Applied": request.applied_preference}
    now_ms = service.peer.replica.cluster_time.wall_ms()
    body = encode(render_group(group, service.peer.machine, now_ms, request.caller))
    return service.responses.json(body, status=status, index=index, headers=headers)


def _find(service: HttpService, request: HttpRequest) -> GroupRecord:
    return _find_by_id(service, request, request.task_id)


def _find_by_id(service: HttpService, request: HttpRequest, group: TaskId) -> GroupRecord:
    found = service.peer.machine.groups.get(group)
    if found is None:
        raise _no_such_group(group)
    request.authorize_object(found.namespace)
    return found


def _check_id(request: HttpRequest) -> None:
    if not is_task_id(request.path_param):
        raise _no_such_group(request.path_param)


def _no_such_group(group: str) -> ProblemError:
    detail = f"group {group[:64]!r} not found; the ID is wrong or the group has been purged"
    return ProblemError(404, "not_found", detail, field="id")


def _parse_choice(query: Mapping[str, str], name: str, choices: tuple[str, ...]) -> str | None:
    value = query.get(name)
    if value is not None and value not in choices:
        raise invalid_field(name, f"invalid filter value: got {value[:40]!r}, expected one of {', '.join(choices)}")
    return value


def _parse_cursor(text: str | None, default: int) -> int:
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) <= 15):
        raise invalid_cursor()
    return int(text)
