"""`/v1/groups`: groups of tasks, submitted, looked at, awaited, cancelled, tried again.

Law: HTTP decides nothing; a group is told as the state has it at the index the answer names.
"""

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.protocol.commands import AddItems, CancelGroup, CloseGroup, Command, ResumeSaga
from quorate.node.admission import groups
from quorate.node.admission.decode import decode
from quorate.node.admission.defaults import find_active_config
from quorate.node.admission.defaults import require_config as configuration_of
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.admission.groups import encode_items
from quorate.node.admission.tasks import admit_batch
from quorate.node.http.request import HttpRequest, make_idempotent, parse_seconds
from quorate.node.http.resources.configs import refresh_configs
from quorate.node.http.resources.group_info import (
    MAX_GRAPH_NODES,
    GroupListInfo,
    GroupMemberListInfo,
    render_graph,
    render_group,
    render_member,
    render_mermaid,
)
from quorate.node.http.response import TEXT
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.submit import REPLAYED_HEADER, submission_context
from quorate.node.http.tasks.task_info import encode
from quorate.node.http.tasks.validation import check_handlers
from quorate.node.wire.group_model import AddItemsRequest, AddTasksRequest, GroupRequest
from quorate.node.wire.model import MAX_WAIT_S, CancelRequest, EmptyRequest, TaskRequest
from quorate.node.wire.names import Identifier
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions
from quorate.scheduling.model.ulid import is_task_id

FORMATS: Final = ("json", "mermaid")
FIRST_PAGE: Final = 1 << 62


# --- submitting -----------------------------------------------------------------------------------


