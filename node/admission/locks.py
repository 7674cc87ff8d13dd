"""Converts requests for locks, semaphores, elections, memberships and rings to log commands."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from quorate.api.locks import AcquireRequest, CampaignRequest, LockRequest, RingRequest, SemaphoreRequest
from quorate.consensus.fsm.records.coordination import Address, Party
from quorate.consensus.protocol.commands import Acquire
from quorate.consensus.protocol.commands.coordination import DATA_BYTES_MAX, EXCLUSIVE, MEMBERS_MAX, UNLIMITED
from quorate.node.admission.decode import MAX_DEPTH, check_depth, decode
from quorate.node.admission.errors import invalid_field, too_large
from quorate.scheduling.model.limits import PrimitiveKind

READER_SHARE: Final = 1
"""Number of permits that each holder of a shared (read) lock takes. Locks are stored like semaphores."""


class AcquireOptions(NamedTuple):
    """The options of an acquire request that differ between locks, semaphores, elections and the other primitives."""

    share: int = EXCLUSIVE
    limit: int = UNLIMITED
    delay_s: float = 0
    also: tuple[str, ...] = ()
    data: bytes = b""
    hold_s: float = 0


def _lock_options(body: LockRequest) -> AcquireOptions:
    return AcquireOptions(READER_SHARE if body.shared else EXCLUSIVE, delay_s=body.delay, also=tuple(body.also))


def _semaphore_options(body: SemaphoreRequest) -> AcquireOptions:
    if body.permits > body.limit:
        raise invalid_field(
            "permits", f"the request asks for {body.permits} permits, but the semaphore's limit is {body.limit}"
        )
    return AcquireOptions(body.permits, body.limit)


def _election_options(body: CampaignRequest) -> AcquireOptions:
    return AcquireOptions(data=encode_value(body.value))


def _membership_options(body: CampaignRequest) -> AcquireOptions:
    return AcquireOptions(READER_SHARE, MEMBERS_MAX, data=encode_value(body.value))


def _ring_options(body: RingRequest) -> AcquireOptions:
    return AcquireOptions(hold_s=body.hold)


REQUEST_TYPES: Final[dict[PrimitiveKind, tuple[type[AcquireRequest], Callable[[Any], AcquireOptions]]]] = {
    "lock": (LockRequest, _lock_options),
    "semaphore": (SemaphoreRequest, _semaphore_options),
    "election": (CampaignRequest, _election_options),
    "membership": (CampaignRequest, _membership_options),
    "ring": (RingRequest, _ring_options),
}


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
        check_depth(msgspec.json.decode(encoded), MAX_DEPTH, "value")
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise invalid_field("value", f"the value is not valid JSON: {error}") from None
    return encoded


def parse_acquire(kind: PrimitiveKind, body: bytes) -> tuple[AcquireRequest, AcquireOptions]:
    """Decode and validate the body of a request to acquire a lock, semaphore or other coordination primitive."""
    request_type, to_options = REQUEST_TYPES[kind]
    request = decode(body, request_type)
    return request, to_options(request)


def build_acquire(
    kind: PrimitiveKind,
    address: Address,
    body: AcquireRequest,
    options: AcquireOptions,
    owner: Party,
    key: str,
    principal: str,
) -> Acquire:
    """Build the Raft log command that acquires a lock or other coordination primitive."""
    return Acquire(
        kind,
        address[1],
        (address[2], *options.also),
        *owner,
        key,
        options.share,
        options.limit,
        body.priority,
        round(body.wait * 1000),
        round(options.delay_s * 1000),
        options.data,
        principal,
        round(options.hold_s * 1000),
    )
