"""`/v1/cluster/revocations`: revokes bearer tokens and certificates, and lists and deletes revocations.

Invariant: a token is revoked by its hash, so a new token with the same name is valid.
"""

import re
from typing import Final

from aiohttp import web

from quorate.api import revocations as api
from quorate.api.revocations import RevocationInfo, RevocationListInfo, RevocationRequest, RevocationResultInfo
from quorate.consensus.protocol.revocations import Revocation, RevocationChange
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.cluster.join_tokens import prevent_rejoin
from quorate.node.http.consistency import prepare_read
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode, format_time
from quorate.node.http.service import HttpService
from quorate.node.security import certs

HASH_LENGTH: Final = 64
_SERIAL: Final = re.compile(r"[0-9a-fA-F]{1,64}")


@route(api.REVOKE)
async def revoke(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    body = decode(await request.json_body(), RevocationRequest)
    if not body.tokens and not body.certificates:
        raise invalid_field("tokens", "nothing to revoke; set `tokens` or `certificates`")
    entries = [
        *(_token_revocation(service, token) for token in body.tokens),
        *(_certificate_revocation(service, certificate) for certificate in body.certificates),
    ]
    holders = {entry.name for entry in entries if entry.kind == "certificate"}
    if holders:
        # A serial number alone does not name its holder, so it could belong to any peer.
        peers = None if "" in holders else {name.removeprefix("peer/") for name in holders}
        await prevent_rejoin(service, peers, request.timeout_s())
    request.outlive_credential()
    pending, index = await service.gateway.change_config(RevocationChange(tuple(entries)), request.timeout_s())
    stored = service.peer.raft.config.revocations
    revoked = [_render(stored.get(entry.id, entry)) for entry in entries]
    return service.responses.json(encode(RevocationResultInfo(revoked, pending)), index=index)


@route(api.LIST)
async def list_revocations(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    info = RevocationListInfo([_render(entry) for entry in service.peer.raft.config.revocations.values()])
    return service.responses.json(encode(info), index=index, headers=headers)


@route(api.DELETE)
async def delete_revocation(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    await service.gateway.read_index(request.timeout_s())
    if request.path_param not in service.peer.raft.config.revocations:
        detail = f"revocation {request.path_param[:100]!r} not found; see `quorate cluster revocations list`"
        raise ProblemError(404, "not_found", detail, field="id")
    _, index = await service.gateway.change_config(RevocationChange(delete=(request.path_param,)), request.timeout_s())
    return service.responses.build(b"", "text/plain", status=204, index=index)


def _token_revocation(service: HttpService, token: str) -> Revocation:
    tokens, now_ms = service.settings.tokens, service.peer.wall_ms()
    if len(token) == HASH_LENGTH:
        return Revocation("token", token, tokens.get(token, ""), now_ms)
    for digest, name in tokens.items():
        if name == token:
            return Revocation("token", digest, name, now_ms)
    detail = (
        f"the token file of peer {service.peer.id} has no token named {token!r}; send the request to a peer that has "
        "it, or give the token's hash instead of its name"
    )
    raise ProblemError(404, "not_found", detail, field="tokens")


def _certificate_revocation(service: HttpService, certificate: str) -> Revocation:
    digits = certificate.replace(":", "")
    if _SERIAL.fullmatch(digits):
        return Revocation("certificate", f"{int(digits, 16):x}", "", service.peer.wall_ms())
    try:
        serial, principal = certs.describe(certificate.encode("ascii", "replace"), service.peer.cluster)
    except certs.CertsError as error:
        raise invalid_field("certificates", f"cannot revoke the certificate: {error}") from error
    if not _SERIAL.fullmatch(serial):
        raise invalid_field("certificates", "cannot revoke the certificate: its serial number is invalid")
    return Revocation("certificate", serial, principal[:80], service.peer.wall_ms())


def _render(entry: Revocation) -> RevocationInfo:
    return RevocationInfo(entry.id, entry.kind, entry.name, format_time(entry.at_ms))
