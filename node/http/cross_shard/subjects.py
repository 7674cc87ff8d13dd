"""Finds the namespaces and IDs that a request refers to, which determine its shard.

This does not validate anything. A request that cannot be parsed here has no subjects, and its handler rejects it.
"""

import re
from contextlib import suppress
from functools import cache
from typing import Any, Final, NamedTuple

import msgspec

from quorate.api.endpoint import Endpoint
from quorate.api.locks import MAX_QUEUE_WAIT_S
from quorate.api.parameters import DEFAULT_NAMESPACE
from quorate.conversion.blobs import BLOB_PATTERN, namespace_of
from quorate.node.http.request import HttpRequest
from quorate.scheduling.model.addresses import parse_address
from quorate.scheduling.model.ulid import is_task_id

ID_PATHS: Final = ("/v1/tasks/{id}", "/v1/sessions/{id}")
PEER_PATHS: Final = ("/v1/peers/{id}", "/v1/cluster/peers/{id}")
UNFILTERED_OPERATIONS: Final = frozenset(
    {"conflicts", "events", "failure_summary", "health", "list", "queues", "schedules", "statistics"}
)
"""The operations that cover all namespaces unless the query names one. The others default to `DEFAULT_NAMESPACE`."""


class Subjects(NamedTuple):
    namespaces: tuple[str, ...] = ()
    ids: tuple[str, ...] = ()
    """IDs of tasks or sessions."""
    peer: str = ""


class _Filter(msgspec.Struct):
    namespace: str | None = None
    schedule: str | None = None
    parent: str | None = None
    root: str | None = None
    failure_group: str | None = None


class _Task(msgspec.Struct):
    namespace: str = DEFAULT_NAMESPACE


class _Submission(_Task):
    tasks: list[_Task] | None = None


class _Body(msgspec.Struct):
    """The fields of all other request types that matter for routing."""

    namespace: str = DEFAULT_NAMESPACE
    session: str | None = None
    ids: list[str] = []
    kind: str = ""
    name: str = ""
    filter: _Filter = msgspec.field(default_factory=_Filter)
    wait: float | None = None


_decode_submission = msgspec.json.Decoder(_Submission).decode
_decode_body = msgspec.json.Decoder(_Body).decode
_DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


async def find_subjects(endpoint: Endpoint[Any], request: HttpRequest) -> Subjects | None:
    """Return what the request refers to, or None if its body or its task ID is malformed."""
    query = request.query
    if request.address is not None:
        return Subjects((request.address.namespace,))
    if endpoint.path.startswith(ID_PATHS):
        is_valid = endpoint.path.startswith("/v1/sessions") or is_task_id(request.path_param)
        return Subjects(ids=(request.path_param,)) if is_valid else None
    if endpoint.path.startswith(PEER_PATHS):
        return Subjects(peer=request.path_param)
    if endpoint.path == "/v1/namespaces/{name}":
        return Subjects((request.path_param,))
    if endpoint.name == "blob_download":
        return Subjects((namespace_of(request.path_param),)) if re.fullmatch(BLOB_PATTERN, request.path_param) else None
    if endpoint.name == "resume":
        return _paused(query.get("kind", ""), query.get("name", ""))
    if endpoint.name in UNFILTERED_OPERATIONS or query.get("all_namespaces", "false") != "false":
        related = query.get("task") or query.get("parent")
        group = query.get("failure_group")
        return _filtered(_Filter(query.get("namespace"), query.get("schedule"), related, query.get("root"), group))
    try:
        return await _find_in_body(endpoint, request)
    except _DECODE_ERRORS:
        return None


async def _find_in_body(endpoint: Endpoint[Any], request: HttpRequest) -> Subjects:
    if endpoint.name == "submit":
        submission = _decode_submission(await request.body())
        return Subjects(tuple(dict.fromkeys([task.namespace for task in submission.tasks or [submission]])))
    if endpoint.has_parameter("namespace"):
        has_session = any("session" in kind.__struct_fields__ for kind in endpoint.requests)
        session = _decode_body(await request.body()).session if has_session else request.query.get("session")
        return Subjects((request.query.get("namespace", DEFAULT_NAMESPACE),), (session,) if session else ())
    if endpoint.name not in ("bulk", "pause", "wait"):
        return Subjects()
    body = _decode_body(await request.body())
    if endpoint.name == "wait":
        return Subjects(ids=tuple(body.ids))
    return _filtered(body.filter) if endpoint.name == "bulk" else _paused(body.kind, body.name)


def _filtered(task_filter: _Filter) -> Subjects:
    namespace = task_filter.namespace or (task_filter.schedule or task_filter.failure_group or "").partition("/")[0]
    # A handler can submit tasks only to its own shard, so a task is in the shard of its parent and its root.
    related = task_filter.parent or task_filter.root
    if not namespace and related and (submission := parse_address(related)) is not None:
        namespace = submission.namespace
    return Subjects((namespace,)) if namespace else Subjects(ids=(related,) if related else ())


def _paused(kind: str, name: str) -> Subjects:
    if kind == "peer":
        return Subjects(peer=name)
    return Subjects((name.partition("/")[0],) if kind in ("namespace", "queue") else ())


def find_wait_s(endpoint: Endpoint[Any], request: HttpRequest, body: bytes) -> float:
    """Return an upper bound for the time that a request asks to wait, in addition to its timeout."""
    wait_s = request.preferred_wait_s() if "Prefer" in endpoint.headers else 0.0
    with suppress(*_DECODE_ERRORS, ValueError):  # The other shard rejects such a request.
        if "wait" in request.query:
            wait_s = max(wait_s, float(request.query["wait"]))
        for kind in endpoint.requests:
            if "wait" in kind.__struct_fields__:
                requested_s = _decode_body(body).wait
                wait_s = max(wait_s, _default_wait_s(kind) if requested_s is None else requested_s)
    return min(wait_s, MAX_QUEUE_WAIT_S)


@cache
def _default_wait_s(kind: type[msgspec.Struct]) -> float:
    default = next(field.default for field in msgspec.structs.fields(kind) if field.name == "wait")
    return default if isinstance(default, int | float) else 0.0
