"""`/openapi.json`: the OpenAPI document, generated from the declarations in `quorate.api`."""

import inspect
import re
from functools import lru_cache
from typing import Any, Final, get_args

import msgspec
from aiohttp import web

from quorate.api import cluster as api
from quorate.api.endpoint import JSON, NDJSON, Endpoint
from quorate.api.outbox import OutboxEntryInfo
from quorate.api.reconciliation import ReconciliationPhase
from quorate.api.tasks import AcceptedLineInfo, RejectedLineInfo
from quorate.api.types import DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, MAX_WAIT_S, HandlerName, Identifier, ProblemInfo
from quorate.consensus.fsm.records.conflicts import Phase
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import PROBLEM_JSON
from quorate.node.http.route import ROUTES, route
from quorate.node.http.service import HttpService
from quorate.scheduling.model.task import State

VERSION: Final = "3.1.0"
REF: Final = "#/components/schemas/{name}"
_QUERY: Final[dict[str, dict[str, Any]]] = {
    "namespace": {**msgspec.json.schema(Identifier), "description": "Namespace name."},
    "queue": {**msgspec.json.schema(Identifier), "description": "Queue name."},
    "handler": {**msgspec.json.schema(HandlerName), "description": "Handler name."},
    "state": {"type": "string", "enum": list(State), "description": "Task state."},
    "peer": {"type": "string", "description": "Peer ID."},
    "reconciliation": {"type": "string", "description": "Reconciliation ID."},
    "task": {"type": "string", "description": "Task ID."},
    "phase": {
        "type": "string",
        "enum": sorted({*get_args(ReconciliationPhase), *get_args(Phase)}),
        "description": "Phase of the reconciliation or conflict.",
    },
    "label": {"type": "string", "description": "Required labels, as comma-separated name=value pairs."},
    "group": {"type": "string", "description": "Group ID."},
    "schedule": {"type": "string", "description": "Schedule, as namespace/name."},
    "reason": {
        "type": "string",
        "description": "Match only tasks that are in their current state for this reason, such as `quota`.",
    },
    "error": {"type": "string", "description": "Match only tasks whose latest error has this type."},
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
    "format": {"type": "string", "enum": ["json", "mermaid"], "default": "json", "description": "Output format."},
    "n": {"type": "integer", "minimum": 1, "description": "Number of upcoming run times of the schedule to return."},
    "kind": {"type": "string", "description": "Target of the pause: cluster, namespace, queue, handler or peer."},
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
    "ttl": {"type": "number", "minimum": 0, "description": "Seconds until the key expires. 0 means never."},
    "session": {"type": "string", "description": "Delete the key when this session ends."},
    "previous": {
        "type": "string",
        "description": "If present, also return the earlier values that are retained for the key.",
    },
    "keep_versions": {"type": "integer", "minimum": 0, "description": "Number of the key's earlier values to retain."},
    "limit": {
        "type": "integer",
        "minimum": 1,
        "maximum": MAX_PAGE_SIZE,
        "default": DEFAULT_PAGE_SIZE,
        "description": "Maximum number of items per page.",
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
    "after": {"type": "string", "pattern": r"^\d+\.\d+$", "description": "Resume after this event ID."},
    "verbose": {"type": "string", "description": "If present, list the result of every readiness check."},
    "exclude": {"type": "string", "description": "Name of a readiness check to ignore."},
}
_HEADERS: Final[dict[str, dict[str, Any]]] = {
    "If-Match": {"type": "string", "description": "Apply the change only if the current version has this ETag."},
    "If-None-Match": {
        "type": "string",
        "enum": ["*"],
        "description": "Apply the change only if the resource does not exist.",
    },
    "Idempotency-Key": {
        "type": "string",
        "maxLength": 200,
        "description": (
            "A request that repeats this key gets the original response. Task n of a batch gets the key `<key>/n`."
        ),
    },
    "Prefer": {"type": "string", "description": "`wait=30` waits up to 30 seconds for completion (RFC 7240)."},
    "Quorate-Timeout": {
        "type": "number",
        "description": (
            "Request timeout in seconds. Defaults to 10 plus the time that the request asks to wait for completion."
        ),
    },
    "traceparent": {"type": "string", "description": "W3C trace context."},
    "Last-Event-ID": {"type": "string", "pattern": r"^\d+\.\d+$", "description": "Resume after this event ID."},
}

_PATH: Final = {
    "id": "ID of the resource.",
    "name": "Name of the resource, percent-encoded.",
    "key": "Key in the key-value store.",
    "number": "Number of the record, as shown in its listing.",
}
_ATTRIBUTE: Final = re.compile(r"^    (\w+): (.*(?:\n        .*)*)", re.MULTILINE)


@route(api.OPENAPI)
async def get_openapi(service: HttpService, _request: HttpRequest) -> web.StreamResponse:
    return service.responses.json(build_document(service.peer.cluster))


@lru_cache(maxsize=4)
def build_document(cluster: str) -> bytes:
    """Return the OpenAPI document of the named cluster as JSON."""
    types: set[type] = {ProblemInfo, AcceptedLineInfo, RejectedLineInfo}
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in sorted((entry.endpoint for entry in ROUTES), key=lambda endpoint: endpoint.path):
        types.update(endpoint.requests, _response_types(endpoint))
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
        "components": {"schemas": schemas, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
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


def _response_types(endpoint: Endpoint[Any]) -> tuple[type, ...]:
    return () if endpoint.response is bytes else (endpoint.response, *endpoint.other_responses)


def _media_type(*types: type) -> dict[str, Any]:
    refs = [{"$ref": REF.format(name=kind.__name__)} for kind in types]
    if len(refs) > 1:
        return {"schema": {"anyOf": refs}}
    return {"schema": refs[0] if refs else {}}


def _parameter(name: str, location: str, schema: dict[str, Any]) -> dict[str, Any]:
    return {
        "name": name,
        "in": location,
        "description": schema["description"],
        "required": location == "path",
        "schema": schema,
    }


def _describe_access(endpoint: Endpoint[Any]) -> str:
    if endpoint.public:
        return "Requires no authentication" + (", unless `verbose` is set." if "verbose" in endpoint.query else ".")
    if endpoint.permission is None:
        return "Available to every authenticated principal."
    scope = "" if endpoint.namespaced else " for all namespaces"
    return f"Requires the `{endpoint.permission}` permission{scope}."


def _operation(endpoint: Endpoint[Any]) -> dict[str, Any]:
    parameters = [_parameter(name, "query", _QUERY[name]) for name in endpoint.query]
    parameters += [_parameter(name, "header", _HEADERS[name]) for name in endpoint.headers]
    if "{" in endpoint.path:
        name = endpoint.path.partition("{")[2].partition("}")[0]
        parameters.append(_parameter(name, "path", {"type": "string", "description": _PATH[name]}))
    operation: dict[str, Any] = {
        "operationId": endpoint.name,
        "summary": endpoint.summary,
        "description": _describe_access(endpoint),
        "parameters": parameters,
        "responses": _responses(endpoint),
    }
    if endpoint.requests:
        content = {JSON: _media_type(*endpoint.requests)}
        if endpoint.accepts_stream:
            content[NDJSON] = _media_type(endpoint.requests[0])
        operation["requestBody"] = {"required": endpoint.body_required, "content": content}
    return operation


def _responses(endpoint: Endpoint[Any]) -> dict[str, Any]:
    success: dict[str, Any] = {"description": "Success"}
    if endpoint.method != "HEAD":
        success["content"] = {endpoint.content_type: _media_type(*_response_types(endpoint))}
    responses = {
        str(endpoint.status): success,
        "default": {"description": "Error", "content": {PROBLEM_JSON: _media_type(ProblemInfo)}},
    }
    if "accept" in endpoint.query:
        responses["202"] = {
            "description": "With `accept=local` and no quorum: the tasks are stored only in this peer's outbox",
            "content": {JSON: _media_type(OutboxEntryInfo)},
        }
    if endpoint.may_be_pending:
        responses["202"] = {**success, "description": "Still waiting; repeat the request to continue waiting"}
    if endpoint.accepts_stream:
        responses["200"] = {
            "description": "One result for each line of an NDJSON request",
            "content": {NDJSON: _media_type(AcceptedLineInfo, RejectedLineInfo)},
        }
    return responses
