"""`/openapi.json`: the OpenAPI document, generated from the declarations in `quorate.api`."""

import inspect
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec
from aiohttp import web

from quorate.api import cluster as api
from quorate.api import credentials
from quorate.api.endpoint import ANY_PERMISSION, BINARY, JSON, NDJSON, SSE, Endpoint, ResponseVariant, RetrySafety
from quorate.api.events import EventId, GapInfo
from quorate.api.reconciliation import OutboxEntryInfo
from quorate.api.tasks import DOWNLOAD_BLOB
from quorate.api.types import (
    ProblemInfo,
)
from quorate.node.http.parameters import json_schema, query_fields
from quorate.node.http.request import MAX_TIMEOUT_S, MIN_TIMEOUT_S, HttpRequest
from quorate.node.http.response import PROBLEM_JSON
from quorate.node.http.route import ROUTES, route
from quorate.node.http.service import HttpService

VERSION: Final = "3.1.0"
REF: Final = "#/components/schemas/{name}"


def _header(description: str, **schema: object) -> dict[str, Any]:
    """Return the schema of a header, which is a string unless `schema` gives another type."""
    return {"type": "string", "description": description, **schema}


_HEADERS: Final = {
    "If-Match": _header(
        "Apply the change only if the current version has this ETag.", pattern=r'^"?[1-9][0-9]{0,15}"?$'
    ),
    "If-None-Match": _header("Apply the change only if the resource does not exist.", enum=["*"]),
    "Idempotency-Key": _header(
        "A request that repeats this key gets the original response. Task n of a batch gets the key `<key>/n`.",
        minLength=1,
        maxLength=200,
    ),
    "Prefer": _header("`wait=30` waits up to 30 seconds for completion (RFC 7240)."),
    "Quorate-Join-Token": _header("A join token for workers."),
    "Quorate-Timeout": _header(
        "Request timeout in seconds. Defaults to 10 plus the time that the request asks to wait for completion.",
        type="number",
        minimum=MIN_TIMEOUT_S,
        maximum=MAX_TIMEOUT_S,
    ),
    "Quorate-Blobs": _header(
        "Whether the response includes a large result, or gives the size and path of its blobs.",
        enum=["include", "link"],
        default="include",
    ),
    "Quorate-Shard": _header(
        "Provisional. In a sharded cluster, the shard of an operation that names no namespace, task or session."
    ),
    "Quorate-Cluster": _header("Name of the expected cluster. A peer of another cluster responds with status 421."),
    "traceparent": _header("W3C trace context."),
    "Last-Event-ID": _header("Resume after this event ID.", pattern=json_schema(EventId)["pattern"]),
}
_RESPONSE_HEADERS: Final = {
    "Quorate-Peer": _header("ID of the peer that responded."),
    "Quorate-Members": _header("Version of the member list.", type="integer"),
    "Quorate-Island": _header(
        "Provisional. Comma-separated peers on this side of a network partition. Sent only without a quorum."
    ),
    "Quorate-Shard": _header("Provisional. The shard that served the request, in a sharded cluster."),
    "Quorate-Shard-Map": _header("Provisional. Version of the contacted peer's shard map."),
    "Quorate-Leader": _header("The leader of the shard that served the request, if known."),
    "Quorate-Preferred-Peer": _header(
        "ID of the leader, if it is another peer in the same region. It accepts tasks at a lower cost."
    ),
    "Quorate-Forwarded-By": _header("Provisional. The peer that forwarded the request to another shard."),
    "Quorate-Peer-Key": _header("Hash of the key that identifies a peer without TLS."),
    "Quorate-Shard-Group": _header("Provisional. The Raft group of the shard that a peer asked about."),
    "Quorate-Index": _header("Log index of the state that the response reflects.", type="integer"),
    "Quorate-Event-ID": _header("The ID after which to resume a stream that has delivered no event yet."),
    "Quorate-Stale-Seconds": _header(
        "Age of the state in a stale read, in seconds. `inf` if the peer cannot tell.",
        pattern=r"^([0-9]+\.[0-9]+|inf)$",
    ),
    "Preference-Applied": _header("The `wait` preference that the server applied."),
    "Idempotent-Replayed": _header(
        "Present if an earlier request with the same key created the resource.", enum=["true"]
    ),
    "Location": _header("Path of the new resource. A batch of tasks has none."),
    "ETag": _header("Version of the resource, for use in `If-Match`."),
    "Content-Disposition": _header("Suggested file name."),
    "Upgrade": _header("The protocol to which the connection switches.", enum=["websocket"]),
    "Sec-WebSocket-Accept": _header("Confirms the WebSocket handshake (RFC 6455)."),
    "Retry-After": _header("Seconds to wait before retrying.", type="integer"),
    "WWW-Authenticate": _header("The accepted authentication scheme."),
}
_COMMON_RESPONSE_HEADERS: Final = (
    "Quorate-Peer",
    "Quorate-Members",
    "Quorate-Island",
    "Quorate-Shard",
    "Quorate-Shard-Map",
    "Quorate-Leader",
    "Quorate-Forwarded-By",
)
_PROVISIONAL_PATHS: Final = (
    "/v1/barriers",
    "/v1/breakers",
    "/v1/channel",
    "/v1/configs",
    "/v1/conflicts",
    "/v1/kv",
    "/v1/namespaces",
    "/v1/outbox",
    "/v1/reconciliations",
    "/v1/rollouts",
    "/v1/shards",
    "/v1/votes",
)
_ERRORS: Final = {
    400: "The request is invalid",
    401: "The credentials are missing or invalid",
    403: "The principal lacks a permission, or the request is a cross-origin browser request",
    404: "A resource that the request refers to does not exist",
    408: "The request did not arrive in time",
    409: "The request conflicts with the current state",
    410: "No peer has a copy of the value any more",
    412: "The `If-Match` or `If-None-Match` condition is false",
    413: "The request exceeds a size limit",
    415: "The media type, charset or encoding of the body is not supported",
    417: "The `Expect` header is not supported",
    421: "The `Host` header does not name this peer, or `Quorate-Cluster` does not name its cluster",
    422: "The idempotency key was already used for a different request",
    429: "A quota or a limit of the peer or cluster was reached",
    431: "The request headers are too large",
    500: "Internal error; the outcome is unknown",
    503: "The peer cannot serve the request, for example because it has no quorum; the request had no effect",
    504: "The request timed out; the outcome is unknown",
}
_ERROR_HEADERS: Final = {
    401: ("WWW-Authenticate",),
    404: ("Quorate-Stale-Seconds",),
    **dict.fromkeys((429, 503, 504), ("Retry-After",)),
}

