"""`/v1/configs`: creates, reads and deletes task configs.

The ETag of a config is its version. `If-Match` and `If-None-Match` work as in the key-value store. Out-of-range values
are rejected before anything is proposed.
"""

from quorate.api import namespaces as api
from quorate.api.namespaces import ConfigInfo, ConfigListInfo, ConfigRequest
from quorate.consensus.protocol.commands import DeleteConfig, PutConfig
from quorate.node.admission.errors import not_found
from quorate.node.http.request import HttpRequest
from quorate.node.http.resources.kv import expected_version, propose_conditional
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.validation import check_strategy
from quorate.scheduling.model.configs import TaskConfig, TaskConfigRecord


@route(api.LIST_CONFIGS)
async def list_configs(service: HttpService, _request: HttpRequest) -> ConfigListInfo:
    records = service.peer.machine.configs
    return ConfigListInfo([render_config(records[name]) for name in sorted(records)])


@route(api.GET_CONFIG)
async def get_config(service: HttpService, request: HttpRequest) -> ConfigInfo:
    return _render_current(service, request)


@route(api.PUT_CONFIG)
async def put_config(service: HttpService, request: HttpRequest, body: ConfigRequest) -> ConfigInfo:
    expect = expected_version(request)
    if body.strategy is not None:
        check_strategy(service, body.strategy)
    command = PutConfig(request.path_param, build_config(body), request.principal, expect)
    await propose_conditional(service, request, command)
    return _render_current(service, request)


@route(api.DELETE_CONFIG)
async def delete_config(service: HttpService, request: HttpRequest) -> None:
    await service.gateway.propose(DeleteConfig(request.path_param), request.timeout_s())


def render_config(record: TaskConfigRecord) -> ConfigInfo:
    config = record.config
    return ConfigInfo(
        name=record.name,
        version=record.version,
        strategy=config.strategy or None,
        mode=config.mode,
        max_parallel=config.max_parallel or None,
        timeout=config.timeout_ms / 1000 if config.timeout_ms else None,
        retries=config.retries,
        failure_tolerance=config.tolerance_percent,
        checkpoint_interval=config.checkpoint_interval_ms / 1000 if config.checkpoint_interval_ms else None,
        active=config.active,
        changed_at=format_hlc(record.changed_stamp),
        principal=record.principal,
    )


def _render_current(service: HttpService, request: HttpRequest) -> ConfigInfo:
    found = service.peer.machine.configs.get(request.path_param)
    if found is None:
        raise not_found("name", f"task config {request.path_param!r} not found")
    request.response_headers["ETag"] = f'"{found.version}"'
    return render_config(found)


def build_config(body: ConfigRequest) -> TaskConfig:
    return TaskConfig(
        strategy=body.strategy or "",
        mode=body.mode,
        max_parallel=body.max_parallel or 0,
        timeout_ms=round((body.timeout or 0) * 1000),
        retries=body.retries,
        tolerance_percent=body.failure_tolerance,
        checkpoint_interval_ms=round((body.checkpoint_interval or 0) * 1000),
        active=body.active,
    )
