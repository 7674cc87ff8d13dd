"""`/v1/cluster/join-tokens` and `/v1/cluster/join`: lets new peers join with a token.

Invariants:
- A token is returned once, and only its hash is stored.
- An invalid token never reaches the log.
- An interrupted join can be repeated with the same `peer_secret` and has the same result, until the peer is removed
  or its certificate is revoked.
"""

import hmac
import re
import secrets
from hashlib import sha256
from typing import Final

from aiohttp import web

from quorate.api import credentials as api
from quorate.api.credentials import (
    JoinInfo,
    JoinRequest,
    JoinTokenInfo,
    JoinTokenListInfo,
    JoinTokenRequest,
    NewJoinTokenInfo,
)
from quorate.consensus.fsm.records.core import JoinTokenRecord
from quorate.consensus.protocol.commands import CreateJoinToken, Join, RevokeJoinToken
from quorate.consensus.protocol.members import ConfChange
from quorate.node.admin.join_bundle import JoinBundleIssuer, JoinRejectedError
from quorate.node.admission.errors import ProblemError, invalid_field, not_found
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_time
from quorate.node.http.service import HttpService

TOKEN: Final = re.compile(r"quorate_join_([a-z0-9]{6,31})\.([A-Za-z0-9_-]{43})(?:\.([A-Za-z0-9_-]{43}))?")
"""Matches a token's ID, its secret, and the optional fingerprint of the cluster's CA certificates."""
DEFAULT_TTL_S: Final = 3_600.0
ID_ALPHABET: Final = "abcdefghjkmnpqrstuvwxyz23456789"
"""The characters used in generated IDs, without those that look alike."""


@route(api.CREATE_JOIN_TOKEN)
async def create_join_token(service: HttpService, request: HttpRequest, body: JoinTokenRequest) -> NewJoinTokenInfo:
    is_reusable = body.role == "worker"
    if not is_reusable:
        service.require_raft_port()
    elif body.uses is not None or body.ttl is not None:
        field = "ttl" if body.uses is None else "uses"
        raise invalid_field(field, f"a token for workers is valid until it is revoked; remove `{field}`")
    issuer = require_issuer(service)
    uses = body.uses or 1
    name = "".join(secrets.choice(ID_ALPHABET) for _ in range(8))
    request.audit.target = name
    secret = secrets.token_urlsafe(32)
    ttl_ms = round((body.ttl or DEFAULT_TTL_S) * 1_000)
    command = CreateJoinToken(name, hash_secret(secret), uses, ttl_ms, body.role, request.principal)
    value = await service.gateway.propose(command, request.timeout_s())
    fingerprint = issuer.fingerprint()
    return NewJoinTokenInfo(
        id=name,
        token=f"quorate_join_{name}.{secret}" + (f".{fingerprint}" if fingerprint else ""),
        url=issuer.url,
        expires_at=None if is_reusable else format_time(int(value[0])),
        role=body.role,
        uses=None if is_reusable else uses,
        issues_certificates=issuer.issues_certificates,
    )


@route(api.LIST_JOIN_TOKENS)
async def list_join_tokens(service: HttpService, _request: HttpRequest) -> JoinTokenListInfo:
    machine = service.peer.machine
    origin_ms = machine.scheduling_ms - machine.age
    tokens = []
    for token in sorted(machine.join_tokens.values(), key=lambda token: (token.until_age, token.name)):
        expires_at = None if token.is_reusable else format_time(max(0, origin_ms + token.until_age))
        uses = None if token.is_reusable else token.uses
        tokens.append(JoinTokenInfo(token.name, token.role, uses, sorted(token.joined), expires_at, token.by))
    return JoinTokenListInfo(tokens)


@route(api.REVOKE_JOIN_TOKEN)
async def revoke_join_token(service: HttpService, request: HttpRequest) -> None:
    if request.path_param not in service.peer.machine.join_tokens:
        await service.gateway.read_index(request.timeout_s())
    if request.path_param not in service.peer.machine.join_tokens:
        raise ProblemError(
            404,
            "unknown_join_token",
            f"join token {request.path_param[:40]!r} not found; see `quorate member join-token list`",
            field="id",
        )
    await service.gateway.propose(RevokeJoinToken(request.path_param), request.timeout_s())


@route(api.AUTHORITIES)
async def get_authorities(service: HttpService, _request: HttpRequest) -> web.StreamResponse:
    found = require_issuer(service).ca_certificates()
    if not found:
        raise not_found("path", "this cluster does not use TLS, so it has no certificate authority")
    return service.responses.build(found, "application/x-pem-file")


@route(api.JOIN)
async def join(service: HttpService, request: HttpRequest, body: JoinRequest) -> JoinInfo:
    service.require_raft_port()
    issuer = require_issuer(service)
    peer_hash = hash_secret(body.peer_secret)
    if not TOKEN.fullmatch(body.token):
        raise invalid_token(service)
    await service.gateway.read_index(request.timeout_s())
    if (token := find_token(service, body.token)) is None:
        raise invalid_token(service)
    if token.is_reusable:
        raise ProblemError(403, "unknown_join_token", "this join token admits only `quorate worker`", field="token")
    requested_id = body.id or "peer-" + "".join(secrets.choice(ID_ALPHABET) for _ in range(5))
    members = {member.id: member for member in service.peer.status().members}
    if requested_id in members and token.joined.get(requested_id) != peer_hash:
        raise ProblemError(
            409, "peer_exists", f"the peer ID {requested_id!r} is already in use; choose another ID", field="id"
        )
    try:  # Validate the request before changing anything.
        issuer.issue(requested_id, body.raft, body.http, body.csr, members.values())
    except JoinRejectedError as error:
        raise ProblemError(400, "bad_field", str(error), field=error.field) from error
    peer, role = await service.gateway.propose(
        Join(token.name, token.secret, peer_hash, requested_id), request.timeout_s()
    )
    member = members.get(peer)  # On a retry the peer is already a member, and its role may have changed.
    role = role if member is None else member.role
    change = ConfChange(peer, "nonvoter" if role == "nonvoter" else "voter", body.raft)
    await service.gateway.change_config(change, request.timeout_s())
    bundle = issuer.issue(peer, body.raft, body.http, body.csr, members.values())
    return JoinInfo(peer, role, bundle)


def find_token(service: HttpService, presented: str) -> JoinTokenRecord | None:
    """Return the record of a token if the local replica has it and its secret matches."""
    if not (found := TOKEN.fullmatch(presented)):
        return None
    token = service.peer.machine.join_tokens.get(found[1])
    return token if token is not None and hmac.compare_digest(token.secret, hash_secret(found[2])) else None


def require_issuer(service: HttpService) -> JoinBundleIssuer:
    issuer = service.settings.join_issuer
    if issuer is None:
        raise ProblemError(
            409,
            "join_disabled",
            "this peer cannot admit new members because it was started without a cluster file; use another peer",
        )
    return issuer


def invalid_token(service: HttpService, command: str = "quorate member join-token create") -> ProblemError:
    detail = f"invalid join token; create a new one with `{command}`"
    if service.shards.enabled:
        detail += f", or join through a peer of the token's shard (this peer is in shard {service.shards.local!r})"
    return ProblemError(403, "unknown_join_token", detail, field="token")


def hash_secret(secret: str) -> bytes:
    return sha256(secret.encode("utf-8", "surrogateescape")).digest()