_ATTRIBUTE: Final = re.compile(r"^    (\w+): (.*(?:\n        .*)*)", re.MULTILINE)


@route(api.OPENAPI)
async def get_openapi(service: HttpService, _request: HttpRequest) -> web.StreamResponse:
    return service.responses.build(build_document(service.peer.cluster))


@lru_cache(maxsize=4)
def build_document(cluster: str) -> bytes:
    """Return the OpenAPI document of the named cluster as JSON."""
    types: set[type] = {ProblemInfo}
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in sorted((entry.endpoint for entry in ROUTES), key=lambda endpoint: endpoint.path):
        types.update(endpoint.requests, *(variant.types for variant in _variants(endpoint)))
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint)
    _, schemas = msgspec.json.schema_components(sorted(types, key=lambda kind: kind.__name__), ref_template=REF)
    for schema in schemas.values():
        _describe_properties(schema)
    document = {
        "openapi": VERSION,
        "info": {
            "title": f"Quorate cluster {cluster}",
            "version": "1",
            "description": "Every peer serves the whole API. Errors follow RFC 9457, and their `outcome` field states "
            "whether the request was rejected or may have been applied.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {f"Error{status}": _error(status) for status in _ERRORS},
            "headers": {name: _describe_schema(schema) for name, schema in _RESPONSE_HEADERS.items()},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{}, {"token": []}],
    }
    return msgspec.json.encode(document)