async def post_group(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    timeout_s, wait_s, header_key = call.timeout_s(), call.preferred_wait_s(), call.idempotency_key()
    asked = decode(await call.json_body(), GroupRequest)
    if header_key and asked.key and asked.key != header_key:
        raise invalid_field(
            "key", f"got {asked.key!r} here and {header_key!r} in the header Idempotency-Key; send one of them"
        )
    call.authorize(asked.namespace)
    key = groups.build_key(asked, header_key or asked.key or "")
    await refresh_configs(service, (asked.config,), timeout_s)
    known = None
    if asked.config is not None:
        known = configuration_of(asked.config, service.peer.machine.configs)
        asked = groups.apply_group_config(asked, known)
    found = groups.plan_group(asked)
    tasks = await groups.expand_tasks(asked, found)
    samples = list(groups.sample_tasks(found, tasks))
    await check_handlers(service, [task for _, task in samples], [f"{where}." for where, _ in samples], timeout_s)
    peers = sorted(service.peer.machine.sessions)
    by, new_id = submission_context(service, call), service.peer.new_id
    made = await groups.build_group(asked, found, tasks, key, by, peers, new_id, known)
    stored, index = await service.gateway.submit_group(made.group, made.tasks, made.items, timeout_s)
    if wait_s:
        await service.group_waiters.wait(stored, call.clamp_wait_s(wait_s))
    headers = {"Location": f"/v1/groups/{stored}"}
    if stored != made.group.id:
        headers[REPLAYED_HEADER] = "true"
    return _respond(service, call, _find_by_id(service, call, stored), index, status=201, headers=headers)


async def add_tasks(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Further tasks of an open group; `after` may name refs of this request, or ids."""
    call.query()
    timeout_s = call.timeout_s()
    _check_id(call)
    asked = decode(await call.json_body(), AddTasksRequest)
    for n, task in enumerate(asked.tasks):
        if task.key is not None:
            raise invalid_field(f"tasks[{n}].key", "tasks of a group have no keys; send the header Idempotency-Key")
    index = await service.gateway.read_index(timeout_s)
    group = _find(service, call)
    for n, task in enumerate(asked.tasks):
        if task.throttle is not None and group.max_parallel:
            raise invalid_field(
                f"tasks[{n}].throttle", "the group has `max_parallel`, which limits its members; leave it out"
            )
    followed = find_active_config(group.config, service.peer.machine.configs)
    config = None if followed is None else followed.name
    tasks = [
        msgspec.structs.replace(task, namespace=group.namespace, config=task.config or config) for task in asked.tasks
    ]
    await check_handlers(service, tasks, [f"tasks[{n}]." for n in range(len(tasks))], timeout_s)
    made = await admit_batch(tasks, call.idempotency_key(), submission_context(service, call), service.peer.new_id)
    joining = [_attach_to_group(task, one, group.id) for task, one in zip(made, asked.tasks, strict=True)]
    _, index = await service.gateway.submit(joining, timeout_s)
    return _respond(service, call, _find(service, call), index, status=201)


def _attach_to_group(task: NewTask, asked: TaskRequest, group: TaskId) -> NewTask:
    """How many members run at once is for the group to say, which had it from its configuration."""
    terms = task.options or TaskOptions()
    throttle = terms.throttle if asked.throttle or asked.config else None
    terms = msgspec.structs.replace(terms, group=group, stage="added", ref=asked.ref or "", throttle=throttle)
    return msgspec.structs.replace(task, options=terms)


async def add_items(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Into the bag of an open worker pool; under an Idempotency-Key once, however often it is asked."""
    call.query()
    asked = decode(await call.json_body(), AddItemsRequest)
    return await _apply_and_respond(
        service, call, make_idempotent(call, AddItems(call.task_id, encode_items(asked.items)))
    )


# --- looking --------------------------------------------------------------------------------------


async def list_groups(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "limit", "cursor", "consistency")
    namespace = asked.get("namespace")
    if namespace is not None:
        _check_namespace(namespace)
    call.authorize(namespace)
    limit, below = parse_limit(asked.get("limit")), _parse_cursor(asked.get("cursor"), FIRST_PAGE)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    machine = service.peer.machine
    shown: list[GroupRecord] = []
    for seen, group in enumerate(machine.groups.newest(below)):
        if seen % 1_000 == 999:
            await asyncio.sleep(0)
        if namespace in (None, group.namespace):
            shown.append(group)
        if len(shown) > limit:
            break
    page = shown[:limit]
    cursor = str(page[-1].seq) if len(shown) > limit else None
    body = encode(GroupListInfo([render_group(group, machine) for group in page], cursor))
    return service.responses.json(body, index=index, headers=headers)


async def get_group(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("wait", "consistency")
    wait_s = parse_seconds(asked["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in asked else call.preferred_wait_s()
    _check_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    group = _find(service, call)
    if wait_s:
        await service.group_waiters.wait(group.id, call.clamp_wait_s(wait_s))
        group, index = _find(service, call), service.peer.machine.index
    return _respond(service, call, group, index, headers=headers)


async def get_members(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("limit", "cursor", "consistency")
    _check_id(call)
    limit, above = parse_limit(asked.get("limit")), _parse_cursor(asked.get("cursor"), 0)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    machine = service.peer.machine
    group = _find(service, call)
    found = machine.groups.members(group.id, above, limit + 1)
    cursor = str(above + limit) if len(found) > limit else None
    body = encode(GroupMemberListInfo([render_member(member, machine) for member in found[:limit]], cursor))
    return service.responses.json(body, index=index, headers=headers)


async def get_graph(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("format", "consistency")
    form = asked.get("format", "json")
    if form not in FORMATS:
        raise invalid_field("format", f"got {form[:40]!r}, expected one of {', '.join(FORMATS)}")
    _check_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    machine = service.peer.machine
    group = _find(service, call)
    members = machine.groups.members(group.id, 0, MAX_GRAPH_NODES)
    told = [render_member(member, machine) for member in members]
    graph = render_graph(group.id, members, told, group.last - len(members))
    if form == "mermaid":
        return service.responses.build(render_mermaid(graph).encode(), TEXT, index=index, headers=headers)
    return service.responses.json(encode(graph), index=index, headers=headers)


# --- acting ---------------------------------------------------------------------------------------


async def cancel_group(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), CancelRequest)
    return await _apply_and_respond(service, call, CancelGroup(call.task_id, asked.reason))


async def close_group(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    decode(await call.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(service, call, CloseGroup(call.task_id))


async def resolve_group(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """A person has undone the step by hand: the saga goes on with the next. Said again, it could be taken for the next
    step too, but for a key."""
    call.query()
    decode(await call.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(service, call, make_idempotent(call, ResumeSaga(call.task_id, resolved=True)))


async def retry_group(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Of a parked saga: the compensation again. Otherwise: whatever failed or was cancelled."""
    call.query()
    timeout_s = call.timeout_s()
    decode(await call.optional_json_body(), EmptyRequest)
    _check_id(call)
    await service.gateway.read_index(timeout_s)
    if _find(service, call).mode == "saga":
        return await _apply_and_respond(service, call, make_idempotent(call, ResumeSaga(call.task_id, resolved=False)))
    index = await service.gateway.retry_group(call.task_id, timeout_s)
    return _respond(service, call, _find(service, call), index)


async def _apply_and_respond(service: HttpService, call: HttpRequest, command: Command) -> web.StreamResponse:
    _check_id(call)
    if service.peer.machine.groups.get(call.task_id) is None:
        await service.gateway.read_index(call.timeout_s())  # it may only not have come here yet
    _find(service, call)
    index = await service.gateway.propose(command, call.timeout_s())
    return _respond(service, call, _find(service, call), index)


# --- inside ---------------------------------------------------------------------------------------


def _respond(
    service: HttpService,
    call: HttpRequest,
    group: GroupRecord,
    index: int,
    *,
    status: int = 200,
    headers: dict[str, str] | None = None,
) -> web.Response:
    if call.applied_preference:
        headers = {**(headers or {}), "Preference-Applied": call.applied_preference}
    body = encode(render_group(group, service.peer.machine))
    return service.responses.json(body, status=status, index=index, headers=headers)


def _find(service: HttpService, call: HttpRequest) -> GroupRecord:
    return _find_by_id(service, call, call.task_id)


def _find_by_id(service: HttpService, call: HttpRequest, group: TaskId) -> GroupRecord:
    found = service.peer.machine.groups.get(group)
    if found is None:
        raise _no_such_group(group)
    call.authorize(found.namespace, "id")
    return found


def _check_id(call: HttpRequest) -> None:
    if not is_task_id(call.path_param):
        raise _no_such_group(call.path_param)


def _no_such_group(group: str) -> ProblemError:
    detail = f"no group {group[:64]!r}: it never existed, or ended so long ago that it is forgotten; look at the id"
    return ProblemError(404, "not_found", detail, field="id")


def _check_namespace(namespace: str) -> None:
    try:
        msgspec.convert(namespace, Identifier)
    except msgspec.ValidationError:
        raise invalid_field("namespace", f"got {namespace[:100]!r}, which cannot be the name of a namespace") from None


def _parse_cursor(text: str | None, otherwise: int) -> int:
    """Of a cursor."""
    if text is None:
        return otherwise
    if not (text.isascii() and text.isdigit() and len(text) <= 15):
        raise invalid_field(
            "cursor", "this is no cursor of this list; send back what the last page gave, or leave it out"
        )
    return int(text)
