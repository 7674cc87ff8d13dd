"""`/openapi.json`: the description of what is accepted, written from the types that accept it."""

from functools import lru_cache
from typing import Any, Final

import msgspec

from quorate.node.admission.errors import ProblemInfo
from quorate.node.http.cluster import event_info, events, health
from quorate.node.http.route import Route
from quorate.node.http.router import ROUTES
from quorate.node.http.tasks import ndjson, search
from quorate.node.wire import bulk_model
from quorate.node.wire.model import MAX_WAIT_S
from quorate.node.wire.names import HandlerName, Identifier
from quorate.scheduling.model.task import State

VERSION: Final = "3.1.0"
REF: Final = "#/components/schemas/{name}"

_QUERY: Final[dict[str, dict[str, Any]]] = {
    "namespace": msgspec.json.schema(Identifier),
    "queue": msgspec.json.schema(Identifier),
    "handler": msgspec.json.schema(HandlerName),
    "state": {"type": "string", "enum": list(State)},
    "peer": {"type": "string", "description": "id of a peer"},
    "reconciliation": {"type": "string", "description": "id of one"},
    "task": {"type": "string", "description": "id of a task"},
    "phase": {
        "type": "string",
        "enum": ["telling", "open", "settled", "waiting", "merging", "compensating", "needs_intervention"],
    },
    "label": {"type": "string", "description": "name=value, or several with commas: all must be there"},
    "group": {"type": "string", "description": "id of a group"},
    "schedule": {"type": "string", "description": "namespace/name of a recurring task"},
    "reason": {"type": "string", "description": "why it stays where it is, e.g. quota"},
    "error": {"type": "string", "description": "type of the last error"},
    "submitted_before": {"type": "string", "format": "date-time"},
    "submitted_after": {"type": "string", "format": "date-time"},
    "ended_before": {"type": "string", "format": "date-time"},
    "ended_after": {"type": "string", "format": "date-time"},
    "format": {"type": "string", "enum": ["json", "mermaid"], "default": "json"},
    "n": {"type": "integer", "minimum": 1, "description": "how many occasions"},
    "kind": {"type": "string", "description": "what is paused: cluster, namespace, queue, handler or peer"},
    "name": {"type": "string", "description": "its name; a queue as namespace/queue"},
    "primitive": {
        "type": "string",
        "description": "watch `lock`, `election`, `value` ... instead of tasks",
    },
    "accept": {
        "type": "string",
        "enum": ["cluster", "local"],
        "default": "cluster",
        "description": "local: without a majority this peer keeps it for the cluster, and answers 202",
    },
    "ttl": {"type": "number", "minimum": 0, "description": "seconds after which it goes by itself; 0: never"},
    "session": {"type": "string", "description": "id of the session with whose end it goes"},
    "older": {"type": "integer", "minimum": 0, "description": "how many older contents are kept; for GET: show them"},
    "limit": {"type": "integer", "minimum": 1, "maximum": search.MAX_PAGE_SIZE, "default": search.DEFAULT_PAGE_SIZE},
    "prefix": {"type": "string", "description": "of the keys or names"},
    "cursor": {"type": "string", "description": "from the page before"},
    "consistency": {"type": "string", "enum": ["linearizable", "stale"], "default": "linearizable"},
    "wait": {"type": "number", "minimum": 0, "maximum": MAX_WAIT_S, "description": "seconds to wait for the end"},
    "after": {"type": "string", "pattern": r"^\d+\.\d+$", "description": "id of the last event seen"},
    "verbose": {"type": "string", "description": "one line per check; needs no value"},
    "exclude": {"type": "string", "description": "name of a check that does not count"},
}
_HEADERS: Final[dict[str, dict[str, Any]]] = {
    "If-Match": {"type": "string", "description": "only if it has this version, as its entity tag"},
    "If-None-Match": {"type": "string", "enum": ["*"], "description": "only if it is not there"},
    "Idempotency-Key": {
        "type": "string",
        "maxLength": 200,
        "description": "the same key gives the first answer; task n of many is keyed <key>/n",
    },
    "Prefer": {"type": "string", "description": "wait=30 waits for the end (RFC 7240)"},
    "Quorate-Timeout": {"type": "number", "description": "seconds this request has; default 10, plus what it waits"},
    "traceparent": {"type": "string", "description": "W3C trace context"},
    "Last-Event-ID": {"type": "string", "pattern": r"^\d+\.\d+$", "description": "go on after this event"},
}


