"""`/v1/rollouts`: something new for a share of the tasks first.

Law: what a rollout replaces is written into it, so that taking it back needs no memory of anybody's.
"""

from typing import Literal

import msgspec
from aiohttp import web

from quorate.consensus.fsm.records.rollouts import RolloutRecord, VariantStats
from quorate.consensus.fsm.store.versions import missing_versions
from quorate.consensus.protocol.commands import DeleteRollout, FinishRollout, SetRollout
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.node.wire.names import HandlerName
from quorate.node.wire.rollout_model import (
    RollbackRuleInfo,
    RollbackRuleRequest,
    RolloutChangeInfo,
    RolloutDecisionRequest,
    RolloutInfo,
    RolloutListInfo,
    RolloutRequest,
    VariantInfo,
)
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.rollout import FIRST_VERSION, FULL_SHARE, OFF, ON


async def list_rollouts(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    records = service.peer.machine.rollouts
    told = RolloutListInfo([_render_rollout(service, records[name]) for name in sorted(records)])
    return service.responses.json(encode(told), index=index, headers=headers)


async def get_rollout(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    return service.responses.json(encode(_render_rollout(service, _find(service, call))), index=index, headers=headers)


async def put_rollout(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    try:
        name = msgspec.convert(call.path_param, HandlerName)
    except msgspec.ValidationError:
        raise invalid_field(
            "name", f"got {call.path_param[:100]!r}, which cannot be the name of a handler or a flag"
        ) from None
    asked = decode(await call.json_body(), RolloutRequest)
    await service.gateway.read_index(call.timeout_s())  # what everybody has now is looked up here
    known = service.peer.machine.rollouts.get(name)
    command = SetRollout(
        name,
        asked.kind,
        *_resolve_variants(service, asked, known if known is not None and known.kind == asked.kind else None),
        round(asked.percent * FULL_SHARE / 100),
        asked.namespaces,
        asked.peers,
        _build_rollback_rule(asked.roll_back),
        call.principal,
    )
    index = await service.gateway.propose(command, call.timeout_s())
    return service.responses.json(encode(_render_rollout(service, _find(service, call))), index=index)


async def promote(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    return await _finish(service, call, "promoted")


async def roll_back(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    return await _finish(service, call, "rolled_back")


async def delete_rollout(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    index = await service.gateway.propose(DeleteRollout(call.path_param, call.principal), call.timeout_s())
    return service.responses.json(b"", status=204, index=index)


async def _finish(
    service: HttpService, call: HttpRequest, state: Literal["promoted", "rolled_back"]
) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), RolloutDecisionRequest)
    command = FinishRollout(call.path_param, state, asked.why, call.principal)
    index = await service.gateway.propose(command, call.timeout_s())
    return service.responses.json(encode(_render_rollout(service, _find(service, call))), index=index)


def _find(service: HttpService, call: HttpRequest) -> RolloutRecord:
    found = service.peer.machine.rollouts.get(call.path_param)
    if found is None:
        raise ProblemError(404, "not_found", f"there is no rollout {call.path_param[:128]!r}", field="name")
    return found


def _resolve_variants(service: HttpService, asked: RolloutRequest, known: RolloutRecord | None) -> tuple[str, str]:
    if asked.kind == "flag":
        if asked.new is not None or asked.old is not None:
            raise invalid_field(
                "new" if asked.new is not None else "old", "a flag is off or on: leave `old` and `new` out"
            )
        return OFF, ON
    if asked.new is None:
        raise invalid_field("new", f"missing: which {'version' if asked.kind == 'handler' else 'one'} is rolled out?")
    if asked.kind == "strategy":
        _check_strategy(service, asked.new)
    if asked.old is not None:
        return asked.old, asked.new
    if known is None:
        return FIRST_VERSION if asked.kind == "handler" else "", asked.new
    is_new_in_force = known.state == "promoted" and known.new != asked.new
    return known.new if is_new_in_force else known.old, asked.new


def _check_strategy(service: HttpService, name: str) -> None:
    known = set(service.settings.placement.names)
    known.update(*[session.info.strategies for session in service.peer.machine.sessions.values()])
    if name not in known:
        raise invalid_field("new", f"got {name!r}, expected one of {', '.join(sorted(known))}")


def _build_rollback_rule(asked: RollbackRuleRequest | None) -> BreakerRule | None:
    if asked is None:
        return None
    return BreakerRule(asked.failures, asked.percent, round(asked.window * 1000))


def _render_rollout(service: HttpService, rollout: RolloutRecord) -> RolloutInfo:
    rule = rollout.rule
    return RolloutInfo(
        name=rollout.name,
        kind=rollout.kind,
        state=rollout.state,
        old=rollout.old,
        new=rollout.new,
        percent=rollout.share * 100 / FULL_SHARE,
        namespaces=rollout.namespaces,
        peers=rollout.peers,
        roll_back=None if rule is None else RollbackRuleInfo(rule.percent, rule.failures, rule.window_ms / 1000),
        compared=[_render_variant(rollout.old, rollout.old_stats), _render_variant(rollout.new, rollout.new_stats)],
        trail=[
            RolloutChangeInfo(format_hlc(step.stamp), step.action, step.principal or None, step.detail)
            for step in rollout.history
        ],
        lacking=missing_versions(rollout, service.peer.machine.sessions),
    )


def _render_variant(value: str, arm: VariantStats) -> VariantInfo:
    bad_ends = arm.failed + arm.lost
    ends = arm.succeeded + bad_ends
    return VariantInfo(
        value,
        arm.succeeded,
        arm.failed,
        arm.lost,
        round(100 * bad_ends / ends, 2) if ends else None,
        round(arm.run_ms / arm.succeeded / 1000, 3) if arm.succeeded else None,
    )
