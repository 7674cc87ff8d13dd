"""`GET /v1/events`: streams cluster events as server-sent events or NDJSON.

Invariants:
- An event's ID is its log position, `index.n`. It is the same on all peers and in both formats, so a client can resume
  on any peer.
- A restored or recovered cluster reuses the log positions of the old one, so its IDs end with the time of its creation.
  A stream that resumes after an ID of another cluster begins with a `gap` event.
- A `gap` event reports missing events, whether they are no longer retained or were skipped by a snapshot install.
- A client that falls behind by more than the buffer size, or that stalls with more than its share of the limit for all
  streams, is disconnected and can resume.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

import msgspec
from aiohttp import web

from quorate.api import events as api
from quorate.api.endpoint import NDJSON
from quorate.api.events import LAST_EVENT_OF_ENTRY, START_HEADER, EventId, EventQuery, GapInfo
from quorate.consensus.fsm import TaskFilter
from quorate.consensus.protocol.events import BarrierEvent, Event, LockEvent, TaskEvent, ValueEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.gateway import Wakeup
from quorate.node.http.parameters import parse_parameter
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.search import build_filter

RECONNECT_MS: Final = 1_000

HEARTBEAT_S: Final = 15.0
STALLED_S: Final = 1.0
"""A stream counts as stalled if it has sent none of its buffered events for this long."""
WRITE_BYTES: Final = 256 * 1024
_MISSING: Final = "some events after this ID are missing because this peer"


class Cursor(NamedTuple):
    """A parsed event ID."""

    position: tuple[int, int]
    recovery_ms: int


class StreamFormat(NamedTuple):
    """The wire format of an event stream: server-sent events or NDJSON.

    `frame` encodes one event from its ID, name and JSON body. A `gap` event, which reports lost events, has an empty
    ID.
    """

    content_type: str
    preamble: bytes
    keepalive: bytes
    frame: Callable[[bytes, bytes, bytes], bytes]


def _sse_frame(event_id: bytes, name: bytes, data: bytes) -> bytes:
    head = b"id: %b\n" % event_id if event_id else b""
    return head + b"event: %b\ndata: %b\n\n" % (name, data)


def _ndjson_frame(event_id: bytes, name: bytes, data: bytes) -> bytes:
    return b'{"id":"%b","event":"%b",%b\n' % (event_id, name, data[1:])


SSE_FORMAT: Final = StreamFormat("text/event-stream", b"retry: %d\n\n" % RECONNECT_MS, b": keepalive\n\n", _sse_frame)
NDJSON_FORMAT: Final = StreamFormat(NDJSON, b"", b"\n", _ndjson_frame)


@route(api.STREAM)
async def get_events(service: HttpService, request: HttpRequest, query: EventQuery) -> web.StreamResponse:
    task_filter = build_filter(query, request.caller)
    _check_watch(query)
    after = _parse_event_id(request.headers.get("Last-Event-ID") or query.after, _find_recovery_ms(service))
    limit = service.settings.limits.event_streams
    if service.event_streams >= limit:
        detail = f"this peer has reached its limit of {limit} event streams; use another peer"
        raise ProblemError(429, "too_many", detail, retry_after_s=5)
    service.event_streams += 1
    try:
        wire_format = NDJSON_FORMAT if NDJSON in request.headers.get("Accept", "") else SSE_FORMAT
        return await _EventStream(service, request, wire_format, task_filter, query.primitive, query.name).run(after)
    finally:
        service.event_streams -= 1


def _find_recovery_ms(service: HttpService) -> int:
    recoveries = service.peer.raft.lineage.recoveries
    return recoveries[-1].at_ms if recoveries else 0


async def _is_from_another_log(service: HttpService, request: HttpRequest, after: Cursor) -> bool:
    """Return whether an event ID was issued before a restore or a recovery, or is past the end of the log."""
    if after.recovery_ms != _find_recovery_ms(service):
        return True
    machine = service.peer.machine
    index = after.position[0]
    if index <= machine.index:
        return False
    try:
        await service.gateway.read_index(request.timeout_s())
    except ProblemError:  # Without quorum, this peer cannot rule out that it is lagging.
        return False
    return index > machine.index


def _check_watch(query: EventQuery) -> None:
    """Check the parameters that select the events of a lock or similar object instead of task events."""
    if query.primitive is None and query.name is not None:
        detail = "the `name` parameter requires the `primitive` parameter, which gives the kind of object to watch"
        raise invalid_field("primitive", f"{detail}, for example primitive=lock")
    for name in ("handler", "label", "queue", "schedule", "state"):
        if query.primitive is not None and getattr(query, name) is not None:
            detail = "task filters cannot be combined with `primitive`, which watches locks or similar objects"
            raise invalid_field(name, f"{detail} instead of tasks; remove one of them")


def _parse_event_id(text: str | None, recovery_ms: int) -> Cursor | None:
    if not text:
        return None
    index, number, *recovery = map(int, parse_parameter("Last-Event-ID", text, EventId).split("."))
    if recovery:
        return Cursor((index, number), recovery[0])
    # No event has such an ID. The client means the start of the current log, or an index that it has just read.
    is_log_position = index == 0 or number == LAST_EVENT_OF_ENTRY
    return Cursor((index, number), recovery_ms if is_log_position else 0)


@dataclass
class _EventStream:
    service: HttpService
    request: HttpRequest
    format: StreamFormat
    filter: TaskFilter
    primitive: str | None
    name: str | None
    """The watched object. None matches every object of the kind `primitive`."""
    _buffer: deque[bytes] = field(default_factory=deque)
    _wakeup: Wakeup = field(default_factory=Wakeup)
    _size: int = 0
    _limit: float = inf
    _is_aborted: bool = False
    _progressed_at: float = 0.0
    """When a write last completed, or when the buffer last stopped being empty."""
    _last_id: tuple[int, int] = (0, 0)
    """ID of the latest event, including events that the filter excluded."""

    def __post_init__(self) -> None:
        self._unfiltered = self.filter == TaskFilter() and self.primitive is None
        self._selection = repr((self.filter, self.primitive, self.name))
        self._now = asyncio.get_running_loop().time

    async def run(self, cursor: Cursor | None) -> web.StreamResponse:
        service = self.service
        preamble = self.format.preamble
        after = None if cursor is None else cursor.position
        if cursor is not None and await _is_from_another_log(service, self.request, cursor):
            cause = "because the cluster has been restored from a backup or recovered since"
            preamble += self._encode_gap(cursor.position, f"the stream cannot resume at the requested event, {cause}")
            after = None
        index = service.peer.machine.index
        start = cursor or Cursor((index, LAST_EVENT_OF_ENTRY), _find_recovery_ms(service))
        headers = {START_HEADER: ".".join(map(str, (*start.position, start.recovery_ms)))}
        response = service.responses.stream(self.format.content_type, index, headers)
        self._last_id = after or self._last_id
        subscription = service.peer.subscribe(after, self._on_events)
        subscription.expedite()
        # The replayed events may exceed the limit of one stream. Counting them would make every resumption fail.
        self._limit = self._size + service.settings.limits.event_buffer_bytes
        try:
            await response.prepare(self.request.raw)
            if subscription.gap and after is not None:
                preamble += self._encode_gap(after, f"{_MISSING} no longer retains them")
            await response.write(preamble)
            while not service.waiters.is_stopping:
                with service.waiters.time_limit(HEARTBEAT_S, self._wakeup.set):
                    await self._wakeup.consume()
                if self._buffer:
                    await self._flush(response)
                elif not service.waiters.is_stopping:
                    await response.write(self.format.keepalive)
            await response.write_eof()
            return response
        finally:
            subscription.close()
            self._release(self._size)

    async def _flush(self, response: web.StreamResponse) -> None:
        while self._buffer:
            await self.service.admission.background.enter()
            data = bytearray()
            while self._buffer and len(data) < WRITE_BYTES:
                data += self._buffer.popleft()
            await response.write(data)
            self._release(len(data))
            self._progressed_at = self._now()
        self._wakeup.clear()

    def _on_events(self, events: Sequence[IndexedEvent]) -> None:
        """Buffer events for the client without blocking the peer.

        Events are encoded immediately, because the state that they refer to may change before they are sent.
        """
        if self._is_aborted:
            return
        if events:
            self._last_id = events[-1][:2]
        else:
            self._add(self._encode_gap(self._last_id, f"{_MISSING} caught up from a snapshot"))
        frames = self.service.event_frames
        recovery_ms = _find_recovery_ms(self.service)
        for chunk in frames.encode(events, self._selection, self._matches, self.format.frame, recovery_ms):
            self._add(chunk)
        if self._is_too_far_behind():
            self._is_aborted = True
            self._release(sum(map(len, self._buffer)))
            self._buffer.clear()
            self.request.connection.abort()
        elif self._buffer:
            self._wakeup.set()

    def _is_too_far_behind(self) -> bool:
        service = self.service
        total_limit = service.settings.limits.event_buffers_total_bytes
        exceeds_share = service.event_stream_bytes > total_limit and self._size * service.event_streams > total_limit
        return (exceeds_share and self._now() - self._progressed_at > STALLED_S) or self._size > self._limit

    def _release(self, size: int) -> None:
        self._size -= size
        self.service.event_stream_bytes -= size

    def _encode_gap(self, after: tuple[int, int], detail: str) -> bytes:
        return self.format.frame(b"", b"gap", encode(GapInfo(f"{after[0]}.{after[1]}", detail)))

    def _add(self, text: bytes) -> None:
        if not self._size:
            self._progressed_at = self._now()
        self._size += len(text)
        self.service.event_stream_bytes += len(text)
        self._buffer.append(text)

    def _matches(self, event: Event) -> bool:
        if self._unfiltered:
            return True
        task_filter = self.filter
        if self.primitive is not None:
            return (
                isinstance(event, LockEvent | BarrierEvent | ValueEvent)
                and self.primitive == event.primitive
                and self.name in (None, event.name)
                and task_filter.namespace in (None, event.namespace)
            )
        if not isinstance(event, TaskEvent):
            return False
        return (
            task_filter.namespace in (None, event.namespace)
            and task_filter.queue in (None, event.queue)
            and task_filter.state in (None, event.state)
            and task_filter.handler in (None, event.handler)
            and (task_filter.is_simple or msgspec.structs.replace(task_filter, state=None).matches(event.record))
        )
