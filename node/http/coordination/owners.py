"""Who asks for a place, and for which thing: read from a request.

Laws: a session is used only by the principal that opened it. An owner without one has a session of his own, whose id
follows from principal and owner, so that whichever peer he asks finds the same.
"""

from hashlib import blake2b
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

import msgspec

from quorate.consensus.fsm.records.locks import Address
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.wire.lock_model import OwnerRequest, PrimitiveName, SessionId
from quorate.node.wire.names import Identifier

DEFAULT_NAMESPACE: Final = "default"
NO_KEY: Final = " "
"""Of requests without one: the same owner asking again is then the same request. No Idempotency-Key looks so."""


class ResolvedOwner(NamedTuple):
    """`is_own`: the session is that of the owner alone."""

    session: str
    name: str
    has_implicit_session: bool


def parse_address(call: HttpRequest, kind: str, asked: dict[str, str]) -> Address:
    """Raises Problem."""
    return kind, parse_namespace(call, asked), parse_name(call)


def parse_namespace(call: HttpRequest, asked: dict[str, str]) -> str:
    namespace = asked.get("namespace", DEFAULT_NAMESPACE)
    try:
        msgspec.convert(namespace, Identifier)
    except msgspec.ValidationError:
        raise invalid_field("namespace", f"got {namespace[:100]!r}, which cannot be the name of a namespace") from None
    call.authorize(namespace)
    return namespace


def parse_name(call: HttpRequest) -> str:
    """Of any alphabet, percent-encoded as UTF-8."""
    try:
        return msgspec.convert(unquote_to_bytes(call.raw_path_param).decode(), PrimitiveName)
    except UnicodeDecodeError:
        raise invalid_field(
            "name", f"got {call.raw_path_param[:100]!r}, expected a name in UTF-8, percent-encoded"
        ) from None
    except msgspec.ValidationError:
        detail = "expected 1 to 256 characters of any alphabet, no control characters"
        raise invalid_field("name", f"got {call.raw_path_param[:100]!r}, {detail}") from None


async def resolve_owner(service: HttpService, call: HttpRequest, asked: OwnerRequest) -> ResolvedOwner:
    """Raises Problem."""
    if asked.session is not None:
        await authorize_session(service, call, asked.session)
        return ResolvedOwner(asked.session, asked.owner or "", False)
    if asked.owner is None:
        raise invalid_field("owner", "who asks? send `session`, or `owner` with a name of your own")
    return ResolvedOwner(implicit_session_id(call.principal, asked.owner), asked.owner, True)


async def resolve_session(service: HttpService, call: HttpRequest, text: str) -> str:
    """The id of a session of who asks, from a path or a query. Raises Problem."""
    try:
        session = msgspec.convert(text, SessionId)
    except msgspec.ValidationError:
        detail = f"got {text[:100]!r}, expected the id that POST /v1/sessions answered with"
        raise invalid_field("session", detail) from None
    await authorize_session(service, call, session)
    return session


async def authorize_session(service: HttpService, call: HttpRequest, session: str) -> None:
    """Raises Problem (403) if somebody else opened it. That there is none is for the log to say."""
    sessions = service.peer.machine.coordination.sessions
    if session not in sessions:
        await service.gateway.read_index(call.timeout_s())
    known = sessions.get(session)
    if known is not None and known.principal != call.principal:
        detail = f"principal {call.principal!r} did not open this session; use one of your own"
        raise ProblemError(403, "forbidden", detail, field="session")


def implicit_session_id(principal: str, owner: str) -> str:
    return f"owner-{_digest(principal, owner)}"


def keyed_session_id(principal: str, key: str) -> str:
    """Of `POST /v1/sessions` under an Idempotency-Key."""
    return f"key-{_digest(principal, key)}"


def _digest(principal: str, name: str) -> str:
    return blake2b(f"{principal}\0{name}".encode(), digest_size=16, person=b"session").hexdigest()
