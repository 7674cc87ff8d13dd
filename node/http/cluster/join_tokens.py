"""`/v1/cluster/invitations` and `/v1/cluster/join`: how a peer comes in that nobody has named.

Laws: a token is told once, and only what it hashes to is kept. A guess never reaches the log. A joining that was
interrupted at any moment is repeated with the same `newcomer` and told the same.
"""

import hmac
import re
import secrets
from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web
from msgspec import Meta

from quorate.consensus.fsm.records.join_tokens import JoinTokenRecord
from quorate.consensus.protocol.commands import CreateJoinToken, Done, Join, RevokeJoinToken
from quorate.consensus.protocol.members import ConfChange
from quorate.node.admin.join_bundle import JoinBundle, JoinBundleIssuer, JoinRejectedError
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.cluster.members import ADDRESS, PEER_ID_PATTERN
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode, format_time

TOKEN: Final = re.compile(r"quorate_join_([a-z0-9]{6,31})\.([A-Za-z0-9_-]{43})(?:\.([A-Za-z0-9_-]{43}))?")
"""Name, secret, and fingerprint of the cluster's certificate authorities."""
ID_ALPHABET: Final = "abcdefghjkmnpqrstuvwxyz23456789"
"""Without those that are mistaken for one another."""
INVALID_JOIN_TOKEN: Final = ProblemError(
    403, "no_invitation", "no such invitation; ask for another: quorate members invite", field="token"
)


class JoinTokenRequest(msgspec.Struct, forbid_unknown_fields=True):
    """`uses`: newcomers that may come with it. `ttl`: seconds. `role`: a `voter` learns first."""

    uses: Annotated[int, Meta(ge=1, le=64, description="a whole number from 1 to 64")] = 1
    ttl: Annotated[float, Meta(ge=1, le=2_592_000, description="seconds from 1 to 2,592,000")] = 3_600.0
    role: Literal["voter", "nonvoter"] = "nonvoter"


class NewJoinTokenInfo(msgspec.Struct):
    """`token`: told this once. `join`: where newcomers ask. `certificates`: that peer can make them."""

    id: str
    token: str
    join: str
    expires_at: str
    role: str
    uses: int
    certificates: bool


class JoinTokenInfo(msgspec.Struct):
    """`joined`: the peers that have come with it."""

    id: str
    role: str
    uses: int
    joined: Sequence[str]
    expires_at: str
    by: str


class JoinTokenListInfo(msgspec.Struct):
    invitations: Sequence[JoinTokenInfo]


class JoinRequest(msgspec.Struct, forbid_unknown_fields=True):
    """`newcomer`: a secret of its own, the same in every try. `id`: "" for one that is made up. `request`: to sign a
    certificate (PEM); "" if it has one, or the cluster has none.
    """

    token: Annotated[str, Meta(max_length=200)]
    newcomer: Annotated[str, Meta(min_length=43, max_length=128, description="43 to 128 characters")]
    raft: Annotated[str, Meta(pattern=ADDRESS, min_length=3, max_length=260, description="host:port")]
    http: Annotated[str, Meta(pattern=ADDRESS, min_length=3, max_length=260, description="host:port")]
    id: Annotated[str, Meta(pattern=f"{PEER_ID_PATTERN}|^\\Z", description="1 to 31 of a-z, 0-9 and `-`")] = ""
    request: Annotated[str, Meta(max_length=4_096)] = ""


class JoinInfo(msgspec.Struct):
    id: str
    role: str
    given: JoinBundle


async def create_join_token(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.optional_json_body(), JoinTokenRequest)
    welcome = _require_issuer(service)
    name = "".join(secrets.choice(ID_ALPHABET) for _ in range(8))
    secret = secrets.token_urlsafe(32)
    command = CreateJoinToken(
        name, _hash_secret(secret), asked.uses, round(asked.ttl * 1_000), asked.role, call.principal
    )
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    fingerprint = welcome.fingerprint()
    made = NewJoinTokenInfo(
        id=name,
        token=f"quorate_join_{name}.{secret}" + (f".{fingerprint}" if fingerprint else ""),
        join=welcome.url,
        expires_at=format_time(int(outcome.value[0])),
        role=asked.role,
        uses=asked.uses,
        certificates=welcome.issues_certificates,
    )
    return service.responses.json(encode(made), status=201, headers={"Cache-Control": "no-store"})


