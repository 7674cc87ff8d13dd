"""`/v1/kv`: the key-value store.

Invariant: the ETag of an entry is its version, and a version is never reused for another value. `If-Match: "7"` makes a
write conditional on version 7, and `If-None-Match: *` on the key being absent. Other forms are rejected.
"""

import re
from typing import Any, Final

import msgspec

from quorate.api import kv as api
from quorate.api.kv import (
    CounterInfo,
    IncrementRequest,
    KeyValueInfo,
    KeyValueListInfo,
    KeyVersionInfo,
    PutValueQuery,
)
from quorate.api.parameters import NamespaceQuery, NamespaceReadQuery, PrefixQuery
from quorate.consensus.fsm.records.kv import KvRecord
from quorate.consensus.protocol.commands import ChangeValue, Command
from quorate.node.admission.depth import encode_within_depth
from quorate.node.admission.errors import ProblemError, bad_request, invalid_field, not_found, too_large
from quorate.node.http.coordination.owners import authorize_session
from quorate.node.http.parameters import decode_name_cursor, encode_name_cursor, fit_page, invalid_cursor
from quorate.node.http.request import HttpRequest, make_idempotent
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.effects import KEY_DESCRIPTION, KEY_PATTERN, DeleteValue, IncrementValue, PutValue
from quorate.scheduling.model.types import MAX_TOKEN

_ETAG: Final = re.compile(r'"?([1-9]\d{0,15})"?', re.ASCII)
_PREFIX: Final = re.compile(r"[A-Za-z0-9_.:-]{0,200}", re.ASCII)


@route(api.GET)
async def get_value(service: HttpService, request: HttpRequest, query: NamespaceReadQuery) -> KeyValueInfo:
    namespace = query.namespace
    key = request.path_param
    found = service.peer.machine.kv.value(namespace, key)
    if found is None:
        raise not_found("key", f"key {key!r} not found in namespace {namespace!r}")
    request.response_headers["ETag"] = f'"{found.version}"'
    return _render_entry(found)


@route(api.LIST)
async def list_values(service: HttpService, _request: HttpRequest, query: PrefixQuery) -> KeyValueListInfo:
    namespace = query.namespace
    prefix = query.prefix
    if not _PREFIX.fullmatch(prefix):
        raise invalid_field("prefix", f"invalid prefix {prefix[:100]!r}; a key consists of {KEY_DESCRIPTION}")
    limit = query.limit
    after = decode_name_cursor(query.cursor)
    if after and not KEY_PATTERN.fullmatch(after):
        raise invalid_cursor()
    found = service.peer.machine.kv.values(namespace, prefix, after, limit + 1)
    page = fit_page(found[:limit], lambda entry: entry.size, service.settings.limits.page_bytes)
    cursor = encode_name_cursor(page[-1].key) if len(found) > len(page) else None
    return KeyValueListInfo([_render_entry(entry) for entry in page], cursor)


@route(api.PUT)
async def put_value(service: HttpService, request: HttpRequest, query: PutValueQuery) -> KeyVersionInfo:
    namespace = query.namespace
    key = request.path_param
    expect = expected_version(request)
    ttl_ms = round(query.ttl * 1_000)
    value = _normalize_value(await request.json_body(), service.peer.machine.limits.kv_value_bytes)
    session = await authorize_session(service, request, query.session) if query.session else ""
    change = PutValue(namespace, key, value, expect, ttl_ms, session)
    version = int((await _propose_change(service, request, change))[0])
    request.response_headers["ETag"] = f'"{version}"'
    return KeyVersionInfo(namespace, key, version)


@route(api.DELETE)
async def delete_value(service: HttpService, request: HttpRequest, query: NamespaceQuery) -> None:
    """Delete a key. This also succeeds if the key does not exist."""
    namespace = query.namespace
    key = request.path_param
    await _propose_change(service, request, DeleteValue(namespace, key, expected_version(request)))


@route(api.INCREMENT)
async def increment(
    service: HttpService, request: HttpRequest, query: NamespaceQuery, body: IncrementRequest
) -> CounterInfo:
    """Increment a counter, at most once per idempotency key."""
    namespace = query.namespace
    key = request.path_param
    version, number = await _propose_change(service, request, IncrementValue(namespace, key, body.delta))
    return CounterInfo(namespace, key, int(number), int(version))


async def _propose_change(
    service: HttpService, request: HttpRequest, change: PutValue | DeleteValue | IncrementValue
) -> list[str]:
    return await propose_conditional(service, request, make_idempotent(request, ChangeValue(change, request.principal)))


async def propose_conditional(service: HttpService, request: HttpRequest, command: Command) -> list[str]:
    """Propose a command. If the condition that `expected_version` returned is false, the error names its header."""
    try:
        return await service.gateway.propose(command, request.timeout_s())
    except ProblemError as problem:
        if problem.status == 412:
            problem.field = "If-None-Match" if "If-None-Match" in request.headers else "If-Match"
        raise


def expected_version(request: HttpRequest) -> int | None:
    """Parse `If-Match` and `If-None-Match`. Return the version, 0 for "must not exist", or None for no condition."""
    headers = request.headers
    match = headers.get("If-Match")
    none_match = headers.get("If-None-Match")
    if none_match is not None:
        if none_match.strip() != "*" or match is not None:
            raise invalid_field("If-None-Match", "If-None-Match supports only `*` and cannot be combined with If-Match")
        return 0
    if match is None:
        return None
    tag = _ETAG.fullmatch(match.strip())
    if tag is None or int(tag[1]) > MAX_TOKEN:
        raise invalid_field(
            "If-Match",
            f'invalid If-Match header: got {match[:40]!r}, expected a single version as an ETag, such as "7"',
        )
    return int(tag[1])


def _normalize_value(body: bytes, limit: int) -> bytes:
    try:
        value: Any = msgspec.json.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise bad_request(f"the body is not JSON: {error}", "value") from None
    encoded = encode_within_depth(value, "value")
    if len(encoded) > limit:
        detail = (
            f"the value is too large: got {len(encoded):,} bytes, expected at most {limit:,}; pass large "
            "data as an argument or a result of a task"
        )
        raise too_large("value", detail)
    return encoded


def _render_entry(entry: KvRecord) -> KeyValueInfo:
    value = msgspec.Raw(entry.value)
    at = format_hlc(entry.stamp)
    return copy_fields(KeyValueInfo, entry, value=value, at=at, task=entry.task or None)
