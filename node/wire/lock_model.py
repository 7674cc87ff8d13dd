"""What may be asked of sessions, locks, semaphores and elections, and how they are told.

Law: every limit of the log stands in a type here too, so that what cannot be never reaches it.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.commands.coordination import (
    DATA_BYTES_MAX,
    MAX_NAMES,
    MAX_TTL_MS,
    MIN_TTL_MS,
    PrimitiveKind,
)
from quorate.node.admission.errors import ProblemInfo
from quorate.node.wire.model import WaitSeconds
from quorate.node.wire.names import PATTERN_END, Identifier, Key

MAX_NAME_LENGTH = 256
MAX_LINE_S = 365 * 24 * 3600
"""A place may wait for so long; a request waits for less, and comes again."""
MAX_DELAY_S = 3600
MAX_TOGETHER = 1_000
"""Places asked for at once."""

Ttl = Annotated[
    float,
    Meta(
        ge=MIN_TTL_MS / 1000,
        le=MAX_TTL_MS / 1000,
        description=f"seconds, {MIN_TTL_MS // 1000} to {MAX_TTL_MS // 1000:,}",
    ),
]
Wait = Annotated[float, Meta(ge=0, le=MAX_LINE_S, description=f"seconds, 0 (not at all) to {MAX_LINE_S:,}")]
Delay = Annotated[float, Meta(ge=0, le=MAX_DELAY_S, description=f"seconds, 0 to {MAX_DELAY_S:,}")]
Priority = Annotated[int, Meta(ge=-100, le=100, description="a whole number from -100 to 100; higher goes first")]
Permits = Annotated[int, Meta(ge=1, le=1_000_000, description="a whole number from 1 to 1,000,000")]
Fence = Annotated[int, Meta(ge=1, le=1 << 60, description="the number that came with the grant")]
SessionId = Annotated[
    str, Meta(pattern=r"^[A-Za-z0-9_-]{1,64}" + PATTERN_END, description="the id that POST /v1/sessions answered with")
]
Owner = Annotated[
    str,
    Meta(pattern=r"^[^\x00-\x1f\x7f]{1,128}" + PATTERN_END, description="1 to 128 characters, no control characters"),
]
PrimitiveName = Annotated[
    str,
    Meta(
        pattern=rf"^[^\x00-\x1f\x7f]{{1,{MAX_NAME_LENGTH}}}" + PATTERN_END,
        description=f"1 to {MAX_NAME_LENGTH} characters of any alphabet, no control characters",
    ),
]
Why = Annotated[str, Meta(max_length=256, description="at most 256 characters, remembered with it")]


# --- sessions ---------------------------------------------------------------------------------------------------------
class SessionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`label`: what the client calls itself, for people."""

    ttl: Ttl
    label: Annotated[str, Meta(max_length=256, description="at most 256 characters")] = ""


class SessionInfo(msgspec.Struct):
    """Count `expires_in` (seconds) from before you asked. `places`: held and waited for, all that hangs on it."""

    id: str
    ttl: float
    label: str
    expires_in: float
    places: int


class AcquisitionInfo(msgspec.Struct):
    """`fence`: null while it waits. `keys`: of the requests that hold it."""

    kind: str
    namespace: str
    name: str
    owner: str
    fence: int | None
    keys: list[str]


class SessionDetailInfo(SessionInfo):
    """`holds`: the oldest 1,000 of its places."""

    holds: list[AcquisitionInfo]


# --- who asks ---------------------------------------------------------------------------------------------------------
class OwnerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A `session`, and within it an `owner` if it serves several; or only an `owner`, who has a session of his own."""

    session: SessionId | None = None
    owner: Owner | None = None


class AcquireRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`ttl`: of the session that an owner without one gets. `wait`: in the line; the request is held for as long, or as
    `Prefer: wait=5` says."""

    ttl: Ttl | None = None
    wait: Wait = 0
    priority: Priority = 0


class LockRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`shared`: to read, beside others who do. `delay`: should its holder die, nobody gets it for so long. `also`:
    taken together with it, all or none; who always names them in the same order cannot run into a deadlock."""

    shared: bool = False
    delay: Delay = 0
    also: Annotated[
        list[PrimitiveName], Meta(max_length=MAX_NAMES - 1, description=f"at most {MAX_NAMES - 1} names")
    ] = []


class SemaphoreRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`limit`: of all permits together; while the semaphore is in use everybody has to say the same."""

    limit: Permits
    permits: Permits = 1


class CampaignRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`value`: what the leader, or the member, says with its place: an address, for example."""

    value: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


class RingRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`priority`: where it stands in the ring; the token goes from the highest to the lowest of those who wait, and
    begins anew. `hold`: seconds, counted from before you asked, after which the next has it."""

    hold: Ttl = 10.0


class BatchItemRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One of many. `key`: its own, as the header Idempotency-Key of the call for it alone would be. `body`: what that
    call takes, without `session` and `ttl`."""

    kind: PrimitiveKind
    name: PrimitiveName
    key: Key
    body: msgspec.Raw
    namespace: Identifier = "default"


class BatchAcquireRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Places for one session. `wait`: for so long the answer goes on while any of them waits."""

    requests: Annotated[
        list[BatchItemRequest],
        Meta(min_length=1, max_length=MAX_TOGETHER, description=f"1 to {MAX_TOGETHER:,} requests"),
    ]
    wait: WaitSeconds = 30.0


class RenewRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """With a `fence` it is refused if that grant has ended."""

    fence: Fence | None = None


class ReleaseRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`fence`: of the grant; without it the request is taken back, granted or not. `key`: only what the request with
    that Idempotency-Key took."""

    fence: Fence | None = None
    key: Key | None = None
    also: Annotated[
        list[PrimitiveName], Meta(max_length=MAX_NAMES - 1, description=f"at most {MAX_NAMES - 1} names")
    ] = []


class ProclaimRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    fence: Fence
    value: msgspec.Raw


class BreakRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Taken from the holder with this `fence`, or from all holders."""

    fence: Fence | None = None
    why: Why = ""


# --- what is told -----------------------------------------------------------------------------------------------------
class GrantInfo(msgspec.Struct):
    """`fence`: null while it waits (202): ask again under the same key, here or elsewhere, and you keep your place.
    `fences`: by name, of what was taken together. `expires_in` (seconds): how long the session lasts unless it is
    renewed. `ahead`: so many are served before; null for who waits no more."""

    name: str
    fence: int | None
    fences: dict[str, int]
    session: str
    owner: str
    expires_in: float
    ahead: int | None = None


class BatchItemInfo(msgspec.Struct, omit_defaults=True):
    """One line for each request at once, and another for who waits (202) when its turn comes. `fences`: by name, of
    what it holds (200). `problem`: why it has no place (any more). A request without a second line still waits: ask
    again under its key."""

    key: str
    status: int
    fences: dict[str, int] = {}
    problem: ProblemInfo | None = None


class HolderInfo(msgspec.Struct):
    """Who has a place. `session`: its id, or `<task>.<fence>` of an attempt. `fence`: null while it waits. `share`:
    permits of a semaphore; null for everything. `value`: what it says with it. `program`: as the client of the session
    calls itself."""

    session: str
    owner: str
    fence: int | None
    share: int | None
    priority: int
    since: str
    principal: str
    value: msgspec.Raw | None = None
    program: str = ""


class BreakInfo(msgspec.Struct):
    """The last time somebody took it from its holder."""

    at: str
    principal: str
    why: str
    owner: str
    fence: int


class PrimitiveInfo(msgspec.Struct):
    """A lock, semaphore or election. `holders`: the oldest first. `waiting`: so many; `line`: the first 100 of
    them in the order of their turns. `limit`: of a semaphore. `rests_for`: seconds for
    which nobody gets it, because its holder died."""

    namespace: str
    name: str
    holders: list[HolderInfo]
    waiting: int
    line: list[HolderInfo]
    limit: int | None
    rests_for: float
    broken: BreakInfo | None


class PrimitiveListInfo(msgspec.Struct):
    """Those in use, by name; `line` is left out. `cursor`: ask with it for what comes next; null at the end."""

    found: list[PrimitiveInfo]
    cursor: str | None


class RevokedFencesInfo(msgspec.Struct):
    """What is worth nothing any more."""

    fences: list[int]


MAX_VALUE_BYTES = DATA_BYTES_MAX