def _describe_properties(schema: dict[str, Any]) -> None:
    """Move the `Attributes` section of a struct's docstring to the descriptions of its properties."""
    schema["description"], attributes = _parse_attributes(schema.get("description", ""))
    for name, text in attributes.items():
        # `kind` has other names in JSON, and a Python keyword such as `from` has no trailing underscore there.
        names = (name, "type", "$quorate") if name == "kind" else (name.removesuffix("_"),)
        schema["properties"][next(filter(schema["properties"].__contains__, names))]["description"] = text


def _parse_attributes(docstring: str) -> tuple[str, dict[str, str]]:
    """Return the text before the `Attributes` section, and the description of each attribute."""
    summary, _, section = inspect.cleandoc(docstring).partition("\n\nAttributes:\n")
    return summary, {name: " ".join(text.split()) for name, text in _ATTRIBUTE.findall(section)}


def _variants(endpoint: Endpoint[Any]) -> list[ResponseVariant]:
    """Return every response of the endpoint that is not an error problem."""
    types = () if endpoint.response is bytes else (endpoint.response, *endpoint.other_responses)
    variants = [ResponseVariant(endpoint.status, endpoint.content_type, "Success", types), *endpoint.variants]
    if endpoint.may_be_pending:
        variants.append(ResponseVariant(202, JSON, "Still waiting; repeat the request to continue waiting", types))
    if endpoint.has_parameter("accept") and endpoint.requests:
        description = "With `accept=local` and no quorum: the tasks are stored only in this peer's outbox"
        variants.append(ResponseVariant(202, JSON, description, (OutboxEntryInfo,)))
    return variants


def _error_statuses(endpoint: Endpoint[Any]) -> set[int]:
    statuses = {400, 403, 408, 421, 429, 431, 500, 503}
    if not endpoint.public or endpoint.has_parameter("verbose"):
        statuses.add(401)
    if "{" in endpoint.path or endpoint.has_parameter("reconciliation") or endpoint is credentials.AUTHORITIES:
        statuses.add(404)
    if endpoint.retry is not RetrySafety.READ_ONLY:
        # The state machine may reject the command, or not apply it in time.
        statuses |= {404, 409, 413, 504}
    if endpoint.requests or endpoint.accepts_any_json:
        statuses |= {413, 415, 417}
    if endpoint is DOWNLOAD_BLOB:
        statuses |= {410, 504}
    if "If-Match" in endpoint.headers:
        statuses.add(412)
    if "Idempotency-Key" in endpoint.headers:
        statuses.add(422)
    return statuses


def _schema(types: Sequence[type]) -> dict[str, Any]:
    refs = [{"$ref": REF.format(name=kind.__name__)} for kind in types]
    if len(refs) > 1:
        return {"anyOf": refs}
    return refs[0] if refs else {}


def _body_schema(variant: ResponseVariant) -> dict[str, Any]:
    """Return the schema of a response body. For NDJSON, it describes each line."""
    if variant.content_type == SSE:
        names = ", ".join(kind.__name__ for kind in variant.types)
        return {"type": "string", "description": f"Server-sent events whose `data` is one of {names}."}
    if variant.content_type not in (JSON, NDJSON):
        return {"type": "string", "contentMediaType": variant.content_type}
    if GapInfo in variant.types:  # Each line of an event stream also has the ID and name of its server-sent event.
        envelope = {"id": {"type": "string"}, "event": {"type": "string"}}
        return {**_schema(variant.types), "type": "object", "properties": envelope, "required": list(envelope)}
    return _schema(variant.types)


def _headers(*names: str) -> dict[str, Any]:
    return {name: {"$ref": f"#/components/headers/{name}"} for name in (*_COMMON_RESPONSE_HEADERS, *names)}


def _error(status: int) -> dict[str, Any]:
    return {
        "description": _ERRORS[status],
        "headers": _headers(*_ERROR_HEADERS.get(status, ())),
        "content": {PROBLEM_JSON: {"schema": _schema([ProblemInfo])}},
    }


