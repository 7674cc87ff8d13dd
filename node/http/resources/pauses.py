"""`/v1/pauses`, and pause and resume of a peer.

Law: what is paused is granted nothing, and what runs goes on. Ending a pause that is not there is no error, so that it
may be repeated.
"""

from typing import Final

import msgspec
from aiohttp import web

from quorate.consensus.protocol.commands import Done, Pause, Resume
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.node.wire.names import HandlerName, Identifier
from quorate.node.wire.order_model import PauseInfo, PauseListInfo, PauseRequest, PauseScope, PeerPauseRequest

_NAME_TYPES: Final = {"namespace": Identifier, "queue": Identifier, "handler": HandlerName}


async def list_pauses(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    told = [
        PauseInfo(one.kind, one.name, one.reason, one.principal, format_hlc(one.since_stamp))
        for _, one in sorted(service.peer.machine.pauses.items())
    ]
    return service.responses.json(encode(PauseListInfo(told)), index=index, headers=headers)


async def post_pause(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.json_body(), PauseRequest)
    return await _pause(service, call, asked.kind, _validate_target(service, call, asked.kind, asked.name), asked.why)


async def delete_pause(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("kind", "name")
    try:
        kind = msgspec.convert(asked.get("kind"), PauseScope)
    except msgspec.ValidationError:
        raise invalid_field("kind", f"got {asked.get('kind', '')[:40]!r}, expected one of {', '.join(KINDS)}") from None
    return await _resume(service, call, kind, _validate_target(service, call, kind, asked.get("name", "")))


async def pause_peer(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), PeerPauseRequest)
    return await _pause(
        service, call, "peer", _validate_target(service, call, "peer", call.path_param, "id"), asked.why
    )


async def resume_peer(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    return await _resume(service, call, "peer", _validate_target(service, call, "peer", call.path_param, "id"))


async def _pause(service: HttpService, call: HttpRequest, kind: PauseScope, name: str, why: str) -> web.StreamResponse:
    index = await service.gateway.propose(Pause(kind, name, why, call.principal), call.timeout_s())
    one = service.peer.machine.pauses.get((kind, name))
    since = service.peer.machine.stamp if one is None else one.since_stamp
    return service.responses.json(encode(PauseInfo(kind, name, why, call.principal, format_hlc(since))), index=index)


async def _resume(service: HttpService, call: HttpRequest, kind: PauseScope, name: str) -> web.StreamResponse:
    outcome = await service.gateway.try_propose(Resume(kind, name), call.timeout_s())
    if not isinstance(outcome, Done):
        problem = problem_from_outcome(outcome)
        if problem.kind != "not_paused":
            raise problem
    return service.responses.json(b"", status=204, index=service.peer.machine.index)


KINDS: Final = ("cluster", "namespace", "queue", "handler", "peer")


def _validate_target(service: HttpService, call: HttpRequest, kind: PauseScope, name: str, field: str = "name") -> str:
    """As it stands in the state. Raises Problem."""
    if kind == "cluster":
        if name:
            raise invalid_field(field, f"got {name[:100]!r}; a pause of the cluster has no name")
        call.authorize(None)
        return ""
    if kind == "peer":
        call.authorize(None)
        known = sorted(member.id for member in service.peer.status().members)
        if name not in known:
            raise ProblemError(404, "not_found", f"no peer {name[:64]!r}; there are {', '.join(known)}", field=field)
        return name
    namespace, slash, queue = name.partition("/") if kind == "queue" else (name, "", "")
    if kind == "queue" and not slash:
        raise invalid_field(field, f"got {name[:100]!r}, expected namespace/queue, e.g. default/{name[:40] or 'slow'}")
    for part in (namespace, queue) if slash else (namespace,):
        try:
            msgspec.convert(part, _NAME_TYPES[kind])
        except msgspec.ValidationError:
            raise invalid_field(field, f"got {name[:100]!r}, which cannot be the name of a {kind}") from None
    call.authorize(None if kind == "handler" else namespace, field)
    return name
