"""`/openapi.json`: the OpenAPI document, generated from the declarations in `quorate.api`."""

import inspect
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, get_args

import msgspec
from aiohttp import web

from quorate.api import cluster as api
from quorate.api import join_tokens
from quorate.api.endpoint import ANY_PERMISSION, JSON, NDJSON, SSE, Endpoint, ResponseVariant, RetrySafety
from quorate.api.events import GapInfo
from quorate.api.logs import DEFAULT_PEER_TIMEOUT_S, MAX_NUMBER, MAX_TAIL, PEER_TIMEOUT_RANGE_S
from quorate.api.outbox import OutboxEntryInfo
from quorate.api.pauses import PauseScope
from quorate.api.reconciliation import ReconciliationPhase
from quorate.api.types import (
    DEFAULT_PAGE_SIZE,
    MAX_PAGE_SIZE,
    MAX_WAIT_S,
    ErrorName,
    HandlerName,
    Identifier,
    PrimitiveName,
    ProblemInfo,
    ScheduleName,
    SearchText,
    SessionId,
    UlidString,
)
from quorate.consensus.fsm.records.conflicts import Phase
from quorate.node.handlers.effects import KEY_PATTERN
from quorate.node.http.request import MAX_TIMEOUT_S, MIN_TIMEOUT_S, HttpRequest
from quorate.node.http.resources.kv import MAX_TTL_S
from quorate.node.http.resources.schedules import MAX_OCCURRENCES
from quorate.node.http.response import PROBLEM_JSON
from quorate.node.http.route import ROUTES, route
from quorate.node.http.service import HttpService
from quorate.scheduling.model.journal import SIGNAL_NAME_PATTERN
from quorate.scheduling.model.task import State

