"""Encodes the events of a log entry once for all event streams.

Streams receive events while the entry is being applied. Without this cache, a bulk submission would block the event
loop for the time that encoding its events takes, multiplied by the number of streams.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from typing import Final

from quorate.consensus.protocol.events import Event
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.http.event_info import encode_event

FRAMES_PER_CHUNK: Final = 256

Framer = Callable[[bytes, bytes, bytes], bytes]
"""Builds the wire format of an event from its ID, name and JSON body."""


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