def _parameter(name: str, location: str, schema: dict[str, Any], *, required: bool = False) -> dict[str, Any]:
    flag = {"allowEmptyValue": True} if schema["type"] == "boolean" else {}
    return {"name": name, "in": location, "required": required, **_describe_schema(schema), **flag}


def _describe_schema(schema: dict[str, Any]) -> dict[str, Any]:
    return {"description": schema["description"], "schema": schema}


def _parameters(endpoint: Endpoint[Any]) -> Iterator[dict[str, Any]]:
    descriptions: dict[str, str] = {}
    for kind in reversed(endpoint.query.__mro__):
        descriptions |= _parse_attributes(kind.__doc__ or "")[1]
    for name, field in query_fields(endpoint.query).items():
        default = {} if field.required or field.default in (None, "") else {"default": field.default}
        schema = {**json_schema(field.type), **default, "description": descriptions[name]}
        yield _parameter(name, "query", schema, required=field.required)
    for name in endpoint.headers if endpoint.public else (*endpoint.headers, "Quorate-Cluster", "Quorate-Shard"):
        yield _parameter(name, "header", _HEADERS[name])
    for name, kind, description in endpoint.path_parameters:
        yield _parameter(name, "path", {**json_schema(kind), "description": description}, required=True)


def _describe_access(endpoint: Endpoint[Any]) -> str:
    if endpoint.public:
        exception = ", unless `verbose` is set" if endpoint.has_parameter("verbose") else ""
        return f"Requires no authentication{exception}."
    if endpoint.permission == ANY_PERMISSION:
        return "Available to every principal, whatever its permissions."
    scope = "" if endpoint.namespaced else " for all namespaces"
    return f"Requires the `{endpoint.permission}` permission{scope}."


def _operation(endpoint: Endpoint[Any]) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": endpoint.name,
        "summary": endpoint.summary,
        "description": _describe_access(endpoint),
        "parameters": list(_parameters(endpoint)),
        "responses": _responses(endpoint),
    }
    if endpoint.path.startswith(_PROVISIONAL_PATHS):
        operation["description"] += " This operation is provisional, and may change in any minor release."
        operation["x-provisional"] = True
    if endpoint.requests or endpoint.accepts_any_json:
        content = {JSON: {"schema": _schema(endpoint.requests)}}
        if endpoint.accepts_binary:
            content[BINARY] = {"schema": {"type": "string", "format": "binary", "minLength": 1}}
        if endpoint.accepts_stream:
            content[NDJSON] = {"schema": _schema(endpoint.requests[:1])}
        operation["requestBody"] = {"required": endpoint.body_required, "content": content}
    return operation


def _responses(endpoint: Endpoint[Any]) -> dict[str, Any]:
    """Describe every status that the endpoint can return. There is no `default`, so that tests notice a missing one."""
    headers = ["Quorate-Index", *endpoint.response_headers]
    if endpoint.has_parameter("consistency"):
        headers.append("Quorate-Stale-Seconds")
    if "Prefer" in endpoint.headers:
        headers.append("Preference-Applied")
    errors = _error_statuses(endpoint)
    responses: dict[int, dict[str, Any]] = {}
    for variant in _variants(endpoint):
        if variant.status not in responses and variant.status not in errors:
            responses[variant.status] = {"description": variant.description, "headers": _headers(*headers)}
        else:
            response = responses.get(variant.status) or _error(variant.status)
            responses[variant.status] = {**response, "description": f"{response['description']}. {variant.description}"}
        if variant.status not in (101, 204) and endpoint.method != "HEAD":
            content = responses[variant.status].setdefault("content", {})
            content[variant.content_type] = {"schema": _body_schema(variant)}
    for status in errors - responses.keys():
        if endpoint.method == "HEAD":
            responses[status] = {name: value for name, value in _error(status).items() if name != "content"}
        else:
            responses[status] = {"$ref": f"#/components/responses/Error{status}"}
    return {str(status): responses[status] for status in sorted(responses)}
