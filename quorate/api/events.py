"""Schemas and the endpoint for the event stream."""

from datetime import datetime
from typing import Annotated, Any, Final

import msgspec

from quorate.api.endpoint import (
    NDJSON,
    SSE,
    TIMEOUT_HEADERS,
    ResponseVariant,
    read,
)
from quorate.api.parameters import NamespaceFilterQuery
from quorate.api.types import HandlerName, Identifier, ScheduleName, matching
from quorate.scheduling.model.task import State


class TaskEventInfo(msgspec.Struct, omit_defaults=True):
    """A `task` event: a task changed state or emitted a custom event.

    Attributes:
        kind: Event type. Custom events have the type `event`.
        task: Task ID.
        namespace: Namespace name.
        queue: Queue name.
        handler: Handler name.
        state: State of the task after the event.
        at: When the event occurred.
        attempt: Attempt number.
        fence: Fencing token.
        peer: ID of the peer involved in the event, if any.
        detail: Additional information, or the name of a custom event.
        data: Payload of a custom event.
        description: Human-readable description of the event type.
    """

    kind: str
    task: str
    namespace: str
    queue: str
    handler: str
    state: State
    at: datetime
    attempt: int
    fence: int
    peer: str | None
    detail: str
    data: Any = None
    description: str = ""


class PeerSessionEventInfo(msgspec.Struct):
    """A `session` event: a peer's session, the lease that allows it to run tasks, opened, changed or ended.

    Attributes:
        kind: `opened`, `renewed` (the peer advertised new details), `closed`, `expired` or `replaced`.
        peer: Peer ID.
        incarnation: Number that increases each time the peer restarts.
        at: When the event occurred.
    """

    kind: str
    peer: str
    incarnation: int
    at: datetime


class PeerFailureEventInfo(msgspec.Struct):
    """A `failure` event: a peer failed, the tasks that it was running were recovered, or the peer came back.

    Attributes:
        kind: `assessed` when the failure is recorded, `recovered` when all affected tasks have restarted or finished,
            or `returned` when the peer is back.
        failure: ID of the record in `GET /v1/failures`.
        peer: Peer ID.
        incarnation: The peer's restart counter at the time of the failure.
        at: When the event occurred.
    """

    kind: str
    failure: int
    peer: str
    incarnation: int
    at: datetime


class BreakerEventInfo(msgspec.Struct):
    """A `breaker` event: a circuit breaker changed state.

    Attributes:
        kind: `opened`, `half_open`, `closed` or `reset`.
        breaker: `handler` or `peer`.
        name: Handler name or peer ID.
        at: When the event occurred.
    """

    kind: str
    breaker: str
    name: str
    at: datetime


class RolloutEventInfo(msgspec.Struct):
    """A `rollout` event: a rollout changed.

    Attributes:
        kind: `started`, `changed`, `promoted`, `rolled_back` or `deleted`.
        rollout: `handler`, `strategy`, `policy` or `flag`.
        name: Rollout name.
        new: The version or value being rolled out.
        principal: Principal that made the change. Null if it was automatic or unauthenticated.
        detail: Human-readable details.
        at: When the event occurred.
    """

    kind: str
    rollout: str
    name: str
    new: str
    principal: str | None
    detail: str
    at: datetime


class OccurrenceEventInfo(msgspec.Struct):
    """An `occurrence` event: one or more runs of a schedule were skipped or missed, so no task was created.

    Attributes:
        kind: `skipped` or `missed`.
        namespace: Namespace name.
        schedule: Schedule name.
        occurrence: Time of the first such occurrence. Null for a manual run.
        count: Number of occurrences.
        at: When the event occurred.
    """

    kind: str
    namespace: str
    schedule: str
    occurrence: datetime | None
    count: int
    at: datetime


class ClientSessionEventInfo(msgspec.Struct):
    """A `client_session` event: the session of a client was `opened`, `closed` or `expired`.

    Attributes:
        kind: What happened to the session.
        session: Session ID.
        label: Label that the client gave the session.
        at: When the event occurred.
    """

    kind: str
    session: str
    label: str
    at: datetime


