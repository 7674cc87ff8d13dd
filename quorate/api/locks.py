"""Schemas and endpoints for locks, semaphores, elections, memberships and token rings.

These five primitives share one model of holders and waiters, so `/v1/locks` serves all of them and selects one with
the `kind` parameter. `/v1/elections` offers the same operations with `kind=election`.

Invariant: the request types enforce every limit of the log commands, so an invalid request never reaches the log.
"""

from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    IDEMPOTENT,
    WAIT_HEADERS,
    Endpoint,
    Resource,
    read,
)
from quorate.api.parameters import ListingQuery, NamespaceQuery, NamespaceReadQuery
from quorate.api.sessions import Ttl
from quorate.api.types import (
    Key,
    Owner,
    PrimitiveName,
    Priority,
    SessionId,
    ShortText,
    integer_range,
    seconds_range,
)
from quorate.scheduling.model.limits import MAX_LOCK_NAMES, PrimitiveKind

MAX_QUEUE_WAIT_S: Final = 365 * 24 * 3600
"""Maximum seconds that a client can wait for a lock. A long wait spans several HTTP requests."""
MAX_DELAY_S: Final = 3600

Wait = Annotated[float, seconds_range(0, MAX_QUEUE_WAIT_S)]
Delay = Annotated[float, seconds_range(0, MAX_DELAY_S)]
Permits = Annotated[int, integer_range(1, 1000000)]
FurtherNames = Annotated[
    list[PrimitiveName], Meta(max_length=MAX_LOCK_NAMES - 1, description=f"at most {MAX_LOCK_NAMES - 1} names")
]
Fence = Annotated[int, Meta(ge=1, lt=1 << 53, description="the fencing token returned on acquisition")]


class OwnerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Identifies who holds or requests a lock or other primitive. At least one field is required.

    Attributes:
        session: Session ID. If omitted, the server manages an implicit session for `owner`.
        owner: Owner name, which distinguishes owners that share a session.
    """

    session: SessionId | None = None
    owner: Owner | None = None


class AcquireRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The fields shared by all requests to acquire a lock, semaphore or other coordination primitive.

    Attributes:
        ttl: Time to live in seconds of the session that the server opens if `session` is omitted. It is required in
            that case.
        wait: Seconds to stay in the wait queue. The response blocks for this long, unless `Prefer: wait` sets another
            limit.
        priority: Waiters with a higher priority are served first.
    """

    ttl: Ttl | None = None
    wait: Wait = 0
    priority: Priority = 0


class LockRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to acquire a lock.

    Attributes:
        shared: Whether to acquire a shared (read) lock.
        delay: Lock delay: seconds for which the lock stays unavailable after its holder's session expires.
        also: Further locks to acquire, all or none. Use a consistent order to avoid deadlocks.
    """

    shared: bool = False
    delay: Delay = 0
    also: FurtherNames = []


class SemaphoreRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to acquire permits from a semaphore.

    Attributes:
        limit: Total number of permits. All concurrent users must specify the same limit.
        permits: Number of permits to acquire.
    """

    limit: Permits
    permits: Permits = 1


class CampaignRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to become a candidate in a leader election, or to join a membership group.

    Attributes:
        value: JSON value to publish, such as an address.
    """

    value: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


class RingRequest(AcquireRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request for a turn in a token ring (provisional), which rotates among its waiters in descending priority.

    Attributes:
        hold: Seconds after which the token passes to the next waiter. To be safe, the client should measure this time
            from when it sent the request.
    """

    hold: Ttl = 10.0


REQUEST_TYPES: Final[dict[PrimitiveKind, type[AcquireRequest]]] = {
    "lock": LockRequest,
    "semaphore": SemaphoreRequest,
    "election": CampaignRequest,
    "membership": CampaignRequest,
    "ring": RingRequest,
}
"""The request that acquires each kind of primitive."""


class RenewRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to renew the session that holds a lock or other primitive.

    Attributes:
        fence: If set, the request fails unless the lock is still held with this fencing token.
    """

    fence: Fence | None = None


class ReleaseRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to release a lock or other primitive, or to stop waiting for it.

    Attributes:
        fence: Fencing token that the holder received. If omitted, the owner is removed whether it holds the lock or is
            still waiting.
        key: If set, only the acquisition with this idempotency key is released.
        also: Names of other locks that were requested together with this one. It cannot be combined with `fence`.
    """

    fence: Fence | None = None
    key: Key | None = None
    also: FurtherNames = []


