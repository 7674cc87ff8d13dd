"""`GET /v1/tasks/{id}/placement`: ranks the suitable peers for a task and lists what the others lack."""

from quorate.api import explain as api
from quorate.api.explain import PlacementInfo, RecommendedPeerInfo, UnsuitablePeerInfo
from quorate.consensus.execution.placement import RecommendedPeer, explain_placement
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_time
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import current_reason
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.constraints import dump_constraints
from quorate.scheduling.placement.resources import to_units
from quorate.scheduling.placement.score import Score

SCORE_DIGITS = 4


@route(api.PLACEMENT)
async def get_placement(service: HttpService, request: HttpRequest) -> PlacementInfo:
    task = service.require_task(request)
    return render_placement(service, task)


def render_placement(service: HttpService, task: Task) -> PlacementInfo:
    machine, options = service.peer.machine, task.options or TaskOptions()
    replica = service.peer.replica
    placement = explain_placement(machine, task, service.settings.placement, replica.peer_loads)
    start = (
        None if placement.starts_in_ms is None else format_time(replica.cluster_time.wall_ms() + placement.starts_in_ms)
    )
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
        start,
        placement.run_ms / 1000 if placement.run_ms else None,
    )


def _render_recommendation(candidate: RecommendedPeer) -> RecommendedPeerInfo:
    return RecommendedPeerInfo(
        candidate.peer,
        candidate.region,
        round(candidate.score.total, SCORE_DIGITS),
        _score_components(candidate.score),
        candidate.free_slots,
        candidate.blocking_reason or None,
        candidate.missing,
    )


def _score_components(score: Score) -> dict[str, float]:
    return {name: round(getattr(score, name), SCORE_DIGITS) for name in ("capability", "performance", "availability")}
