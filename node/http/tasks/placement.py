"""`GET /v1/tasks/{id}/placement`: which peers should run a task, with their scores, or what each of them lacks."""

from collections.abc import Mapping
from typing import Any

import msgspec
from aiohttp import web

from quorate.consensus.execution.placement import RecommendedPeer, explain_placement
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import check_task_id, prepare_read
from quorate.node.http.tasks.task_info import current_reason, encode, format_time
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.placement.constraints import dump_constraints
from quorate.scheduling.placement.resources import to_units
from quorate.scheduling.placement.score import Score

SCORE_DIGITS = 4
"""Of a score."""


class RecommendedPeerInfo(msgspec.Struct):
    """A suitable peer. `score` and its parts from 0 to 1; `obstacle`: what keeps it from taking the task just now."""

    peer: str
    region: str
    score: float
    parts: dict[str, float]
    free_places: int
    obstacle: str | None
    missing: tuple[str, ...]


class UnsuitablePeerInfo(msgspec.Struct):
    """`missing`: exactly what it lacks."""

    peer: str
    missing: tuple[str, ...]


class PlacementInfo(msgspec.Struct):
    """Suitable peers, best first, and the others. Run time and start are expectations, null where nothing is known."""

    id: str
    state: State
    reason: str | None
    strategy: str
    recommended: list[RecommendedPeerInfo]
    unsuitable: list[UnsuitablePeerInfo]
    requires: Mapping[str, int | float]
    where: Mapping[str, Any]
    prefer: Mapping[str, Any]
    tasks_ahead: int | None
    expected_start: str | None
    expected_run_s: float | None


async def get_placement(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    check_task_id(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    task = service.require_task(call.task_id)
    call.authorize(task.namespace)
    told = render_placement(service, task)
    return service.responses.json(encode(told), index=index, headers=headers)


def render_placement(service: HttpService, task: Task) -> PlacementInfo:
    machine, terms = service.peer.machine, task.options or TaskOptions()
    found = explain_placement(machine, task, service.settings.placement)
    start = None if found.starts_in_ms is None else format_time(wall_ms_of(machine.stamp) + found.starts_in_ms)
    return PlacementInfo(
        task.id,
        task.state,
        current_reason(task, machine),
        found.strategy,
        [_render_recommendation(one) for one in found.recommended],
        [UnsuitablePeerInfo(one.peer, one.missing) for one in found.unsuitable],
        {name: to_units(amount) for name, amount in terms.requires.items()},
        dump_constraints(terms.where),
        dump_constraints(terms.prefer),
        found.ahead,
        start,
        found.run_ms / 1000 if found.run_ms else None,
    )


def _render_recommendation(one: RecommendedPeer) -> RecommendedPeerInfo:
    return RecommendedPeerInfo(
        one.peer,
        one.region,
        round(one.score.total, SCORE_DIGITS),
        _score_components(one.score),
        one.free_slots,
        one.blocking_reason or None,
        one.missing,
    )


def _score_components(score: Score) -> dict[str, float]:
    return {name: round(getattr(score, name), SCORE_DIGITS) for name in ("capability", "performance", "availability")}