class ProclaimRequest(OwnerRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to update the value, such as an address, that an elected leader or a group member publishes.

    Attributes:
        fence: Fencing token that the caller received when it became the leader or a member.
        value: The JSON value to publish.
    """

    fence: Fence
    value: msgspec.Raw


class ForceReleaseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """An operator's request to take a lock or other primitive away from its holders.

    Attributes:
        fence: Fencing token of the holder to remove. If omitted, all holders are removed.
        reason: Free-text reason, recorded for operators.
        immediate: Admit the next waiter at once, although the holder may still be working. By default, the next waiter
            is admitted when the holder has released the lock or its lease has ended.
    """

    fence: Fence | None = None
    reason: ShortText = ""
    immediate: bool = False


class GrantInfo(msgspec.Struct):
    """The response to a request for a lock or other primitive: acquired (200), or still in the wait queue (202).

    After a 202, repeat the request on any peer with the same idempotency key to keep the position.

    Attributes:
        name: Name of the lock or other primitive.
        fence: Fencing token. Null while waiting.
        fences: Fencing tokens of all locks acquired together, by name.
        session: Session ID.
        owner: Name of the holder or waiter.
        expires_in: Seconds until the session expires unless it is renewed, or until a ring's hold time ends if that is
            sooner.
        ahead: Number of waiters ahead in the queue. Null once granted.
    """

    name: str
    fence: int | None
    fences: dict[str, int]
    session: str
    owner: str
    expires_in: float
    ahead: int | None = None


class HolderInfo(msgspec.Struct):
    """A client or task attempt that holds or waits for a lock or other primitive.

    Attributes:
        session: Session ID, or `<task ID>.<fencing token>` if the owner is a task attempt.
        owner: Name of the holder or waiter.
        fence: Fencing token. Null while waiting.
        permits: Number of permits. Null for exclusive access.
        priority: Effective priority, including any that is inherited from the waiters that this owner blocks.
        since: When it made the request.
        principal: Principal that made the request.
        value: Value that the holder published.
        session_label: Display name of the client.
        revoked: Whether an operator has forced a release, and the cluster is waiting for this holder to stop.
    """

    session: str
    owner: str
    fence: int | None
    permits: int | None
    priority: int
    since: datetime
    principal: str
    value: Any = None
    session_label: str = ""
    revoked: bool = False


class BreakInfo(msgspec.Struct):
    """The most recent forced release of a lock or other primitive by an operator.

    Attributes:
        at: When the release was forced.
        principal: Principal that forced the release.
        reason: The reason that the principal gave.
        owner: Name of the former holder.
        fence: Fencing token of the former holder.
    """

    at: datetime
    principal: str
    reason: str
    owner: str
    fence: int


class PrimitiveInfo(msgspec.Struct):
    """The state of a lock, semaphore, election, membership or ring.

    Attributes:
        name: Name of the lock or other primitive.
        holders: Current holders, oldest first.
        holding: Number of holders.
        waiting: Number of waiters.
        waiters: The first 100 waiters, in queue order.
        limit: Total number of permits of a semaphore.
        delay_remaining: Seconds for which the lock remains unavailable because its last holder's session expired.
        broken: The most recent forced release.
    """

    namespace: str
    name: str
    holders: list[HolderInfo]
    holding: int
    waiting: int
    waiters: list[HolderInfo]
    limit: int | None
    delay_remaining: float
    broken: BreakInfo | None

    @property
    def leader(self) -> HolderInfo | None:
        """The leader of an election, or None if there is no leader."""
        return self.holders[0] if self.holders else None


class PrimitiveListInfo(msgspec.Struct):
    """A page of the locks, semaphores or similar primitives in use, sorted by name.

    To keep the response small, each item lists only its first 10 `holders` and no `waiters`.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
    """

    items: list[PrimitiveInfo]
    cursor: str | None = None


class RevokedFencesInfo(msgspec.Struct):
    """The result of forcibly releasing a lock or other primitive.

    Attributes:
        fences: The fencing token of each holder that was removed.
    """

    fences: list[int]


class LockQuery(NamespaceQuery, kw_only=True):
    """Selects the lock of an operation.

    Attributes:
        kind: Kind of lock. Each kind has its own set of names.
    """

    kind: PrimitiveKind = "lock"


class LockReadQuery(NamespaceReadQuery, kw_only=True):
    """Reads one lock.

    Attributes:
        kind: Kind of lock. Each kind has its own set of names.
    """

    kind: PrimitiveKind = "lock"


class LockListQuery(ListingQuery, kw_only=True):
    """Reads one page of locks.

    Attributes:
        kind: Kind of lock. Each kind has its own set of names.
    """

    kind: PrimitiveKind = "lock"


class ProclaimQuery(NamespaceQuery, kw_only=True):
    """Selects a lock whose holders publish a value.

    Attributes:
        kind: Kind of lock.
    """

    kind: Literal["election", "membership"] = "election"


class ElectionQuery(LockQuery, kw_only=True):
    """Selects the election of an operation."""

    kind: Literal["election"] = "election"


class ElectionReadQuery(LockReadQuery, kw_only=True):
    """Reads one election."""

    kind: Literal["election"] = "election"


class ElectionListQuery(LockListQuery, kw_only=True):
    """Reads one page of elections."""

    kind: Literal["election"] = "election"


_LOCK: Final = Resource("/v1/locks/{name}", "lock_", LockQuery)

LIST: Final = read("/v1/locks", "locks", "List the locks in use", PrimitiveListInfo, LockListQuery)
GET: Final = _LOCK.get("lock", "Get the holders and waiters", PrimitiveInfo, LockReadQuery)
ACQUIRE: Final = Endpoint(
    "POST",
    "/v1/locks/{name}/acquire",
    "lock_acquire",
    "Acquire a lock, with the request type of its `kind`; 202 means that the request is still queued",
    GrantInfo,
    permission="submit",
    requests=(LockRequest, SemaphoreRequest, CampaignRequest, RingRequest),
    body_required=True,
    may_be_pending=True,
    query=LockQuery,
    headers=("Idempotency-Key", *WAIT_HEADERS),
)
RENEW: Final = _LOCK.action(
    "renew",
    "Renew the holder's session and confirm that it is still the holder",
    "submit",
    RenewRequest,
    GrantInfo,
    retry=IDEMPOTENT,
    body_required=True,
)
RELEASE: Final = _LOCK.action(
    "release",
    "Release the grant, or leave the wait queue",
    "submit",
    ReleaseRequest,
    bytes,
    retry=IDEMPOTENT,
    body_required=True,
)
FORCE_RELEASE: Final = _LOCK.action(
    "force-release",
    "Revoke the grant of one or all of the current holders",
    "operate",
    ForceReleaseRequest,
    RevokedFencesInfo,
)
PROCLAIM: Final = _LOCK.action(
    "proclaim",
    "Update the value that a leader or a member publishes",
    "submit",
    ProclaimRequest,
    bytes,
    retry=IDEMPOTENT,
    query=ProclaimQuery,
)
LIST_ELECTIONS: Final = replace(
    LIST, path="/v1/elections", name="elections", summary="List the elections in use", query=ElectionListQuery
)
GET_ELECTION: Final = replace(GET, path="/v1/elections/{name}", name="election", query=ElectionReadQuery)
CAMPAIGN: Final = replace(
    ACQUIRE,
    path="/v1/elections/{name}/campaign",
    name="election_campaign",
    summary="Campaign in an election; 202 means that the request is still queued",
    requests=(CampaignRequest,),
    query=ElectionQuery,
)
RENEW_ELECTION: Final = replace(RENEW, path="/v1/elections/{name}/renew", name="election_renew", query=ElectionQuery)
RESIGN: Final = replace(RELEASE, path="/v1/elections/{name}/resign", name="election_resign", query=ElectionQuery)
FORCE_RELEASE_ELECTION: Final = replace(
    FORCE_RELEASE, path="/v1/elections/{name}/force-release", name="election_force_release", query=ElectionQuery
)
PROCLAIM_ELECTION: Final = replace(PROCLAIM, path="/v1/elections/{name}/proclaim", name="election_proclaim")
