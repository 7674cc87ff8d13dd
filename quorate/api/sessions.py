"""Schemas and endpoints for client sessions. A session is a lease that owns a client's locks and ephemeral keys."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    IDEMPOTENT,
    KEY_HEADERS,
    NDJSON,
    Resource,
    post,
)
from quorate.api.parameters import Query
from quorate.api.types import (
    EmptyRequest,
    Identifier,
    Key,
    PrimitiveName,
    ProblemInfo,
    ShortText,
    WaitSeconds,
    seconds_range,
)
from quorate.scheduling.model.limits import MAX_TTL_MS, MIN_TTL_MS, PrimitiveKind

MAX_BATCH_SIZE: Final = 1_000

Ttl = Annotated[float, seconds_range(MIN_TTL_MS // 1000, MAX_TTL_MS // 1000)]


class SessionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for a new session.

    Attributes:
        ttl: Seconds after which the session expires unless it is renewed.
        label: Display name of the client.
        renew_interval: Seconds between the client's renewals. Defaults to a third of `ttl`. Once a renewal is late by
            half of this interval, a change of leader no longer restarts the TTL.
    """

    ttl: Ttl
    label: ShortText = ""
    renew_interval: Annotated[float, Meta(gt=0, le=MAX_TTL_MS / 1000)] | None = None


class BatchItemRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request for one lock or other primitive within a batch.

    Attributes:
        kind: Type of the primitive.
        name: Name of the primitive.
        key: Idempotency key, unique within the batch.
        body: Body of the equivalent single request, without `session` and `ttl`.
        namespace: Namespace name.
    """

    kind: PrimitiveKind
    name: PrimitiveName
    key: Key
    body: msgspec.Raw
    namespace: Identifier = "default"


class BatchAcquireRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Several independent requests for locks or other primitives, all for one session.

    Attributes:
        requests: The acquisitions.
        wait: Seconds to keep the response open while any acquisition is waiting.
    """

    requests: Annotated[
        list[BatchItemRequest],
        Meta(min_length=1, max_length=MAX_BATCH_SIZE, description=f"1 to {MAX_BATCH_SIZE:,} requests"),
    ]
    wait: WaitSeconds = 30.0


class SessionInfo(msgspec.Struct):
    """A client session.

    Attributes:
        ttl: Time to live, in seconds.
        label: Label that the client gave the session.
        expires_in: Seconds until the session expires. To be safe, the client should measure this time from when it sent
            the request. The value can be too low for a second after a keepalive that went to another peer.
        acquisition_count: Number of primitives that the session holds or waits for.
        revoked: Idempotency keys of the acquisitions that an operator has force-released. A renewal does not extend
            them. Stop using them, and then release them.
    """

    id: str
    ttl: float
    label: str
    expires_in: float
    acquisition_count: int
    revoked: list[str]


class AcquisitionInfo(msgspec.Struct):
    """A lock or other primitive that a session holds or waits for.

    Attributes:
        kind: Type of the primitive, such as `lock` or `semaphore`.
        name: Name of the lock or other primitive.
        owner: Name of the holder or waiter.
        fence: Fencing token. Null while waiting.
        keys: Idempotency keys of the requests with which the owner acquired it.
    """

    kind: str
    namespace: str
    name: str
    owner: str
    fence: int | None
    keys: list[str]


class SessionDetailInfo(SessionInfo):
    """A client session with the locks and other primitives that it holds or waits for (the oldest 1,000).

    Attributes:
        acquisitions: What the session holds or waits for.
    """

    acquisitions: list[AcquisitionInfo]


class BatchItemInfo(msgspec.Struct, omit_defaults=True):
    """One line of the streamed response to a batch of lock requests.

    Each acquisition gets one line immediately. A waiting acquisition gets a second line when it is granted or fails. If
    the response ends first, repeat the request with the same key.

    Attributes:
        key: Idempotency key of the acquisition.
        status: 200 if granted, 202 if waiting, otherwise the status of the problem.
        fences: Fencing tokens by name, if granted.
        problem: Why the acquisition failed.
    """

    key: str
    status: int
    fences: dict[str, int] = {}
    problem: ProblemInfo | None = None


class SessionQuery(Query, kw_only=True):
    """Selects the shard of a new session.

    Attributes:
        namespace: In a sharded cluster, a namespace of the shard in which the session can hold locks.
    """

    namespace: Identifier | None = None

    @property
    def scope(self) -> tuple[str, ...]:
        """The given namespace. A session belongs to no namespace, so a missing one requires no access."""
        return (self.namespace,) if self.namespace else ()


_SESSION: Final = Resource("/v1/sessions/{id}", "session_", namespaced=True)

OPEN: Final = post(
    "/v1/sessions",
    "session_open",
    "Open a session",
    "submit",
    SessionRequest,
    SessionInfo,
    response_headers=("Location",),
    status=201,
    query=SessionQuery,
    headers=KEY_HEADERS,
)
GET: Final = _SESSION.get("session", "Get a session and the locks that it holds or waits for", SessionDetailInfo)
RENEW: Final = _SESSION.action("renew", "Renew a session", "submit", EmptyRequest, SessionInfo, retry=IDEMPOTENT)
ACQUIRE: Final = _SESSION.action(
    "acquire",
    "Request several locks or other primitives and stream the result of each request",
    "submit",
    BatchAcquireRequest,
    BatchItemInfo,
    retry=IDEMPOTENT,
    content_type=NDJSON,
)
CLOSE: Final = _SESSION.delete(
    "session_close", "Close a session and release everything that it holds", "submit", retry=IDEMPOTENT
)
