"""`/v1/configs`: named configurations.

Law: the entity tag of a configuration is its version; `If-Match` and `If-None-Match` as for values. Values out of range
are refused by name and range before anything is asked of the log.
"""

from collections.abc import Sequence

import msgspec
from aiohttp import web

from quorate.consensus.protocol.commands import DeleteConfig, Done, PutConfig
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.request import HttpRequest
from quorate.node.http.resources.kv import expected_version
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.node.http.tasks.validation import check_strategy
from quorate.node.wire.config_model import ConfigInfo, ConfigListInfo, ConfigRequest, build_config
from quorate.node.wire.names import Identifier
from quorate.scheduling.model.configs import TaskConfigRecord


async def list_configs(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    records = service.peer.machine.configs
    told = ConfigListInfo([render_config(records[name]) for name in sorted(records)])
    return service.responses.json(encode(told), index=index, headers=headers)


async def get_config(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    _check_name(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    return _respond(service, _find(service, call), index, headers)


async def put_config(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    _check_name(call)
    expect = expected_version(call)
    asked = decode(await call.json_body(), ConfigRequest)
    if asked.strategy is not None:
        check_strategy(service, asked.strategy)
    command = PutConfig(call.path_param, build_config(asked), call.principal, expect)
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        problem = problem_from_outcome(outcome)
        if problem.status == 412:
            problem.field = "If-None-Match" if expect == 0 else "If-Match"
        raise problem
    return _respond(service, _find(service, call), service.peer.machine.index, {})


async def delete_config(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    _check_name(call)
    index = await service.gateway.propose(DeleteConfig(call.path_param), call.timeout_s())
    return service.responses.json(b"", status=204, index=index)


async def refresh_configs(service: HttpService, names: Sequence[str | None], timeout_s: float) -> None:
    """A name that this replica does not know may only not have come here yet."""
    known = service.peer.machine.configs
    if any(name is not None and name not in known for name in names):
        await service.gateway.read_index(timeout_s)


def render_config(record: TaskConfigRecord) -> ConfigInfo:
    says = record.config
    return ConfigInfo(
        name=record.name,
        version=record.version,
        strategy=says.strategy or None,
        mode=says.mode,
        max_parallel=says.max_parallel or None,
        timeout=says.timeout_ms / 1000 if says.timeout_ms else None,
        retries=says.retries,
        failure_tolerance=says.tolerance_percent,
        checkpoint_interval=says.checkpoint_interval_ms / 1000 if says.checkpoint_interval_ms else None,
        active=says.active,
        changed_at=format_hlc(record.changed_stamp),
        principal=record.principal,
    )


def _respond(service: HttpService, record: TaskConfigRecord, index: int, headers: dict[str, str]) -> web.Response:
    headers["ETag"] = f'"{record.version}"'
    return service.responses.json(encode(render_config(record)), index=index, headers=headers)


def _find(service: HttpService, call: HttpRequest) -> TaskConfigRecord:
    found = service.peer.machine.configs.get(call.path_param)
    if found is None:
        raise ProblemError(404, "not_found", f"there is no configuration {call.path_param!r}", field="name")
    return found


def _check_name(call: HttpRequest) -> None:
    try:
        msgspec.convert(call.path_param, Identifier)
    except msgspec.ValidationError:
        raise invalid_field(
            "name", f"got {call.path_param[:100]!r}, which cannot be the name of a configuration"
        ) from None