VERSION: Final = "3.1.0"
REF: Final = "#/components/schemas/{name}"
_EVENT_ID: Final = r"^[0-9]{1,19}\.[0-9]{1,9}$"
_QUERY: Final[dict[str, dict[str, Any]]] = {
    "namespace": {**msgspec.json.schema(Identifier), "description": "Namespace name."},
    "queue": {**msgspec.json.schema(Identifier), "description": "Queue name."},
    "handler": {**msgspec.json.schema(HandlerName), "description": "Handler name."},
    "state": {"type": "string", "enum": list(State), "description": "Task state."},
    "peer": {"type": "string", "description": "Peer ID."},
    "newer_in": {"type": "string", "description": "A shard with newer records, which the peer should read."},
    "reconciliation": {"type": "integer", "minimum": 0, "description": "Reconciliation number."},
    "task": {"type": "string", "description": "Task ID."},
    "phase": {
        "type": "string",
        "enum": list(get_args(ReconciliationPhase)),
        "description": "Phase of the reconciliation.",
    },
    "label": {"type": "string", "description": "Required labels, as comma-separated name=value pairs."},
    "schedule": {**msgspec.json.schema(ScheduleName), "description": "Schedule, as namespace/name."},
    "parent": {**msgspec.json.schema(UlidString), "description": "Match only the children of this task."},
    "root": {**msgspec.json.schema(UlidString), "description": "Match only tasks that have this task as their root."},
    "reason": {
        "type": "string",
        "description": "Match only tasks that are in their current state for this reason, such as `quota`.",
    },
    "error": {**msgspec.json.schema(ErrorName), "description": "Match only tasks whose latest error has this type."},
    "search": {
        **msgspec.json.schema(SearchText),
        "description": "Case-sensitive text in the handler name, key, latest error or first 16 KiB of the arguments.",
    },
    "submitted_before": {
        "type": "string",
        "format": "date-time",
        "description": "Match only tasks submitted before this time.",
    },
    "submitted_after": {
        "type": "string",
        "format": "date-time",
        "description": "Match only tasks submitted after this time.",
    },
    "ended_before": {
        "type": "string",
        "format": "date-time",
        "description": "Match only tasks that finished before this time.",
    },
    "ended_after": {
        "type": "string",
        "format": "date-time",
        "description": "Match only tasks that finished after this time.",
    },
    "all_namespaces": {
        "type": "boolean",
        "default": False,
        "description": "List all namespaces, sorted by namespace and name. It cannot be combined with `namespace`.",
    },
    "format": {"type": "string", "enum": ["json", "mermaid"], "default": "json", "description": "Output format."},
    "n": {
        "type": "integer",
        "minimum": 1,
        "maximum": MAX_OCCURRENCES,
        "default": 10,
        "description": "Number of upcoming run times of the schedule to return.",
    },
    "kind": {"type": "string", "enum": list(get_args(PauseScope)), "description": "Kind of paused object."},
    "name": {
        "type": "string",
        "description": "Name of the paused or watched object. A queue is written as namespace/queue.",
    },
    "primitive": {
        "type": "string",
        "description": "Watch this kind of object instead of tasks, such as `lock`, `election` or `value`.",
    },
    "accept": {
        "type": "string",
        "enum": ["cluster", "local"],
        "default": "cluster",
        "description": "With `local`, a peer without quorum stores the tasks in its outbox and responds with 202.",
    },
    "ttl": {
        "type": "number",
        "minimum": 0,
        "maximum": MAX_TTL_S,
        "description": "Seconds until the key expires. 0 means never.",
    },
    "session": {**msgspec.json.schema(SessionId), "description": "Delete the key when this session ends."},
    "limit": {
        "type": "integer",
        "minimum": 1,
        "maximum": MAX_PAGE_SIZE,
        "default": DEFAULT_PAGE_SIZE,
        "description": "Maximum number of items per page.",
    },
    "window": {
        "type": "string",
        "enum": ["5m", "1h", "24h"],
        "default": "5m",
        "description": "The period to report, which is divided into 60 intervals.",
    },
    "prefix": {"type": "string", "description": "Return only keys or names with this prefix."},
    "cursor": {"type": "string", "description": "Cursor returned with the previous page."},
    "consistency": {
        "type": "string",
        "enum": ["linearizable", "stale"],
        "default": "linearizable",
        "description": "`stale` reads the local replica without quorum and reports its age in a header.",
    },
    "wait": {"type": "number", "minimum": 0, "maximum": MAX_WAIT_S, "description": "Seconds to wait for completion."},
    "after": {"type": "string", "pattern": _EVENT_ID, "description": "Resume after this event ID."},
    "attempt": {"type": "integer", "minimum": 1, "maximum": MAX_NUMBER, "description": "Return only this attempt."},
    "after_line": {
        "type": "integer",
        "minimum": 0,
        "maximum": MAX_NUMBER,
        "description": "Return only lines with a higher number. Requires `attempt`.",
    },
    "tail": {
        "type": "integer",
        "minimum": 0,
        "maximum": MAX_TAIL,
        "description": "Return at most this many lines from the end of each attempt, instead of its first lines.",
    },
    "peer_timeout": {
        "type": "number",
        "minimum": PEER_TIMEOUT_RANGE_S[0],
        "maximum": PEER_TIMEOUT_RANGE_S[1],
        "default": DEFAULT_PEER_TIMEOUT_S,
        "description": "Seconds to wait for the peer that ran an attempt before reporting it as unreachable.",
    },
    "verbose": {"type": "boolean", "default": False, "description": "List the result of every readiness check."},
    "counts": {"type": "boolean", "default": False, "description": "Also count the matching tasks by state."},
    "local": {"type": "boolean", "default": False, "description": "Do not contact other shards."},
    "exclude": {"type": "string", "description": "Name of a readiness check to ignore."},
}
_QUERY_OVERRIDES: Final[dict[tuple[str, str], dict[str, Any]]] = {
    ("session_open", "namespace"): {
        **msgspec.json.schema(Identifier),
        "description": "In a sharded cluster, a namespace of the shard in which the session can hold locks.",
    },
    ("get", "consistency"): {
        **_QUERY["consistency"],
        "enum": ["linearizable", "stale", "final"],
        "description": (
            f"{_QUERY['consistency']['description']} `final` is linearizable, except that a peer that is following the "
            "leader reports a succeeded task without asking the leader."
        ),
    },
    ("schedules", "limit"): {
        "type": "integer",
        "minimum": 1,
        "maximum": MAX_PAGE_SIZE,
        "description": "Maximum number of schedules per page. By default, all schedules are returned.",
    },
    ("conflicts", "phase"): {
        "type": "string",
        "enum": ["open", *get_args(Phase)],
        "description": "Phase of the conflict.",
    },
}
"""Query parameters that have another meaning in one operation, by operation and parameter name."""
_REQUIRED_QUERY: Final = frozenset({("resume", "kind")})
_HEADERS: Final[dict[str, dict[str, Any]]] = {
    "If-Match": {
        "type": "string",
        "pattern": r'^"?[1-9][0-9]{0,15}"?$',
        "description": "Apply the change only if the current version has this ETag.",
    },
    "If-None-Match": {
        "type": "string",
        "enum": ["*"],
        "description": "Apply the change only if the resource does not exist.",
    },
    "Idempotency-Key": {
        "type": "string",
        "minLength": 1,
        "maxLength": 200,
        "description": (
            "A request that repeats this key gets the original response. Task n of a batch gets the key `<key>/n`."
        ),
    },
    "Prefer": {"type": "string", "description": "`wait=30` waits up to 30 seconds for completion (RFC 7240)."},
    "Quorate-Timeout": {
        "type": "number",
        "minimum": MIN_TIMEOUT_S,
        "maximum": MAX_TIMEOUT_S,
        "description": (
            "Request timeout in seconds. Defaults to 10 plus the time that the request asks to wait for completion."
        ),
    },
    "Quorate-Shard": {
        "type": "string",
        "description": "In a sharded cluster, the shard of an operation that names no namespace, task or session.",
    },
    "traceparent": {"type": "string", "description": "W3C trace context."},
    "Last-Event-ID": {"type": "string", "pattern": _EVENT_ID, "description": "Resume after this event ID."},
}
_RESPONSE_HEADERS: Final[dict[str, dict[str, Any]]] = {
    "Quorate-Peer": {"type": "string", "description": "ID of the peer that responded."},
    "Quorate-Members": {"type": "integer", "description": "Version of the member list."},
    "Quorate-Island": {
        "type": "string",
        "description": "Comma-separated peers on this side of a network partition. Sent only without a quorum.",
    },
    "Quorate-Shard": {"type": "string", "description": "The shard that served the request, in a sharded cluster."},
    "Quorate-Shard-Map": {"type": "string", "description": "Version of the contacted peer's shard map."},
    "Quorate-Leader": {"type": "string", "description": "The leader of the shard that served the request, if known."},
    "Quorate-Preferred-Peer": {
        "type": "string",
        "description": "ID of the leader, if it is another peer in the same region. It accepts tasks at a lower cost.",
    },
    "Quorate-Forwarded-By": {"type": "string", "description": "The peer that forwarded the request to another shard."},
    "Quorate-Peer-Key": {"type": "string", "description": "Hash of the key that identifies a peer without TLS."},
    "Quorate-Shard-Group": {"type": "string", "description": "The Raft group of the shard that a peer asked about."},
    "Quorate-Index": {"type": "integer", "description": "Log index of the state that the response reflects."},
    "Quorate-Stale-Seconds": {
        "type": "string",
        "pattern": r"^([0-9]+\.[0-9]+|inf)$",
        "description": "Age of the state in a stale read, in seconds. `inf` if the peer cannot tell.",
    },
    "Preference-Applied": {"type": "string", "description": "The `wait` preference that the server applied."},
    "Idempotent-Replayed": {
        "type": "string",
        "enum": ["true"],
        "description": "Present if an earlier request with the same key created the resource.",
    },
    "Location": {"type": "string", "description": "Path of the new resource. A batch of tasks has none."},
    "ETag": {"type": "string", "description": "Version of the resource, for use in `If-Match`."},
    "Content-Disposition": {"type": "string", "description": "Suggested file name."},
    "Retry-After": {"type": "integer", "description": "Seconds to wait before retrying."},
    "WWW-Authenticate": {"type": "string", "description": "The accepted authentication scheme."},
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
_ERRORS: Final = {
    400: "The request is invalid",
    401: "The credentials are missing or invalid",
    403: "The principal lacks a permission, or the request is a cross-origin browser request",
    404: "A resource that the request refers to does not exist",
    408: "The request did not arrive in time",
    409: "The request conflicts with the current state",
    412: "The `If-Match` or `If-None-Match` condition is false",
    413: "The request exceeds a size limit",
    415: "The media type, charset or encoding of the body is not supported",
    417: "The `Expect` header is not supported",
    421: "The `Host` header does not name this peer",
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

_PATH: Final[dict[str, dict[str, Any]]] = {
    "id": {"type": "string", "description": "ID of the resource."},
    "name": {**msgspec.json.schema(PrimitiveName), "description": "Name of the resource, percent-encoded."},
    "key": {"type": "string", "pattern": f"^{KEY_PATTERN.pattern}$", "description": "Key in the key-value store."},
    "number": {"type": "integer", "minimum": 0, "description": "Number of the record, as shown in its listing."},
}
_PATH_OVERRIDES: Final[dict[str, dict[str, Any]]] = {
    "/v1/tasks/": {**msgspec.json.schema(UlidString), "description": "Task ID."},
    "/v1/tasks/{id}/signals/": {"type": "string", "pattern": f"^{SIGNAL_NAME_PATTERN}$", "description": "Signal name."},
    "/v1/sessions/": {**msgspec.json.schema(SessionId), "description": "Session ID."},
    "/v1/namespaces/": _QUERY["namespace"],
    "/v1/schedules/": {**msgspec.json.schema(Identifier), "description": "Schedule name."},
    "/v1/configs/": {**msgspec.json.schema(Identifier), "description": "Task config name."},
    "/v1/rollouts/": _QUERY["handler"],
}
"""Path parameters that have a more specific schema, by the part of the path that precedes them."""
_ATTRIBUTE: Final = re.compile(r"^    (\w+): (.*(?:\n        .*)*)", re.MULTILINE)


@route(api.OPENAPI)
async def get_openapi(service: HttpService, _request: HttpRequest) -> web.StreamResponse:
    return service.responses.json(build_document(service.peer.cluster))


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
            "headers": {
                name: {"description": schema["description"], "schema": schema}
                for name, schema in _RESPONSE_HEADERS.items()
            },
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{}, {"token": []}],
    }
    return msgspec.json.encode(document)


