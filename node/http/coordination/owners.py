"""Determines which locks or other primitives a request refers to, and on behalf of which owner and session.

Invariants:
- Only the principal that opened a session can use it.
- A request without a session gets an implicit one. Its ID is derived from the principal, the owner name and the
  cluster's secret, so every peer computes the same ID but no client can.
"""

import asyncio
from collections.abc import Callable, Iterator
from hashlib import blake2b
from itertools import islice
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

import msgspec

from quorate.api.locks import OwnerRequest
from quorate.api.parameters import DEFAULT_NAMESPACE, ListingQuery
from quorate.api.types import PrimitiveName
from quorate.consensus.fsm.records.coordination import PrimitiveKey
from quorate.node.admission.errors import ProblemError, invalid_field, no_quorum
from quorate.node.http.parameters import (
    decode_address_cursor,
    decode_name_cursor,
    encode_address_cursor,
    encode_name_cursor,
)
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService

ID_KEY_POLL_S: Final = 0.02

NO_KEY: Final = " "
"""Placeholder key for a lock request without an `Idempotency-Key` header. No valid header has this value."""
Scan = Callable[[str, str | None, str, tuple[str, str]], Iterator[PrimitiveKey]]
"""Iterates over addresses, given the kind, the namespace, a name prefix and the namespace and name to start after."""


class ResolvedOwner(NamedTuple):
    """The owner name and session of a lock request. If the request gave no session, the server manages one for it."""

    session: str
    name: str
    has_implicit_session: bool


def parse_address(request: HttpRequest, kind: str) -> PrimitiveKey:
    """Return the kind, namespace and name of the lock or other primitive in the URL."""
    return kind, request.query.get("namespace", DEFAULT_NAMESPACE), parse_name(request)


def parse_name(request: HttpRequest) -> str:
    """Decode the primitive's name from the path, as percent-encoded UTF-8."""
    try:
        return msgspec.convert(unquote_to_bytes(request.raw_path_param).decode(), PrimitiveName)
    except UnicodeDecodeError:
        raise invalid_field(
            "name", f"got {request.raw_path_param[:100]!r}, expected a name in UTF-8, percent-encoded"
        ) from None
    except msgspec.ValidationError:
        detail = "expected 1 to 256 characters, no control characters"
        raise invalid_field(
            "name", f"invalid name in the URL: got {request.raw_path_param[:100]!r}, {detail}"
        ) from None


async def resolve_owner(service: HttpService, request: HttpRequest, body: OwnerRequest) -> ResolvedOwner:
    if body.session is not None:
        return ResolvedOwner(await authorize_session(service, request, body.session), body.owner or "", False)
    if body.owner is None:
        raise invalid_field(
            "owner",
            "the request does not identify the holder of the lock or other primitive; set `session` or `owner`",
        )
    return ResolvedOwner(await derive_session_id(service, request, "owner", body.owner), body.owner, True)


async def authorize_session(service: HttpService, request: HttpRequest, session: str) -> str:
    """Return `session` if the caller opened it, and raise `ProblemError` (404) if it does not exist.

    An unknown ID must not pass, because another principal could open that session before the command is applied.
    """
    if session not in service.peer.machine.coordination.sessions:
        await service.gateway.read_index(request.timeout_s())
    record = service.peer.machine.coordination.sessions.get(session)
    if record is None:
        raise no_session(session)
    request.caller.check_session(record.principal)
    return session


def no_session(session: str) -> ProblemError:
    detail = f"session {session} does not exist or has ended; anything that it held has been released"
    return ProblemError(404, "no_session", detail, field="session")


async def derive_session_id(service: HttpService, request: HttpRequest, kind: str, name: str) -> str:
    """Derive the ID of the caller's session from an owner name or an idempotency key."""
    key = service.peer.machine.id_key or await _wait_for_id_key(service, request.timeout_s())
    digest = blake2b(f"{request.principal}\0{name}".encode(), digest_size=16, key=key, person=b"session")
    tag = service.shards.tag
    return f"{kind}-{digest.hexdigest()}-{tag}" if tag else f"{kind}-{digest.hexdigest()}"


async def _wait_for_id_key(service: HttpService, timeout_s: float) -> bytes:
    """Wait for the secret that a new cluster commits just after its first election. The simulator uses none."""
    deadline = service.peer.now() + timeout_s
    while service.peer.ports.id_key and not service.peer.machine.id_key:
        if service.peer.now() >= deadline:
            raise no_quorum()
        await asyncio.sleep(ID_KEY_POLL_S)
    return service.peer.machine.id_key


def select_page(query: ListingQuery, scan: Scan, kind: str) -> tuple[list[PrimitiveKey], str | None]:
    """Return the addresses on the page and the cursor of the next page."""
    if query.all_namespaces and query.namespace:
        raise invalid_field("all_namespaces", "`all_namespaces` cannot be combined with `namespace`; remove one")
    (scope,) = query.scope
    after = decode_address_cursor(query.cursor) if scope is None else (scope, decode_name_cursor(query.cursor))
    found = list(islice(scan(kind, scope, query.prefix, after), query.limit + 1))
    if len(found) <= query.limit:
        return found, None
    _, namespace, name = found[-2]
    return found[:-1], encode_address_cursor(namespace, name) if scope is None else encode_name_cursor(name)
