"""HTTP handlers that report a task's state, its past events, why it is in that state and where it can run."""

from typing import Final

from aiohttp import web

from quorate.api import explain as explain_api
from quorate.api import tasks as api
from quorate.api.endpoint import NDJSON
from quorate.api.explain import ExplanationInfo, PlacementInfo, RecommendedPeerInfo, UnsuitablePeerInfo
from quorate.api.tasks import TaskInfo, TaskQuery, TimelineInfo
from quorate.consensus.execution.placement import RecommendedPeer, explain_placement
from quorate.node.http.request import HttpRequest
from quorate.node.http.retry_advice import advise_retry
from quorate.node.http.route import route
from quorate.node.http.serialization import encode, format_time
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import current_reason, has_ended, render_timeline
from quorate.node.http.tasks.blobs import fetch_result, stream_task
from quorate.node.http.tasks.explain import explain_task
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.constraints import dump_constraints
from quorate.scheduling.placement.resources import to_units

SCORE_DIGITS: Final = 4
SCORE_COMPONENTS: Final = ("capability", "performance", "availability")


@route(api.GET)
async def get_task(service: HttpService, request: HttpRequest, query: TaskQuery) -> TaskInfo | web.StreamResponse:
    task = await _read_task(service, request, query)
    if not await fetch_result(service, request, task):
        return service.render_task(request, task)
    return await stream_task(service, request, task)


async def _read_task(service: HttpService, request: HttpRequest, query: TaskQuery) -> Task:
    wait_s = request.preferred_wait_s() if query.wait is None else query.wait
    if query.consistency != "stale":
        await service.wait_for_staged_tasks(request, [request.task_id])
    task = service.require_task(request)
    if not wait_s:
        return task
    if not has_ended(task):
        service.waiters.require_capacity(1)
        await service.waiters.wait_for_tasks([task.id], request.clamp_wait_s(wait_s))
    await service.wait_for_stacks([task.id])
    request.index = service.peer.machine.index
    return service.require_task(request)


@route(api.EXISTS)
async def head_task(service: HttpService, request: HttpRequest) -> None:
    service.require_task(request)


@route(api.TIMELINE)
async def get_timeline(service: HttpService, request: HttpRequest) -> TimelineInfo | web.StreamResponse:
    info = render_timeline(service.require_task(request))
    if NDJSON in request.headers.get("Accept", ""):
        lines = b"".join([encode(event) + b"\n" for event in info.events])
        return service.responses.build(lines, NDJSON, index=request.index, headers=request.response_headers)
    return info


@route(explain_api.WHY)
async def get_why(service: HttpService, request: HttpRequest) -> ExplanationInfo:
    now = service.peer.replica.cluster_time.now()
    task = service.require_task(request)
    advice = advise_retry(service.peer.replica, task, request.caller)
    return explain_task(task, service.peer.machine, now, request.caller, advice)


@route(explain_api.PLACEMENT)
async def get_placement(service: HttpService, request: HttpRequest) -> PlacementInfo:
    task = service.require_task(request)
    machine = service.peer.machine
    replica = service.peer.replica
    options = task.options or TaskOptions()
    placement = explain_placement(machine, task, service.settings.placement, replica.peer_loads)
    delay_ms = placement.starts_in_ms
    return PlacementInfo(
        task.id,
        task.state,
        current_reason(task, machine),
        placement.strategy,
        [_render_recommendation(candidate) for candidate in placement.recommended],
        [UnsuitablePeerInfo(candidate.peer, candidate.missing) for candidate in placement.unsuitable],
        {name: to_units(amount) for name, amount in options.requires.items()},
        dump_constraints(options.where),
        dump_constraints(options.prefer),
        placement.ahead,
        None if delay_ms is None else format_time(replica.cluster_time.wall_ms() + delay_ms),
        placement.run_ms / 1000 if placement.run_ms else None,
    )


def _render_recommendation(peer: RecommendedPeer) -> RecommendedPeerInfo:
    total = round(peer.score.total, SCORE_DIGITS)
    blocker = peer.eligibility.blocking_reason or None
    parts = {name: round(getattr(peer.score, name), SCORE_DIGITS) for name in SCORE_COMPONENTS}
    name = peer.eligibility.peer
    missing = peer.eligibility.missing
    return RecommendedPeerInfo(name, peer.region, total, parts, peer.free_slots, blocker, missing)
