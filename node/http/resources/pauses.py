"""`/v1/pauses` and `/v1/breakers`: the pauses and circuit breakers that keep tasks from starting.

A pause prevents new attempts and lets running ones continue. Ending a pause that does not exist succeeds, so the
request can be retried.
"""

from typing import Final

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
from quorate.consensus.fsm.records.resources import PauseRecord
from quorate.consensus.protocol.commands import Done, Pause, ResetBreaker, Resume
from quorate.node.admission.errors import invalid_field, problem_from_outcome
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.breaker import window_totals

_NAME_TYPES: Final = {"namespace": Identifier, "queue": Identifier, "handler": HandlerName}
CLOSED = "closed"


@route(api.LIST)
async def list_pauses(service: HttpService, _request: HttpRequest) -> PauseListInfo:
    info = [render_pause(pause) for _, pause in sorted(service.peer.machine.pauses.items())]
    return PauseListInfo(info)


@route(api.PAUSE)
async def post_pause(service: HttpService, request: HttpRequest, body: PauseRequest) -> PauseInfo:
    return await _pause(
        service, request, body.kind, _validate_target(service, request, body.kind, body.name), body.reason
    )


@route(api.RESUME)
async def delete_pause(service: HttpService, request: HttpRequest, query: ResumeQuery) -> None:
    await _resume(service, request, query.kind, _validate_target(service, request, query.kind, query.name))


@route(api.PAUSE_PEER)
async def pause_peer(service: HttpService, request: HttpRequest, body: PeerPauseRequest) -> PauseInfo:
    return await _pause(
        service, request, "peer", _validate_target(service, request, "peer", request.path_param, "id"), body.reason
    )


@route(api.RESUME_PEER)
async def resume_peer(service: HttpService, request: HttpRequest) -> None:
    await _resume(service, request, "peer", _validate_target(service, request, "peer", request.path_param, "id"))


def render_pause(pause: PauseRecord) -> PauseInfo:
    return PauseInfo(pause.kind, pause.name, pause.reason, pause.principal, format_hlc(pause.since_stamp))


async def _pause(service: HttpService, request: HttpRequest, kind: PauseScope, name: str, reason: str) -> PauseInfo:
    await service.gateway.propose(Pause(kind, name, reason, request.principal), request.timeout_s())
    pause = service.peer.machine.pauses.get((kind, name))
    since = service.peer.machine.stamp if pause is None else pause.since_stamp
    return PauseInfo(kind, name, reason, request.principal, format_hlc(since))


async def _resume(service: HttpService, request: HttpRequest, kind: PauseScope, name: str) -> None:
    outcome = await service.gateway.try_propose(Resume(kind, name), request.timeout_s())
    if not isinstance(outcome, Done):
        problem = problem_from_outcome(outcome)
        if problem.kind != "not_paused":
            raise problem


def _validate_target(
    service: HttpService, request: HttpRequest, kind: PauseScope, name: str, field: str = "name"
) -> str:
    """Validate the target of a pause, check the caller's access, and return the target's name."""
    if kind == "cluster":
        if name:
            raise invalid_field(
                field, f"pausing the cluster takes no name, but the request gives {name[:100]!r}; remove `name`"
            )
        request.authorize(None)
        return ""
    if kind == "peer":
        request.authorize(None)
        return service.require_member(name, field)
    namespace, slash, queue = name.partition("/") if kind == "queue" else (name, "", "")
    if kind == "queue" and not slash:
        raise invalid_field(
            field,
            (
                f"the queue name must include its namespace: got {name[:100]!r}, expected namespace/queue, e.g. "
                f"default/{name[:40] or 'slow'}"
            ),
        )
    for part in (namespace, queue) if slash else (namespace,):
        try:
            msgspec.convert(part, _NAME_TYPES[kind])
        except msgspec.ValidationError:
            raise invalid_field(field, f"{name[:100]!r} is not a valid {kind} name") from None
    request.authorize(None if kind == "handler" else namespace, field)
    return name


@route(api.LIST_BREAKERS)
async def list_breakers(service: HttpService, _request: HttpRequest) -> BreakerListInfo:
    machine, elapsed = service.peer.machine, service.peer.replica.cluster_time.elapsed()
    breakers = [breaker for _, breaker in sorted(machine.breakers.items()) if breaker.kind != "peers"]
    return BreakerListInfo([render_breaker(breaker, elapsed) for breaker in breakers])


@route(api.RESET_BREAKER)
async def reset_breaker(service: HttpService, request: HttpRequest, body: BreakerResetRequest) -> BreakerResetInfo:
    await service.gateway.propose(ResetBreaker(body.kind, body.name), request.timeout_s())
    return BreakerResetInfo(body.kind, body.name, CLOSED)


def render_breaker(breaker: Breaker, elapsed: int) -> BreakerInfo:
    rule = breaker.rule
    totals = window_totals(breaker.slots, rule, elapsed)
    return BreakerInfo(
        kind=breaker.kind,
        name=breaker.name,
        state=breaker.state,
        since=format_hlc(breaker.since),
        succeeded=totals.succeeded,
        failed=totals.failed,
        probes=len(breaker.probe_fences),
        opened=breaker.opened,
        half_open_in=max(0, breaker.due - elapsed) / 1000 if breaker.state == "open" else None,
        rule=BreakerRuleInfo(rule.failures, rule.percent, rule.window_ms / 1000, rule.open_ms / 1000, rule.probes),
    )