@lru_cache(maxsize=4)
def build_document(cluster: str) -> bytes:
    types = sorted({kind for route in ROUTES for kind in _types(route)} | _FURTHER, key=lambda kind: kind.__name__)
    _, schemas = msgspec.json.schema_components(types, ref_template=REF)
    paths: dict[str, dict[str, Any]] = {}
    for route in ROUTES:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    told = {
        "openapi": VERSION,
        "info": {
            "title": f"Quorate cluster {cluster}",
            "version": "1",
            "description": "Every peer serves all of it. Problems are RFC 9457 and say whether it was surely not done.",
        },
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
        "security": [{}, {"token": []}],
    }
    return msgspec.json.encode(told)


_FURTHER: Final[set[type[msgspec.Struct]]] = {
    ProblemInfo,
    ndjson.AcceptedLineInfo,
    bulk_model.BulkTrailerInfo,
    bulk_model.BulkPreviewInfo,
    ndjson.RejectedLineInfo,
    event_info.PeerSessionEventInfo,
    event_info.PeerFailureEventInfo,
    event_info.GroupEventInfo,
    event_info.OccurrenceEventInfo,
    event_info.RolloutEventInfo,
    event_info.ClientSessionEventInfo,
    event_info.LockEventInfo,
    event_info.BarrierEventInfo,
    event_info.KeyValueEventInfo,
    events.GapInfo,
    health.MemberInfo,
}


def _types(route: Route) -> set[type[msgspec.Struct]]:
    return set(route.asks) | ({route.tells} if route.tells else set())


def _ref(kind: type[msgspec.Struct]) -> dict[str, str]:
    return {"$ref": REF.format(name=kind.__name__)}


def _operation(route: Route) -> dict[str, Any]:
    parameters: list[dict[str, Any]] = [{"name": name, "in": "query", "schema": _QUERY[name]} for name in route.query]
    parameters += [{"name": name, "in": "header", "schema": _HEADERS[name]} for name in route.headers]
    if "{" in route.path:
        name = route.path.partition("{")[2].partition("}")[0]
        parameters.append({"name": name, "in": "path", "required": True, "schema": {"type": "string"}})
    operation: dict[str, Any] = {
        "operationId": route.name,
        "summary": route.summary,
        "parameters": parameters,
        "responses": _responses(route),
    }
    if route.asks:
        operation["requestBody"] = _request_body(route)
    return operation


def _request_body(route: Route) -> dict[str, Any]:
    schemas = [_ref(kind) for kind in route.asks]
    content = {"application/json": {"schema": schemas[0] if len(schemas) == 1 else {"oneOf": schemas}}}
    if route.streams_in:
        content["application/x-ndjson"] = {"schema": schemas[0]}
    return {"required": route.body_required, "content": content}


def _responses(route: Route) -> dict[str, Any]:
    problem = {"description": "a problem", "content": {"application/problem+json": {"schema": _ref(ProblemInfo)}}}
    if route.handler is None:
        return {"501": {**problem, "description": "not built yet"}}
    done: dict[str, Any] = {"description": "done"}
    if route.tells is not None:
        done["content"] = {route.kind: {"schema": _ref(route.tells)}}
    elif route.method != "HEAD":
        done["content"] = {route.kind: {"schema": {}}}
    responses: dict[str, Any] = {str(route.status): done, "default": problem}
    if route.streams_in:
        lines = {"oneOf": [_ref(ndjson.AcceptedLineInfo), _ref(ndjson.RejectedLineInfo)]}
        responses["200"] = {
            "description": "one line per task of a stream",
            "content": {"application/x-ndjson": {"schema": lines}},
        }
    return responses
