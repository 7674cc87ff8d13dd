"""Converts requests for locks, semaphores, elections, memberships and rings to log commands."""

from typing import Any, Final

import msgspec

from quorate.api.locks import REQUEST_TYPES, AcquireRequest, CampaignRequest, LockRequest, RingRequest, SemaphoreRequest
from quorate.consensus.fsm.records.coordination import Party
from quorate.consensus.protocol.commands import Acquire
from quorate.consensus.protocol.commands.coordination import DATA_BYTES_MAX, EXCLUSIVE, MEMBERS_MAX
from quorate.node.admission.decode import decode
from quorate.node.admission.depth import check_depth
from quorate.node.admission.errors import invalid_field, too_large
from quorate.scheduling.model.limits import PrimitiveKind

READER_SHARE: Final = 1
"""Number of permits that each holder of a shared (read) lock takes. Locks are stored like semaphores."""


def encode_value(value: msgspec.Raw | msgspec.UnsetType) -> bytes:
    """Return `value` as compact JSON. Raise `ProblemError` if it is too large or nested too deeply."""
    if isinstance(value, msgspec.UnsetType):
        return b""
    encoded = msgspec.json.format(bytes(value), indent=-1)
    if len(encoded) > DATA_BYTES_MAX:
        raise too_large(
            "value", f"the value is too large: got {len(encoded):,} bytes, expected at most {DATA_BYTES_MAX:,}"
        )
    try:
        msgspec.json.decode(encoded)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise invalid_field("value", f"the value is not valid JSON: {error}") from None
    check_depth(encoded, "value")
    return encoded


def parse_acquire(kind: PrimitiveKind, body: bytes) -> tuple[AcquireRequest, dict[str, Any]]:
    """Decode and validate a request. Return it with the fields of `Acquire` that depend on the kind of primitive."""
    request = decode(body, REQUEST_TYPES[kind])
    if isinstance(request, LockRequest):
        share = READER_SHARE if request.shared else EXCLUSIVE
        return request, {"share": share, "delay_ms": round(request.delay * 1000)}
    if isinstance(request, SemaphoreRequest):
        if request.permits > request.limit:
            detail = f"the request asks for {request.permits} permits, but the semaphore's limit is {request.limit}"
            raise invalid_field("permits", detail)
        return request, {"share": request.permits, "limit": request.limit}
    if isinstance(request, CampaignRequest):
        sharing = {"share": READER_SHARE, "limit": MEMBERS_MAX} if kind == "membership" else {}
        return request, {"data": encode_value(request.value), **sharing}
    assert isinstance(request, RingRequest)
    return request, {"hold_ms": round(request.hold * 1000)}


def build_acquire(
    address: tuple[PrimitiveKind, str, str],
    request: AcquireRequest,
    options: dict[str, Any],
    owner: Party,
    key: str,
    principal: str,
) -> Acquire:
    """Build the Raft log command that acquires a lock or other coordination primitive."""
    kind, namespace, name = address
    names = (name, *request.also) if isinstance(request, LockRequest) else (name,)
    wait_ms = round(request.wait * 1000)
    return Acquire(
        kind, namespace, names, *owner, key, priority=request.priority, wait_ms=wait_ms, principal=principal, **options
    )
