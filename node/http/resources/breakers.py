"""`/v1/breakers`: lists and resets circuit breakers."""

from typing import Annotated, Literal

import msgspec
from aiohttp import web
from msgspec import Meta

from quorate.consensus.fsm import Breaker
from quorate.consensus.protocol.commands import ResetBreaker
from quorate.node.admission.decode import decode
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.scheduling.model.breaker import window_totals

CLOSED = "closed"


class BreakerInfo(msgspec.Struct):
    kind: str
    name: str
    state: str
    since: str
    succeeded: int
    failed: int
    probes: int
    opened: int
    half_open_in: float | None
    rule: "BreakerRuleInfo"


class BreakerRuleInfo(msgspec.Struct):
    failures: int
    percent: int
    window: float
    open: float
    probes: int


class BreakerListInfo(msgspec.Struct):
    breakers: list[BreakerInfo]


class BreakerResetRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    kind: Literal["handler", "peer"]
    name: Annotated[str, Meta(min_length=1, max_length=128, description="of the handler or the peer")]


class BreakerResetInfo(msgspec.Struct):
    kind: str
    name: str
    state: str


async def list_breakers(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query("consistency")
    index, headers = await prepare_read(service, request, query.get("consistency"))
    machine = service.peer.machine
    breakers = [breaker for _, breaker in sorted(machine.breakers.items()) if breaker.kind != "peers"]
    info = BreakerListInfo([render_breaker(breaker, machine.elapsed) for breaker in breakers])
    return service.responses.json(encode(info), index=index, headers=headers)


async def reset_breaker(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    request.query()
    body = decode(await request.json_body(), BreakerResetRequest)
    index = await service.gateway.propose(ResetBreaker(body.kind, body.name), request.timeout_s())
    return service.responses.json(encode(BreakerResetInfo(body.kind, body.name, CLOSED)), index=index)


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