def _describe_properties(schema: dict[str, Any]) -> None:
    """Move the `Attributes` section of a struct's docstring to the descriptions of its properties."""
    schema["description"], _, attributes = inspect.cleandoc(schema.get("description", "")).partition(
        "\n\nAttributes:\n"
    )
    for name, text in _ATTRIBUTE.findall(attributes):
        properties = schema["properties"]
        renamed = name == "kind" and name not in properties
        properties["type" if renamed else name]["description"] = " ".join(text.split())


def _variants(endpoint: Endpoint[Any]) -> list[ResponseVariant]:
    """Return every response of the endpoint that is not an error problem."""
    types = () if endpoint.response is bytes else (endpoint.response, *endpoint.other_responses)
    variants = [ResponseVariant(endpoint.status, endpoint.content_type, "Success", types), *endpoint.variants]
    if endpoint.may_be_pending:
        variants.append(ResponseVariant(202, JSON, "Still waiting; repeat the request to continue waiting", types))
    if "accept" in endpoint.query:
        description = "With `accept=local` and no quorum: the tasks are stored only in this peer's outbox"
        variants.append(ResponseVariant(202, JSON, description, (OutboxEntryInfo,)))
    return variants


def _error_statuses(endpoint: Endpoint[Any]) -> set[int]:
    statuses = {400, 403, 408, 421, 429, 431, 500, 503}
    if not endpoint.public or "verbose" in endpoint.query:
        statuses.add(401)
    if "{" in endpoint.path or "reconciliation" in endpoint.query or endpoint is join_tokens.AUTHORITIES:
        statuses.add(404)
    if endpoint.retry is not RetrySafety.READ_ONLY:
        # The state machine may reject the command, or not apply it in time.
        statuses |= {404, 409, 413, 504}
    if endpoint.requests or endpoint.accepts_any_json:
        statuses |= {413, 415, 417}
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
    parameter = {
        "name": name,
        "in": location,
        "description": schema["description"],
        "required": required,
        "schema": schema,
    }
    if schema["type"] == "boolean":
        parameter["allowEmptyValue"] = True
    return parameter