async def list_join_tokens(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    index, headers = await prepare_read(service, call, call.query("consistency").get("consistency"))
    known = service.peer.machine.join_tokens
    told = [
        JoinTokenInfo(one.name, one.role, one.uses, sorted(one.joined), format_time(one.until_ms), one.by)
        for one in sorted(known.values(), key=lambda one: (one.until_ms, one.name))
    ]
    return service.responses.json(encode(JoinTokenListInfo(told)), index=index, headers=headers)


async def revoke_join_token(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    if call.path_param not in service.peer.machine.join_tokens:
        await service.gateway.read_index(call.timeout_s())
    if call.path_param not in service.peer.machine.join_tokens:
        raise ProblemError(
            404, "no_invitation", f"no invitation {call.path_param[:40]!r}; look at the list", field="id"
        )
    index = await service.gateway.propose(RevokeJoinToken(call.path_param), call.timeout_s())
    return service.responses.build(b"", "text/plain", status=204, index=index)


async def get_authorities(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    found = _require_issuer(service).ca_certificates()
    if not found:
        raise ProblemError(404, "not_found", "this cluster has no TLS, and so no certificate authority", field="path")
    return service.responses.build(found, "application/x-pem-file")


async def join(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.json_body(), JoinRequest)
    welcome, newcomer = _require_issuer(service), _hash_secret(asked.newcomer)
    if not TOKEN.fullmatch(asked.token):
        raise INVALID_JOIN_TOKEN
    await service.gateway.read_index(call.timeout_s())
    name, secret = _verify_token(service, asked.token)
    wanted = asked.id or "peer-" + "".join(secrets.choice(ID_ALPHABET) for _ in range(5))
    members = {member.id: member for member in service.peer.status().members}
    before = service.peer.machine.join_tokens[name].joined
    if wanted in members and before.get(wanted) != newcomer:
        raise ProblemError(409, "peer_exists", f"another peer is called {wanted!r}; choose another id", field="id")
    try:  # what cannot work is told before anything is changed
        welcome.issue(wanted, asked.raft, asked.http, asked.request, members.values())
    except JoinRejectedError as unfit:
        raise ProblemError(400, "bad_field", str(unfit), field=unfit.field) from unfit
    outcome = await service.gateway.try_propose(Join(name, secret, newcomer, wanted), call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    peer, role = outcome.value
    member = members.get(peer)  # there already if it was interrupted; somebody may have given it another role since
    role = role if member is None else member.role
    change = ConfChange(peer, "nonvoter" if role == "nonvoter" else "voter", asked.raft)
    index = await service.gateway.change_member(change, call.timeout_s())
    given = welcome.issue(peer, asked.raft, asked.http, asked.request, members.values())
    headers = {"Cache-Control": "no-store"}
    return service.responses.json(encode(JoinInfo(peer, role, given)), index=index, headers=headers)


def _require_issuer(service: HttpService) -> JoinBundleIssuer:
    welcome = service.settings.join_issuer
    if welcome is None:
        raise ProblemError(
            409, "no_welcome", "this peer was started without a cluster file, and lets nobody in; ask another"
        )
    return welcome


def _verify_token(service: HttpService, token: str) -> tuple[str, bytes]:
    """(its name, the hash of its secret). Raises Problem."""
    found = TOKEN.fullmatch(token)
    known: JoinTokenRecord | None = service.peer.machine.join_tokens.get(found[1]) if found else None
    if found is None or known is None or not hmac.compare_digest(known.secret, _hash_secret(found[2])):
        raise INVALID_JOIN_TOKEN
    return known.name, known.secret


def _hash_secret(secret: str) -> bytes:
    return sha256(secret.encode("utf-8", "surrogateescape")).digest()