class LockEventInfo(msgspec.Struct):
    """A `lock` event: a holder or waiter of a lock, semaphore, election, membership or ring changed.

    Attributes:
        kind: Event type, such as `granted`, `proclaimed`, `released`, `lost`, `deadlock` or `broken`.
        primitive: Type of the primitive.
        namespace: Namespace name.
        name: Name of the lock or other primitive.
        owner: Name of the holder or waiter.
        session: Session ID, or `<task ID>.<fencing token>` if the owner is a task attempt.
        fence: Fencing token, or 0 if the owner was still waiting.
        data: Value that the holder published.
        detail: Human-readable details.
        at: When the event occurred.
    """

    kind: str
    primitive: str
    namespace: str
    name: str
    owner: str
    session: str
    fence: int
    data: Any
    detail: str
    at: datetime


class BarrierEventInfo(msgspec.Struct):
    """A `barrier` event: a barrier or vote completed.

    Attributes:
        kind: `passed`, `broken`, `timed_out` or `cleared`. For a vote, `accepted`, `rejected` or `undecided`.
        primitive: `barrier` or `vote`.
        namespace: Namespace name.
        name: Name of the barrier or vote.
        generation: Number of this round, since the same name can be used repeatedly. The numbers increase but are not
            consecutive.
        present: Number of parties that arrived or voted.
        parties: Number of parties.
        detail: Human-readable details.
        at: When the event occurred.
    """

    kind: str
    primitive: str
    namespace: str
    name: str
    generation: int
    present: int
    parties: int
    detail: str
    at: datetime


class KeyValueEventInfo(msgspec.Struct):
    """A `value` event: an entry in the key-value store changed.

    Attributes:
        kind: `put`, `deleted` or `expired`.
        namespace: Namespace name.
        name: The key.
        version: Version of the entry.
        value: The new value. Null if the key was removed or the value exceeds 4 KiB.
        at: When the event occurred.
    """

    kind: str
    namespace: str
    name: str
    version: int
    value: Any
    at: datetime


class GapInfo(msgspec.Struct):
    """A `gap` event: some events are missing, so the client should read the current state again.

    Attributes:
        after: ID of the last event before the gap.
        detail: Why the events are missing.
    """

    after: str
    detail: str


_OTHER_EVENTS: Final = (
    PeerSessionEventInfo,
    PeerFailureEventInfo,
    BreakerEventInfo,
    RolloutEventInfo,
    OccurrenceEventInfo,
    ClientSessionEventInfo,
    LockEventInfo,
    BarrierEventInfo,
    KeyValueEventInfo,
    GapInfo,
)
EventId = Annotated[str, matching(r"[0-9]{1,19}\.[0-9]{1,9}(\.[0-9]{1,19})?", "an event ID such as 1042.3")]
LAST_EVENT_OF_ENTRY: Final = 999_999_999
"""An event number that is higher than any real one. Resuming a stream after it skips all events of that log entry."""
START_HEADER: Final = "Quorate-Event-ID"


class EventQuery(NamespaceFilterQuery, kw_only=True):
    """Selects the events of a stream.

    Attributes:
        queue: Queue name.
        state: Task state.
        handler: Handler name.
        label: Required labels, as comma-separated name=value pairs.
        schedule: Schedule, as namespace/name.
        primitive: Watch this kind of object instead of tasks, such as `lock`, `election` or `value`.
        name: Name of the watched object.
        after: Resume after this event ID.
    """

    queue: Identifier | None = None
    state: State | None = None
    handler: HandlerName | None = None
    label: str | None = None
    schedule: ScheduleName | None = None
    primitive: str | None = None
    name: str | None = None
    after: EventId | None = None


STREAM: Final = read(
    "/v1/events",
    "events",
    "Stream cluster events as server-sent events or NDJSON",
    TaskEventInfo,
    EventQuery,
    content_type=SSE,
    other_responses=_OTHER_EVENTS,
    variants=(
        ResponseVariant(
            200, NDJSON, "One event per line, if `Accept` requests NDJSON", (TaskEventInfo, *_OTHER_EVENTS)
        ),
    ),
    headers=("Last-Event-ID", *TIMEOUT_HEADERS),
    response_headers=(START_HEADER,),
)
