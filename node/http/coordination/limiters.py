"""`POST /v1/limiters/{name}/acquire`: cluster-wide rate limiting.

The response is delayed until the permits are available. If that would take longer than `wait`, the request fails
immediately with 409 and consumes no permits.
"""

import asyncio

from aiohttp import web

from quorate.api import limiters as api
from quorate.api.limiters import RateLimitInfo, RateLimitRequest
from quorate.consensus.protocol.commands import Done, Refused, ReservePermits
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.coordination.owners import parse_address
from quorate.node.http.request import HttpRequest, make_idempotent
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService


@route(api.ACQUIRE)
async def acquire_permits(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "limiter")
    body = decode(await request.json_body(), RateLimitRequest)
    burst = body.burst or body.rate
    wait_ms = round(body.wait * 1_000)
    command = ReservePermits(namespace, name, body.count, body.rate, round(body.per * 1_000), burst, wait_ms)
    outcome = await service.gateway.try_propose(make_idempotent(request, command), request.timeout_s())
    if isinstance(outcome, Refused) and outcome.reason == "rate_limited":
        detail = (
            f"rate limiter {name!r} cannot grant the permits for another "
            f"{int(outcome.arguments['wait_ms']) / 1000:g} s; increase `wait` or retry later"
        )
        raise ProblemError(409, "rate_limited", detail, field="wait")
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    machine = service.peer.machine
    wait_s = max(0, int(outcome.value[0]) - service.peer.replica.cluster_time.elapsed()) / 1_000
    await asyncio.sleep(wait_s)
    return service.responses.json(encode(RateLimitInfo(name, wait_s)), index=machine.index)
