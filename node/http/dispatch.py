"""Serves each request of a sharded cluster locally, or forwards it to the shard that it belongs to.

Invariants:
- A request is forwarded at most once. A peer that receives a forwarded request for another shard rejects it.
- The other shard authenticates and authorizes the caller again, and its response reaches the caller unchanged.
- A request for a namespace that the caller may not access is rejected locally, so it reveals nothing about the map.
"""

from typing import Any, Final

from aiohttp import web

from quorate.api.endpoint import NDJSON, Endpoint, RetrySafety
from quorate.api.shards import SHARD_HEADER
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.cross_shard.forwarding import forward, forward_blobs
from quorate.node.http.cross_shard.subjects import Subjects, find_subjects
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import Route
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.large_values import read_large_body
from quorate.node.http.tasks.remote import forward_or_store

PEER_OPERATIONS: Final = frozenset(
    {"channel", "metrics", "openapi", "outbox", "outbox_delete", "outbox_entry", "peers"}
    | {"peer_reload", "revocation_exchange", "shard_ownership", "shards"}
)
"""The operations that concern the contacted peer. They are never forwarded."""
ALL_SHARD_PATHS: Final = ("/v1/cluster/revocations",)
"""The writes that apply to all shards, and therefore need not select one."""


async def route_to_shard(service: HttpService, route: Route, request: HttpRequest) -> web.StreamResponse:
    """Handle an authenticated request in a sharded cluster."""
    endpoint = route.endpoint
    shards = service.shards
    if endpoint.public or endpoint.name in PEER_OPERATIONS:
        return await route.handler(service, request)
    if request.shard:
        _check_selector(service, request)
    is_stream = endpoint.accepts_stream and request.content_type() == NDJSON
    if endpoint.name == "blob_upload" and request.query.get("accept") == "local":
        return await route.handler(service, request)  # The submission that follows passes the blob on.
    if endpoint.name == "submit" and not is_stream:
        await read_large_body(service, request)
    subjects = None if is_stream else await find_subjects(endpoint, request)  # A stream is routed line by line.
    allowed = request.caller.permissions.namespaces
    if endpoint.name == "session_open" and allowed is not None and request.shard and "namespace" not in request.query:
        subjects = Subjects()  # A tenant may open a session without access to the namespace `default`.
    if subjects is None or (allowed is not None and not allowed.issuperset(subjects.namespaces)):
        return await route.handler(service, request)
    shard = await _choose_shard(service, endpoint, request, subjects)
    if shard == shards.local:
        if subjects.ids and shards.ownership.is_replaced:
            raise shards.ownership.reject("")
        return await _serve(service, route, request, subjects)
    if request.is_forwarded:
        detail = f"the request was forwarded to shard {shards.local!r}, but belongs to shard {shard!r}"
        raise wrong_shard(f"{detail}; the shard map of the forwarding peer is outdated, or the cluster files conflict")
    if endpoint.name == "submit" and request.query.get("accept") == "local":
        return await forward_or_store(service, endpoint, request, shard)
    if endpoint.name == "submit":
        await forward_blobs(service, request, shard)
    return await forward(service, endpoint, request, shard)


async def _serve(service: HttpService, route: Route, request: HttpRequest, subjects: Subjects) -> web.StreamResponse:
    """Run the handler. Discard its result if the replica has learned meanwhile that the namespace has moved."""
    is_read = route.endpoint.retry is RetrySafety.READ_ONLY
    try:
        response = await route.handler(service, request)
    except ProblemError as problem:
        if is_read or problem.kind == "cross_shard":
            _check_still_owned(service, subjects)
        raise
    if is_read and not response.prepared:
        _check_still_owned(service, subjects)
    return response


def _check_still_owned(service: HttpService, subjects: Subjects) -> None:
    for namespace in subjects.namespaces:
        if service.peer.machine.shards.check_owned(namespace) is not None:
            raise service.shards.ownership.reject(namespace)


def _check_selector(service: HttpService, request: HttpRequest) -> None:
    shards = service.shards
    if request.is_forwarded and request.shard != shards.local:
        detail = f"peer {service.peer.id} is in shard {shards.local!r}, not {request.shard[:64]!r}"
        raise wrong_shard(f"{detail}; the cluster files conflict")
    if request.shard not in shards.map.names:
        detail = f"unknown shard {request.shard[:64]!r}; the shards are {', '.join(shards.map.names)}"
        raise invalid_field(SHARD_HEADER, detail)


async def _choose_shard(service: HttpService, endpoint: Endpoint[Any], request: HttpRequest, subjects: Subjects) -> str:
    shards = service.shards
    found: dict[str, str] = {}
    for namespace in subjects.namespaces:
        shard = shards.ownership.find(namespace) or await _wait_for_owner(service, request, namespace)
        found.setdefault(shard, f"namespace {namespace[:64]!r}")
    for identifier in subjects.ids:
        found.setdefault(shards.shard_of_id(identifier), f"session {identifier[:64]}")
    if len(found) > 1 and endpoint.name == "wait":
        return shards.local  # Its handler combines the responses of several shards.
    if len(found) > 1:
        first, second, *_ = [f"{subject} is in shard {shard!r}" for shard, subject in found.items()]
        fix = (
            "open the session with POST /v1/sessions?namespace=NAME"
            if subjects.ids
            else "send one request for each shard"
        )
        detail = f"{first}, but {second}; one session or atomic operation cannot span shards, so {fix}"
        raise ProblemError(400, "cross_shard", detail, field="session" if subjects.ids else "tasks")
    return next(iter(found)) if found else _select_shard(service, endpoint, request, subjects.peer)


def _select_shard(service: HttpService, endpoint: Endpoint[Any], request: HttpRequest, peer_id: str) -> str:
    """Return the shard of a request that names no namespace, task or session."""
    shards = service.shards
    if peer_id:
        for shard, peers in shards.settings.peers.items():
            if any(peer.id == peer_id for peer in peers):
                return shard
        if any(member.id == peer_id for member in service.peer.status().members):  # It has joined with a token.
            return shards.local
    is_read = endpoint.retry is RetrySafety.READ_ONLY and endpoint.name != "snapshot"
    if request.shard or is_read or endpoint.path.startswith(ALL_SHARD_PATHS):
        return request.shard or shards.local
    detail = (
        f"this operation applies to one shard; select it with `--shard` or the {SHARD_HEADER} header (shards: "
        f"{', '.join(shards.map.names)})"
    )
    raise invalid_field(SHARD_HEADER, detail)


async def _wait_for_owner(service: HttpService, request: HttpRequest, namespace: str) -> str:
    ownership = service.shards.ownership
    needs_no_quorum = request.query.get("consistency") == "stale" or request.query.get("accept") == "local"
    if needs_no_quorum and service.peer.raft.leader is None:
        return ownership.local  # A peer that restarts without a quorum cannot replay its log.
    return await ownership.wait_for_owner(namespace, request.timeout_s())


def wrong_shard(detail: str) -> ProblemError:
    return ProblemError(503, "wrong_shard", detail, retry_after_s=1)
