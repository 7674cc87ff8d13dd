"""`/v1/breakers`: lists and resets circuit breakers."""

from quorate.api import breakers as api
from quorate.api.breakers import BreakerInfo, BreakerListInfo, BreakerResetInfo, BreakerResetRequest, BreakerRuleInfo
from quorate.consensus.fsm import Breaker
from quorate.consensus.protocol.commands import ResetBreaker
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.breaker import window_totals

CLOSED = "closed"


@route(api.LIST)
async def list_breakers(service: HttpService, _request: HttpRequest) -> BreakerListInfo:
    machine, elapsed = service.peer.machine, service.peer.replica.cluster_time.elapsed()
    breakers = [breaker for _, breaker in sorted(machine.breakers.items()) if breaker.kind != "peers"]
    return BreakerListInfo([render_breaker(breaker, elapsed) for breaker in breakers])


@route(api.RESET)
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
