"""Renders events for the event streams, and shares the encoded frames between streams.

Streams receive events while the entry is being applied. Without sharing, a bulk submission would block the event
loop for the time that encoding its events takes, multiplied by the number of streams.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from typing import Final

import msgspec

from quorate.api.events import (
    BarrierEventInfo,
    BreakerEventInfo,
    ClientSessionEventInfo,
    KeyValueEventInfo,
    LockEventInfo,
    OccurrenceEventInfo,
    PeerFailureEventInfo,
    PeerSessionEventInfo,
    RolloutEventInfo,
    TaskEventInfo,
)
from quorate.consensus.protocol.events import (
    BarrierEvent,
    BreakerEvent,
    ClientSessionEvent,
    Event,
    LockEvent,
    OccurrenceEvent,
    PeerFailureEvent,
    RolloutEvent,
    SessionEvent,
    TaskEvent,
    ValueEvent,
)
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.http.serialization import copy_fields, encode, format_hlc, format_optional_time
from quorate.node.http.task_info import describe_event

FRAMES_PER_CHUNK: Final = 256

Framer = Callable[[bytes, bytes, bytes], bytes]
"""Builds the wire format of an event from its ID, name and JSON body."""


_TYPES: Final[dict[type, tuple[bytes, type[msgspec.Struct]]]] = {
    BreakerEvent: (b"breaker", BreakerEventInfo),
    RolloutEvent: (b"rollout", RolloutEventInfo),
    OccurrenceEvent: (b"occurrence", OccurrenceEventInfo),
    SessionEvent: (b"session", PeerSessionEventInfo),
    PeerFailureEvent: (b"failure", PeerFailureEventInfo),
    ClientSessionEvent: (b"client_session", ClientSessionEventInfo),
    LockEvent: (b"lock", LockEventInfo),
    BarrierEvent: (b"barrier", BarrierEventInfo),
    ValueEvent: (b"value", KeyValueEventInfo),
}


def encode_event(event: Event) -> tuple[bytes, bytes]:
    """Return the event's name and its JSON body."""
    if isinstance(event, TaskEvent):
        return b"task", encode(_render_task_event(event))
    name, response = _TYPES[type(event)]
    return name, encode(copy_fields(response, event, at=format_hlc(event.stamp), **_convert_fields(event)))


def _render_task_event(event: TaskEvent) -> TaskEventInfo:
    """Avoid `copy_fields`, which is several times slower, because one log entry can produce 10,000 task events."""
    return TaskEventInfo(
        kind=event.kind,
        task=event.task,
        namespace=event.namespace,
        queue=event.queue,
        handler=event.handler,
        state=event.state,
        at=format_hlc(event.stamp),
        attempt=event.attempt,
        fence=event.fence,
        **describe_event(event),
    )


def _convert_fields(event: Event) -> dict[str, object]:
    """Return the fields that have another name or form in the API."""
    match event:
        case RolloutEvent():
            return {"principal": event.principal or None}
        case OccurrenceEvent():
            return {"occurrence": format_optional_time(event.occurrence_ms)}
        case PeerFailureEvent():
            return {"failure": event.number}
        case LockEvent():
            return {"session": event.lease, "data": msgspec.Raw(event.data or b"null")}
        case BarrierEvent():
            return {"generation": event.number}
        case ValueEvent():
            return {"value": msgspec.Raw(event.value or b"null")}
    return {}


def format_event_id(index: int, number: int, recovery_ms: int) -> bytes:
    """Return an event's ID. `recovery_ms` is the time of the restore or recovery that created the cluster, or 0."""
    return b"%d.%d.%d" % (index, number, recovery_ms) if recovery_ms else b"%d.%d" % (index, number)


class EventFrames:
    """Caches the encoding of the latest batch of events until the next iteration of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._events: Sequence[IndexedEvent] | None = None
        self._frames: dict[Framer, dict[int, bytes]] = {}
        self._chunks: dict[tuple[Hashable, Framer], list[bytes]] = {}

    def encode(
        self,
        events: Sequence[IndexedEvent],
        selection: Hashable,
        matches: Callable[[Event], bool],
        framer: Framer,
        recovery_ms: int,
    ) -> list[bytes]:
        """Return the matching events as chunks of frames. Streams with equal `selection` must match equal events."""
        if events is not self._events:
            self._clear()
            self._events = events
            self._loop.call_soon(self._clear)
        chunks = self._chunks.get((selection, framer))
        if chunks is None:
            known = self._frames.setdefault(framer, {})
            positions = [position for position, item in enumerate(events) if matches(item.event)]
            for position in positions:
                if position not in known:
                    index, n, event = events[position]
                    known[position] = framer(format_event_id(index, n, recovery_ms), *encode_event(event))
            chunks = self._chunks[selection, framer] = [
                b"".join([known[position] for position in positions[start : start + FRAMES_PER_CHUNK]])
                for start in range(0, len(positions), FRAMES_PER_CHUNK)
            ]
        return chunks

    def _clear(self) -> None:
        self._events = None
        self._frames.clear()
        self._chunks.clear()
