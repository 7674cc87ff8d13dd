"""`/v1/cluster/revocations`: revokes bearer tokens and certificates, and lists and deletes revocations.

Invariant: a token is revoked by its hash, so a new token with the same name is valid.
"""

import re
from typing import Final

from msgspec.structs import replace

from quorate.api import credentials as api
from quorate.api.credentials import (
    RevocationExchangeInfo,
    RevocationInfo,
    RevocationListInfo,
    RevocationRequest,
    RevocationResultInfo,
)
from quorate.api.parameters import ReadQuery
from quorate.consensus.protocol.revocations import Revocation, RevocationChange, supersede
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import invalid_field, not_found
from quorate.node.http.audit import summarize_ids
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import OMITTED, format_time
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import AccessDeniedError

HASH_LENGTH: Final = 64
_SERIAL: Final = re.compile(r"[0-9a-fA-F]{1,64}")


@route(api.REVOKE_CREDENTIALS)
async def revoke(service: HttpService, request: HttpRequest, body: RevocationRequest) -> RevocationResultInfo:
    if not body.tokens and not body.certificates:
        raise invalid_field("tokens", "nothing to revoke; set `tokens` or `certificates`")
    entries = [
        *(_token_revocation(service, token) for token in body.tokens),
        *(_certificate_revocation(service, certificate) for certificate in body.certificates),
    ]
    request.audit.target = summarize_ids([entry.id for entry in entries])
    if service.shards.enabled:
        # A repeated revocation gets a new time, so that it overrides a deletion that this shard has not received yet.
        await service.gateway.read_index(request.timeout_s())
        entries = [supersede(service.peer.raft.config.revocations, entry) for entry in entries]
    else:
        entries = [service.peer.raft.config.revocations.get(entry.id, entry) for entry in entries]
    request.outlive_credential()
    pending, index = await service.gateway.revoke(entries, request.timeout_s())
    members, shards = await service.shards.revocations.flush(index, request.clamp_wait_s(request.timeout_s()))
    shards = shards if service.shards.enabled else OMITTED
    return RevocationResultInfo([_render(service, entry) for entry in entries], [*pending, *members], shards)


@route(api.LIST_REVOCATIONS)
async def list_revocations(service: HttpService, request: HttpRequest, query: ReadQuery) -> RevocationListInfo:
    if query.consistency != "stale":
        await service.shards.revocations.flush(0, request.clamp_wait_s(request.timeout_s()))
    entries = sorted(service.peer.raft.config.revocations.values(), key=lambda entry: entry.at_ms)
    return RevocationListInfo([_render(service, entry) for entry in entries if not entry.deleted_ms])


@route(api.DELETE_REVOCATION)
async def delete_revocation(service: HttpService, request: HttpRequest) -> None:
    await service.gateway.read_index(request.timeout_s())
    entry = service.peer.raft.config.revocations.get(request.path_param)
    if entry is None or entry.deleted_ms:
        detail = f"revocation {request.path_param[:100]!r} not found; see `quorate cluster revocations list`"
        raise not_found("id", detail)
    tombstone = replace(entry, deleted_ms=service.peer.wall_ms())
    change = RevocationChange((tombstone,)) if service.shards.enabled else RevocationChange(delete=(entry.id,))
    _, index = await service.gateway.change_config(change, request.timeout_s())
    await service.shards.revocations.flush(index, request.clamp_wait_s(request.timeout_s()))


@route(api.EXCHANGE_REVOCATIONS)
async def exchange_revocations(service: HttpService, request: HttpRequest) -> RevocationExchangeInfo:
    if not request.is_from_peer:  # An administrator could otherwise forge entries with any time.
        raise AccessDeniedError("principal", "only the peers of a sharded cluster may exchange revocations")
    body = decode(await request.json_body(), api.RevocationExchangeRequest)
    request.audit.target = "revocations"
    request.outlive_credential()  # A peer may report its own removal.
    return await service.shards.revocations.merge(body.entries, request.timeout_s())


def _token_revocation(service: HttpService, token: str) -> Revocation:
    tokens = service.settings.tokens
    now_ms = service.peer.wall_ms()
    if len(token) == HASH_LENGTH:
        return Revocation("token", token, tokens.get(token, ""), now_ms)
    for digest, name in tokens.items():
        if name == token:
            return Revocation("token", digest, name, now_ms)
    detail = (
        f"the token file of peer {service.peer.id} has no token named {token!r}; send the request to a peer that has "
        "it, or give the token's hash instead of its name"
    )
    raise not_found("tokens", detail)


def _certificate_revocation(service: HttpService, certificate: str) -> Revocation:
    digits = certificate.replace(":", "")
    if _SERIAL.fullmatch(digits):
        return Revocation("certificate", f"{int(digits, 16):x}", "", service.peer.wall_ms())
    from quorate.node.security import certs  # `cryptography` is slow to import.

    try:
        serial, principal = certs.describe(certificate.encode("ascii", "replace"), service.peer.cluster)
    except certs.CertsError as error:
        raise invalid_field("certificates", f"cannot revoke the certificate: {error}") from error
    if not _SERIAL.fullmatch(serial):
        raise invalid_field("certificates", "cannot revoke the certificate: its serial number is invalid")
    return Revocation("certificate", serial, principal[:80], service.peer.wall_ms())


def _render(service: HttpService, entry: Revocation) -> RevocationInfo:
    shards = service.shards.revocations.pending_shards([entry]) if service.shards.enabled else OMITTED
    return RevocationInfo(entry.id, entry.kind, entry.name, format_time(entry.at_ms), shards)
