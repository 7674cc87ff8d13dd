"""`/v1/pauses` and `/v1/breakers`: the pauses and circuit breakers that keep tasks from starting.

A pause prevents new attempts and lets running ones continue. Ending a pause that does not exist succeeds, so the
request can be retried.
"""

import msgspec

from quorate.api import pauses as api
from quorate.api.pauses import (
    BreakerInfo,
    BreakerListInfo,
    BreakerResetInfo,
    BreakerResetRequest,
    BreakerRuleInfo,
    PauseInfo,
    PauseListInfo,
    PauseRequest,
    PauseScope,
    PeerPauseRequest,
    ResumeQuery,
)
from quorate.api.types import HandlerName, Identifier
from quorate.consensus.fsm import Breaker
from quorate.consensus.protocol.commands import Pause, ResetBreaker, Resume
from quorate.node.admission.errors import ignore_problem, invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import render_pause
from quorate.scheduling.model.breaker import window_totals


@route(api.LIST)
async def list_pauses(service: HttpService, _request: HttpRequest) -> PauseListInfo:
    info = [render_pause(pause) for _, pause in sorted(service.peer.machine.pauses.items())]
    return PauseListInfo(info)


@route(api.PAUSE)
async def post_pause(service: HttpService, request: HttpRequest, body: PauseRequest) -> PauseInfo:
    return await _pause(service, request, body)


async def _pause(service: HttpService, request: HttpRequest, body: PauseRequest) -> PauseInfo:
    _check_target(service, request, body.kind, body.name)
    await service.gateway.propose(Pause(body.kind, body.name, body.reason, request.principal), request.timeout_s())
    pause = service.peer.machine.pauses.get((body.kind, body.name))
    since = service.peer.machine.stamp if pause is None else pause.since_stamp
    return PauseInfo(body.kind, body.name, body.reason, request.principal, format_hlc(since))


@route(api.RESUME)
async def delete_pause(service: HttpService, request: HttpRequest, query: ResumeQuery) -> None:
    _check_target(service, request, query.kind, query.name)
    with ignore_problem("not_paused"):
        await service.gateway.propose(Resume(query.kind, query.name), request.timeout_s())


@route(api.PAUSE_PEER)
async def pause_peer(service: HttpService, request: HttpRequest, body: PeerPauseRequest) -> PauseInfo:
    return await _pause(service, request, PauseRequest("peer", request.path_param, body.reason))


@route(api.RESUME_PEER)
async def resume_peer(service: HttpService, request: HttpRequest) -> None:
    await delete_pause(service, request, ResumeQuery(kind="peer", name=request.path_param))


def _check_target(service: HttpService, request: HttpRequest, kind: PauseScope, name: str) -> None:
    """Validate the target of a pause, and check the caller's access."""
    namespace, slash, queue = name.partition("/") if kind == "queue" else (name, "", "")
    if kind == "cluster" and name:
        detail = f"pausing the cluster takes no name, but the request gives {name[:100]!r}; remove `name`"
        raise invalid_field("name", detail)
    if kind == "queue" and not slash:
        detail = f"the queue name must include its namespace: got {name[:100]!r}, expected namespace/queue"
        raise invalid_field("name", f"{detail}, e.g. default/{name[:40] or 'slow'}")
    if kind in ("cluster", "peer"):
        request.authorize(None)
        if kind == "peer":
            service.require_member(name, "id" if request.path_param else "name")
        return
    try:
        for part in (namespace, queue) if slash else (namespace,):
            msgspec.convert(part, HandlerName if kind == "handler" else Identifier)
    except msgspec.ValidationError:
        raise invalid_field("name", f"{name[:100]!r} is not a valid {kind} name") from None
    request.authorize(None if kind == "handler" else namespace, "name")


@route(api.LIST_BREAKERS)
async def list_breakers(service: HttpService, _request: HttpRequest) -> BreakerListInfo:
    machine = service.peer.machine
    elapsed = service.peer.replica.cluster_time.elapsed()
    breakers = [breaker for _, breaker in sorted(machine.breakers.items()) if breaker.kind != "peers"]
    return BreakerListInfo([render_breaker(breaker, elapsed) for breaker in breakers])


@route(api.RESET_BREAKER)
async def reset_breaker(service: HttpService, request: HttpRequest, body: BreakerResetRequest) -> BreakerResetInfo:
    await service.gateway.propose(ResetBreaker(body.kind, body.name), request.timeout_s())
    return BreakerResetInfo(body.kind, body.name, "closed")


def render_breaker(breaker: Breaker, elapsed: int) -> BreakerInfo:
    rule = breaker.rule
    totals = window_totals(breaker.slots, rule, elapsed)
    return copy_fields(
        BreakerInfo,
        breaker,
        since=format_hlc(breaker.since),
        succeeded=totals.succeeded,
        failed=totals.failed,
        probes=len(breaker.probe_fences),
        half_open_in=max(0, breaker.due - elapsed) / 1000 if breaker.state == "open" else None,
        rule=BreakerRuleInfo(rule.failures, rule.percent, rule.window_ms / 1000, rule.open_ms / 1000, rule.probes),
    )
