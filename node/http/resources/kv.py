"""`/v1/kv`: the key-value store.

Invariant: the ETag of an entry is its version, and a version is never reused for another value. `If-Match: "7"` makes a
write conditional on version 7, and `If-None-Match: *` on the key being absent. Other forms are rejected.
"""

import re
from typing import Any, Final

import msgspec
from aiohttp import web

from quorate.api import kv as api
from quorate.api.kv import (
    CounterInfo,
    IncrementRequest,
    KeyValueInfo,
    KeyValueListInfo,
    KeyVersionInfo,
)
from quorate.consensus.fsm.records.kv import KvRecord
from quorate.consensus.protocol.commands import ChangeValue, Done
from quorate.node.admission.decode import MAX_DEPTH, check_depth, decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome, too_large
from quorate.node.handlers.effects import KEY_DESCRIPTION, KEY_PATTERN
from quorate.node.http.consistency import prepare_read
from quorate.node.http.coordination.owners import resolve_session
from quorate.node.http.pagination import (
    decode_name_cursor,
    encode_name_cursor,
    invalid_cursor,
    parse_limit,
)
from quorate.node.http.request import HttpRequest, make_idempotent, parse_namespace, parse_seconds
from quorate.node.http.route import route
from quorate.node.http.serialization import encode, format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.effects import DeleteValue, IncrementValue, PutValue
from quorate.scheduling.model.types import MAX_TOKEN

MAX_TTL_S: Final = 10 * 365 * 24 * 3600
_ETAG: Final = re.compile(r'"?([1-9]\d{0,15})"?', re.ASCII)
_PREFIX: Final = re.compile(r"[A-Za-z0-9_.:-]{0,200}", re.ASCII)


@route(api.GET)
async def get_value(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    namespace, key = parse_namespace(request), _parse_key(request)
    index, headers = await prepare_read(service, request, query.get("consistency"))
    found = service.peer.machine.kv.value(namespace, key)
    if found is None:
        raise ProblemError(404, "not_found", f"key {key!r} not found in namespace {namespace!r}", field="key")
    headers["ETag"] = f'"{found.version}"'
    return service.responses.json(encode(_render_entry(found)), index=index, headers=headers)


@route(api.LIST)
async def list_values(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    namespace, prefix = parse_namespace(request), query.get("prefix", "")
    if not _PREFIX.fullmatch(prefix):
        raise invalid_field("prefix", f"invalid prefix {prefix[:100]!r}; a key consists of {KEY_DESCRIPTION}")
    limit, after = parse_limit(query.get("limit")), _decode_cursor(query.get("cursor"))
    index, headers = await prepare_read(service, request, query.get("consistency"))
    found = service.peer.machine.kv.values(namespace, prefix, after, limit + 1)
    page = _render_page(service, found[:limit])
    cursor = encode_name_cursor(found[len(page) - 1].key) if len(found) > len(page) else None
    return service.responses.json(encode(KeyValueListInfo(page, cursor)), index=index, headers=headers)


@route(api.PUT)
async def put_value(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    namespace, key, expect = parse_namespace(request), _parse_key(request), expected_version(request)
    ttl_ms = round(parse_seconds(query.get("ttl", "0"), "ttl", 0, MAX_TTL_S) * 1_000)
    value = _normalize_value(await request.json_body(), service.peer.machine.limits.kv_value_bytes)
    session = await resolve_session(service, request, query["session"]) if "session" in query else ""
    change = PutValue(namespace, key, value, expect, ttl_ms, session)
    version = int((await _propose_change(service, request, change))[0])
    info = encode(KeyVersionInfo(namespace, key, version))
    return service.responses.json(info, index=service.peer.machine.index, headers={"ETag": f'"{version}"'})


@route(api.DELETE)
async def delete_value(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Delete a key. This also succeeds if the key does not exist."""
    namespace, key = parse_namespace(request), _parse_key(request)
    await _propose_change(service, request, DeleteValue(namespace, key, expected_version(request)))
    return service.responses.json(b"", status=204, index=service.peer.machine.index)


@route(api.INCREMENT)
async def increment(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Increment a counter, at most once per idempotency key."""
    namespace, key = parse_namespace(request), _parse_key(request)
    body = decode(await request.json_body(), IncrementRequest)
    version, number = await _propose_change(service, request, IncrementValue(namespace, key, body.delta))
    info = encode(CounterInfo(namespace, key, int(number), int(version)))
    return service.responses.json(info, index=service.peer.machine.index)


async def _propose_change(
    service: HttpService, request: HttpRequest, change: PutValue | DeleteValue | IncrementValue
) -> list[str]:
    outcome = await service.gateway.try_propose(
        make_idempotent(request, ChangeValue(change, request.principal)), request.timeout_s()
    )
    if not isinstance(outcome, Done):
        problem = problem_from_outcome(outcome)
        if problem.status == 412 and not isinstance(change, IncrementValue):
            problem.field = "If-None-Match" if change.expect == 0 else "If-Match"
        raise problem
    return outcome.value


def _parse_key(request: HttpRequest) -> str:
    if not KEY_PATTERN.fullmatch(request.path_param):
        raise invalid_field("key", f"invalid key: got {request.path_param[:100]!r}, expected {KEY_DESCRIPTION}")
    return request.path_param


def expected_version(request: HttpRequest) -> int | None:
    """Parse `If-Match` and `If-None-Match`. Return the version, 0 for "must not exist", or None for no condition."""
    headers = request.raw.headers
    match, none_match = headers.get("If-Match"), headers.get("If-None-Match")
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
        raise ProblemError(400, "bad_request", f"the body is not JSON: {error}", field="value") from None
    check_depth(value, MAX_DEPTH, "value")
    encoded = encode(value)
    if len(encoded) > limit:
        detail = (
            f"the value is too large: got {len(encoded):,} bytes, expected at most {limit:,}; store the "
            "data elsewhere and pass a reference"
        )
        raise too_large("value", detail)
    return encoded


def _render_page(service: HttpService, found: list[KvRecord]) -> list[KeyValueInfo]:
    """Render as many key-value entries as fit in the page's byte limit, but at least one."""
    page: list[KeyValueInfo] = []
    size = 0
    for value in found:
        size += value.size
        if page and size > service.settings.limits.page_bytes:
            break
        page.append(_render_entry(value))
    return page


def _render_entry(value: KvRecord) -> KeyValueInfo:
    return KeyValueInfo(
        value.namespace,
        value.key,
        msgspec.Raw(value.value),
        value.version,
        format_hlc(value.stamp),
        value.task or None,
        value.principal,
    )


def _decode_cursor(cursor: str | None) -> str:
    key = decode_name_cursor(cursor)
    if key and not KEY_PATTERN.fullmatch(key):
        raise invalid_cursor()
    return key
