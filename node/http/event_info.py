"""Renders events for the event streams, and shares the encoded frames between streams.

Streams receive events while the entry is being applied. Without sharing, a bulk submission would block the event
loop for the time that encoding its events takes, multiplied by the number of streams.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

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
from quorate.node.http.serialization import encode, format_hlc, format_time
from quorate.node.http.task_info import split_custom_event
from quorate.scheduling.model.lifecycle import EVENT_DESCRIPTIONS

FRAMES_PER_CHUNK: Final = 256

Framer = Callable[[bytes, bytes, bytes], bytes]
"""Builds the wire format of an event from its ID, name and JSON body."""


def encode_event(event: Event) -> tuple[bytes, bytes]:
    """Return the event's name and its JSON body."""
    name, render = _RENDERERS[type(event)]
    return name, encode(render(event))


def _task_event(event: TaskEvent) -> TaskEventInfo:
    return TaskEventInfo(
        event.kind,
        event.task,
        event.namespace,
        event.queue,
        event.handler,
        event.state,
        format_hlc(event.stamp),
        event.attempt,
        event.fence,
        event.peer or None,
        *split_custom_event(event.kind, event.detail),
        EVENT_DESCRIPTIONS.get(event.kind, ""),
    )


def _occurrence_event(event: OccurrenceEvent) -> OccurrenceEventInfo:
    occurrence = format_time(event.occurrence_ms) if event.occurrence_ms else None
    return OccurrenceEventInfo(
        event.kind, event.namespace, event.schedule, occurrence, event.count, format_hlc(event.stamp)
    )


def _session_event(event: SessionEvent) -> PeerSessionEventInfo:
    return PeerSessionEventInfo(event.kind, event.peer, event.incarnation, format_hlc(event.stamp))


def _failure_event(event: PeerFailureEvent) -> PeerFailureEventInfo:
    return PeerFailureEventInfo(event.kind, event.number, event.peer, event.incarnation, format_hlc(event.stamp))


def _breaker_event(event: BreakerEvent) -> BreakerEventInfo:
    return BreakerEventInfo(event.kind, event.breaker, event.name, format_hlc(event.stamp))


def _rollout_event(event: RolloutEvent) -> RolloutEventInfo:
    principal = event.principal or None
    return RolloutEventInfo(
        event.kind, event.rollout, event.name, event.new, principal, event.detail, format_hlc(event.stamp)
    )


def _client_session_event(event: ClientSessionEvent) -> ClientSessionEventInfo:
    return ClientSessionEventInfo(event.kind, event.session, event.label, format_hlc(event.stamp))


def _lock_event(event: LockEvent) -> LockEventInfo:
    return LockEventInfo(
        event.kind,
        event.primitive,
        event.namespace,
        event.name,
        event.owner,
        event.lease,
        event.fence,
        msgspec.Raw(event.data) if event.data else None,
        event.detail,
        format_hlc(event.stamp),
    )


def _barrier_event(event: BarrierEvent) -> BarrierEventInfo:
    return BarrierEventInfo(
        event.kind,
        event.primitive,
        event.namespace,
        event.name,
        event.number,
        event.present,
        event.parties,
        event.detail,
        format_hlc(event.stamp),
    )


def _value_event(event: ValueEvent) -> KeyValueEventInfo:
    value = msgspec.Raw(event.value) if event.value else None
    return KeyValueEventInfo(event.kind, event.namespace, event.name, event.version, value, format_hlc(event.stamp))


_RENDERERS: Final[dict[type, tuple[bytes, Callable[[Any], msgspec.Struct]]]] = {
    TaskEvent: (b"task", _task_event),
    BreakerEvent: (b"breaker", _breaker_event),
    RolloutEvent: (b"rollout", _rollout_event),
    OccurrenceEvent: (b"occurrence", _occurrence_event),
    SessionEvent: (b"session", _session_event),
    PeerFailureEvent: (b"failure", _failure_event),
    ClientSessionEvent: (b"client_session", _client_session_event),
    LockEvent: (b"lock", _lock_event),
    BarrierEvent: (b"barrier", _barrier_event),
    ValueEvent: (b"value", _value_event),
}


class EventFrames:
    """Caches the encoding of the latest batch of events until the next iteration of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._events: Sequence[IndexedEvent] | None = None
        self._frames: dict[Framer, dict[int, bytes]] = {}
        self._chunks: dict[tuple[Hashable, Framer], list[bytes]] = {}

    def encode(
        self, events: Sequence[IndexedEvent], selection: Hashable, matches: Callable[[Event], bool], framer: Framer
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
                    known[position] = framer(b"%d.%d" % (index, n), *encode_event(event))
            chunks = self._chunks[selection, framer] = [
                b"".join([known[position] for position in positions[start : start + FRAMES_PER_CHUNK]])
                for start in range(0, len(positions), FRAMES_PER_CHUNK)
            ]
        return chunks

    def _clear(self) -> None:
        self._events = None
        self._frames.clear()
        self._chunks.clear()