def _parameters(endpoint: Endpoint[Any]) -> Iterator[dict[str, Any]]:
    for name in endpoint.query:
        key = (endpoint.name, name)
        yield _parameter(name, "query", _QUERY_OVERRIDES.get(key, _QUERY[name]), required=key in _REQUIRED_QUERY)
    for name in endpoint.headers if endpoint.public else (*endpoint.headers, "Quorate-Shard"):
        yield _parameter(name, "header", _HEADERS[name])
    for found in re.finditer(r"{(\w+)}", endpoint.path):
        prefix, name = endpoint.path[: found.start()], found[1]
        yield _parameter(name, "path", _PATH_OVERRIDES.get(prefix, _PATH[name]), required=True)


def _describe_access(endpoint: Endpoint[Any]) -> str:
    if endpoint.public:
        return "Requires no authentication" + (", unless `verbose` is set." if "verbose" in endpoint.query else ".")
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
    if endpoint.requests or endpoint.accepts_any_json:
        content = {JSON: {"schema": _schema(endpoint.requests)}}
        if endpoint.accepts_stream:
            content[NDJSON] = {"schema": _schema(endpoint.requests[:1])}
        operation["requestBody"] = {"required": endpoint.body_required, "content": content}
    return operation


def _responses(endpoint: Endpoint[Any]) -> dict[str, Any]:
    """Describe every status that the endpoint can return. There is no `default`, so that tests notice a missing one."""
    headers = ["Quorate-Index", *endpoint.response_headers]
    if "consistency" in endpoint.query:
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
        if variant.status != 204 and endpoint.method != "HEAD":
            content = responses[variant.status].setdefault("content", {})
            content[variant.content_type] = {"schema": _body_schema(variant)}
    for status in errors - responses.keys():
        if endpoint.method == "HEAD":
            responses[status] = {name: value for name, value in _error(status).items() if name != "content"}
        else:
            responses[status] = {"$ref": f"#/components/responses/Error{status}"}
    return {str(status): responses[status] for status in sorted(responses)}
