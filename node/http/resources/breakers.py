"""`/v1/breakers`: the circuit breakers that have something to tell, and how a person closes one."""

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
    """`succeeded`, `failed`: ends in its window, while it is closed. `probes`: under way, while it is half-open.
    `opened`: how often in a row. `half_open_in`: seconds, null unless it is open."""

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
    """So many failures that are so great a share of what ended in the window open it, for so long; then so many
    probes have to succeed. Times in seconds."""

    failures: int
    percent: int
    window: float
    open: float
    probes: int


class BreakerListInfo(msgspec.Struct):
    """Those with a failure in their window, or not closed; all others are closed and at rest."""

    breakers: list[BreakerInfo]


class BreakerResetRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Close a breaker now, with a clean slate."""

    kind: Literal["handler", "peer"]
    name: Annotated[str, Meta(min_length=1, max_length=128, description="of the handler or the peer")]


class BreakerResetInfo(msgspec.Struct):
    kind: str
    name: str
    state: str


async def list_breakers(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    machine = service.peer.machine
    shown = [breaker for _, breaker in sorted(machine.breakers.items()) if breaker.kind != "peers"]
    told = BreakerListInfo([render_breaker(breaker, machine.elapsed) for breaker in shown])
    return service.responses.json(encode(told), index=index, headers=headers)


async def reset_breaker(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.json_body(), BreakerResetRequest)
    index = await service.gateway.propose(ResetBreaker(asked.kind, asked.name), call.timeout_s())
    return service.responses.json(encode(BreakerResetInfo(asked.kind, asked.name, CLOSED)), index=index)


def render_breaker(breaker: Breaker, elapsed: int) -> BreakerInfo:
    rule = breaker.rule
    counted = window_totals(breaker.slots, rule, elapsed)
    return BreakerInfo(
        kind=breaker.kind,
        name=breaker.name,
        state=breaker.state,
        since=format_hlc(breaker.since),
        succeeded=counted.succeeded,
        failed=counted.failed,
        probes=len(breaker.probe_fences),
        opened=breaker.opened,
        half_open_in=max(0, breaker.due - elapsed) / 1000 if breaker.state == "open" else None,
        rule=BreakerRuleInfo(rule.failures, rule.percent, rule.window_ms / 1000, rule.open_ms / 1000, rule.probes),
    )
