"""A parser for server-sent events (HTML Living Standard, section 9.2.6).

An event is complete only after its blank line. A partial event is discarded and received again after reconnecting.
"""

from typing import Any

import msgspec

MAX_EVENT_BYTES = 16 * 1024 * 1024
START_OF_LOG = "0.0"


class Event(msgspec.Struct, frozen=True):
    """An event from `client.events`.

    Attributes:
        id: Position in the log as `index.n`, which is the same on all peers. Pass it as `after` to resume.
            In a cluster that was restored or recovered, the time of that operation follows as a third number.
        kind: Event type, such as "task", "session" or "lock". A "gap" means that events were missed.
        data: The JSON payload. `quorate.api.events` describes its fields for each type.
    """

    id: str
    kind: str
    data: Any


class EventReader:
    """An incremental parser for one event stream."""

    def __init__(self, last_id: str = "") -> None:
        self._buffer = b""
        self.last_id = last_id

    def feed(self, chunk: bytes) -> list[Event]:
        """Parse the next chunk of the stream, and return the events that are now complete.

        Raise `ValueError` if the incomplete event that remains in the buffer exceeds `MAX_EVENT_BYTES`.
        """
        blocks = (self._buffer + chunk).replace(b"\r\n", b"\n").split(b"\n\n")  # A blank line ends each event.
        self._buffer = blocks.pop()  # The last block is incomplete, and waits for the next chunk.
        if len(self._buffer) > MAX_EVENT_BYTES:
            raise ValueError(f"an event received from the server exceeds the size limit of {MAX_EVENT_BYTES} bytes")
        return [event for block in blocks if (event := self._parse_event(block)) is not None]

    def _parse_event(self, block: bytes) -> Event | None:
        """Parse the lines of one event, and record its ID in `last_id`. Return None if they contain no data."""
        kind = "message"
        data = []
        for line in block.decode("utf-8", "replace").split("\n"):
            name, _, value = line.partition(":")
            value = value.removeprefix(" ")
            if name == "id":
                self.last_id = value
            elif name == "event":
                kind = value
            elif name == "data":
                data.append(value)
        if not data:
            return None  # a keepalive comment
        return Event(self.last_id, kind, msgspec.json.decode("\n".join(data)))
