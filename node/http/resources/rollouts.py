"""`/v1/rollouts`: starts, promotes and rolls back canary rollouts.

Invariant: a rollout records the handler version or setting that it replaces, so a rollback request does not have to
name it.
"""

from typing import Literal

from quorate.api import rollouts as api
from quorate.api.rollouts import (
    RollbackRuleInfo,
    RolloutChangeInfo,
    RolloutDecisionRequest,
    RolloutInfo,
    RolloutListInfo,
    RolloutRequest,
    VariantInfo,
)
from quorate.consensus.fsm.records.resources import RolloutRecord, VariantStats
from quorate.consensus.fsm.store.versions import missing_versions
from quorate.consensus.protocol.commands import DeleteRollout, FinishRollout, SetRollout
from quorate.node.admission.errors import invalid_field, not_found
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.validation import list_strategies
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.rollout import FIRST_VERSION, FULL_SHARE, OFF, ON


@route(api.LIST)
async def list_rollouts(service: HttpService, _request: HttpRequest) -> RolloutListInfo:
    return RolloutListInfo([_render_rollout(service, name) for name in sorted(service.peer.machine.rollouts)])


@route(api.GET)
async def get_rollout(service: HttpService, request: HttpRequest) -> RolloutInfo:
    return _render_rollout(service, request.path_param)


@route(api.PUT)
async def put_rollout(service: HttpService, request: HttpRequest, body: RolloutRequest) -> RolloutInfo:
    name = request.path_param
    rule = body.auto_rollback
    await service.gateway.read_index(request.timeout_s())  # The default for `old` depends on the current state.
    existing = service.peer.machine.rollouts.get(name)
    command = SetRollout(
        name,
        body.kind,
        *_resolve_variants(service, body, existing if existing is not None and existing.kind == body.kind else None),
        round(body.percent * FULL_SHARE / 100),
        body.namespaces,
        body.peers,
        None if rule is None else BreakerRule(rule.failures, rule.percent, round(rule.window * 1000)),
        request.principal,
    )
    await service.gateway.propose(command, request.timeout_s())
    return _render_rollout(service, request.path_param)


@route(api.PROMOTE)
async def promote(service: HttpService, request: HttpRequest, body: RolloutDecisionRequest) -> RolloutInfo:
    return await _finish(service, request, body, "promoted")


@route(api.ROLL_BACK)
async def roll_back(service: HttpService, request: HttpRequest, body: RolloutDecisionRequest) -> RolloutInfo:
    return await _finish(service, request, body, "rolled_back")


@route(api.DELETE)
async def delete_rollout(service: HttpService, request: HttpRequest) -> None:
    await service.gateway.propose(DeleteRollout(request.path_param, request.principal), request.timeout_s())


async def _finish(
    service: HttpService, request: HttpRequest, body: RolloutDecisionRequest, state: Literal["promoted", "rolled_back"]
) -> RolloutInfo:
    command = FinishRollout(request.path_param, state, body.reason, request.principal)
    await service.gateway.propose(command, request.timeout_s())
    return _render_rollout(service, request.path_param)


def _resolve_variants(service: HttpService, body: RolloutRequest, existing: RolloutRecord | None) -> tuple[str, str]:
    if body.kind == "flag":
        if body.new is not None or body.old is not None:
            raise invalid_field(
                "new" if body.new is not None else "old",
                "a feature flag rollout always changes the flag from off to on; remove `old` and `new`",
            )
        return OFF, ON
    if body.new is None:
        raise invalid_field(
            "new",
            f"`new` is required; set it to the {'version' if body.kind == 'handler' else body.kind} to roll out",
        )
    if body.kind == "strategy" and body.new not in (known := list_strategies(service)):
        raise invalid_field("new", f"unknown placement strategy: got {body.new!r}, expected one of {', '.join(known)}")
    if body.old is not None:
        return body.old, body.new
    if existing is None:
        return FIRST_VERSION if body.kind == "handler" else "", body.new
    replaces_promoted = existing.state == "promoted" and existing.new != body.new
    return existing.new if replaces_promoted else existing.old, body.new


def _render_rollout(service: HttpService, name: str) -> RolloutInfo:
    if (rollout := service.peer.machine.rollouts.get(name)) is None:
        raise not_found("name", f"rollout {name[:128]!r} not found")
    rule = rollout.rule
    return copy_fields(
        RolloutInfo,
        rollout,
        percent=rollout.share * 100 / FULL_SHARE,
        auto_rollback=None if rule is None else RollbackRuleInfo(rule.percent, rule.failures, rule.window_ms / 1000),
        variants=[_render_variant(rollout.old, rollout.old_stats), _render_variant(rollout.new, rollout.new_stats)],
        history=[
            RolloutChangeInfo(format_hlc(step.stamp), step.action, step.principal or None, str(step.detail))
            for step in rollout.history
        ],
        missing_versions=missing_versions(rollout, service.peer.machine.sessions),
    )


def _render_variant(value: str, stats: VariantStats) -> VariantInfo:
    unsuccessful = stats.failed + stats.lost
    total = stats.succeeded + unsuccessful
    failed_percent = round(100 * unsuccessful / total, 2) if total else None
    mean_run = round(stats.run_ms / stats.succeeded / 1000, 3) if stats.succeeded else None
    return copy_fields(VariantInfo, stats, value=value, failed_percent=failed_percent, mean_run=mean_run)
