"""`GET /v1/events`: streams cluster events as server-sent events or NDJSON.

Invariants:
- An event's ID is its log position, `index.n`. It is the same on all peers and in both formats, so a client can resume
  on any peer.
- A `gap` event reports missing events, whether they are no longer retained or were skipped by a snapshot install.
- A client that falls behind by more than the buffer size, or that stalls with more than its share of the limit for all
  streams, is disconnected and can resume.
"""

import asyncio
from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NamedTuple

import msgspec
from aiohttp import web

from quorate.api import events as api
from quorate.api.endpoint import NDJSON
from quorate.api.events import EventId, EventQuery, GapInfo
from quorate.consensus.fsm import TaskFilter
from quorate.consensus.protocol.events import BarrierEvent, Event, LockEvent, TaskEvent, ValueEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.admission.errors import ProblemError, invalid_field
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


def negotiate_format(request: HttpRequest) -> StreamFormat:
    """Choose NDJSON if the `Accept` header requests it, and server-sent events otherwise."""
    return NDJSON_FORMAT if NDJSON in request.headers.get("Accept", "") else SSE_FORMAT


class WatchTarget(NamedTuple):
    """Selects the events of a lock, election, key-value entry or similar object instead of task events.

    A `name` of None matches every object of that kind.
    """

    kind: str
    name: str | None


@route(api.STREAM)
async def get_events(service: HttpService, request: HttpRequest, query: EventQuery) -> web.StreamResponse:
    task_filter = build_filter(query, request.caller)
    target = _parse_target(query)
    after = _parse_event_id(request.headers.get("Last-Event-ID") or query.after)
    limit = service.settings.limits.event_streams
    if service.event_streams >= limit:
        raise ProblemError(
            429,
            "too_many",
            f"this peer has reached its limit of {limit} event streams; use another peer",
            retry_after_s=5,
        )
    service.event_streams += 1
    try:
        stream = _EventStream(service, request, task_filter, target)
        if after is not None and await _is_beyond_log(service, request, after):
            return await stream.run(
                None,
                stream.encode_gap(
                    after,
                    (
                        "the stream cannot resume at the requested event, because the cluster was restored from "
                        "a backup that predates it"
                    ),
                ),
            )
        return await stream.run(after)
    finally:
        service.event_streams -= 1


async def _is_beyond_log(service: HttpService, request: HttpRequest, after: tuple[int, int]) -> bool:
    """Return whether the event ID is past the end of the log, which happens after restoring an older backup."""
    machine = service.peer.machine
    if after[0] <= machine.index:
        return False
    try:
        await service.gateway.read_index(request.timeout_s())
    except ProblemError:  # Without quorum, this peer cannot rule out that it is lagging.
        return False
    return after[0] > machine.index


def _parse_target(query: EventQuery) -> WatchTarget | None:
    kind, name = query.primitive, query.name
    if kind is None and name is None:
        return None
    if kind is None:
        raise invalid_field(
            "primitive",
            (
                "the `name` parameter requires the `primitive` parameter, which gives the kind of object to "
                "watch, for example primitive=lock"
            ),
        )
    others = [
        field for field in ("handler", "label", "queue", "schedule", "state") if getattr(query, field) is not None
    ]
    if others:
        raise invalid_field(
            others[0],
            (
                "task filters cannot be combined with `primitive`, which watches locks or similar objects "
                "instead of tasks; remove one of them"
            ),
        )
    return WatchTarget(kind, name)


def _parse_event_id(text: str | None) -> tuple[int, int] | None:
    if not text:
        return None
    index, _, position = parse_parameter("Last-Event-ID", text, EventId).partition(".")
    return int(index), int(position)


class _EventStream:
    def __init__(
        self, service: HttpService, request: HttpRequest, task_filter: TaskFilter, target: WatchTarget | None
    ) -> None:
        self._service = service
        self._request = request
        self._filter = task_filter
        self._target = target
        self._unfiltered = task_filter == TaskFilter() and target is None
        self._selection = repr((task_filter, target))
        self._limit: float = inf
        self._is_aborted = False
        self._now = asyncio.get_running_loop().time
        self._progressed_at = 0.0
        """When a write last completed, or when the buffer last stopped being empty."""
        self._buffer: list[bytes] = []
        self._size = 0
        self._format = negotiate_format(request)
        self._last_id = (0, 0)
        """ID of the latest event, including events that the filter excluded."""
        self._wakeup = asyncio.Event()
        headers = {
            **service.responses.stream_headers,
            "Content-Type": self._format.content_type,
            "Cache-Control": "no-store",
        }
        self._response = web.StreamResponse(headers=headers)

    async def run(self, after: tuple[int, int] | None, first: bytes = b"") -> web.StreamResponse:
        self._last_id = after or self._last_id
        subscription = self._service.peer.subscribe(after, self._on_events)
        subscription.expedite()
        # The replayed events may exceed the limit of one stream. Counting them would make every resumption fail.
        self._limit = self._size + self._service.settings.limits.event_buffer_bytes
        try:
            await self._response.prepare(self._request.raw)
            preamble = self._format.preamble + first
            if subscription.gap and after is not None:
                preamble += self.encode_gap(
                    after, "some events after this ID are missing because this peer no longer retains them"
                )
            await self._response.write(preamble)
            with self._service.shutdown.subscribe(self._wakeup.set):
                while not self._service.shutdown.is_set:
                    await self._wait()
                    await self._flush()
            await self._response.write_eof()
            return self._response
        finally:
            subscription.close()
            self._release(self._size)

    async def _wait(self) -> None:
        try:
            async with asyncio.timeout(HEARTBEAT_S):
                await self._wakeup.wait()
        except TimeoutError:
            await self._response.write(self._format.keepalive)
        self._wakeup.clear()

    async def _flush(self) -> None:
        while self._buffer:
            await self._service.admission.background.enter()
            frames: list[bytes] = []
            size = 0
            while size < WRITE_BYTES and len(frames) < len(self._buffer):
                size += len(self._buffer[len(frames)])
                frames.append(self._buffer[len(frames)])
            del self._buffer[: len(frames)]
            await self._response.write(b"".join(frames))
            self._release(size)
            self._progressed_at = self._now()

    def _on_events(self, events: Sequence[IndexedEvent]) -> None:
        """Buffer events for the client without blocking the peer.

        Events are encoded immediately, because the state that they refer to may change before they are sent.
        """
        if self._is_aborted:
            return
        if not events:
            self._add(
                self.encode_gap(
                    self._last_id, "some events after this ID are missing because this peer caught up from a snapshot"
                )
            )
        for chunk in self._service.event_frames.encode(events, self._selection, self._matches, self._format.frame):
            self._add(chunk)
        if events:
            self._last_id = events[-1][:2]
        if self._is_too_far_behind():
            self._is_aborted = True
            self._release(sum(map(len, self._buffer)))
            self._buffer.clear()
            transport = self._request.raw.transport
            if transport is not None:
                transport.abort()
            return
        if self._buffer:
            self._wakeup.set()

    def _is_too_far_behind(self) -> bool:
        service = self._service
        total_limit = service.settings.limits.event_buffers_total_bytes
        exceeds_share = service.event_stream_bytes > total_limit and self._size * service.event_streams > total_limit
        return (exceeds_share and self._now() - self._progressed_at > STALLED_S) or self._size > self._limit

    def _release(self, size: int) -> None:
        self._size -= size
        self._service.event_stream_bytes -= size

    def encode_gap(self, after: tuple[int, int], detail: str) -> bytes:
        return self._format.frame(b"", b"gap", encode(GapInfo(f"{after[0]}.{after[1]}", detail)))

    def _add(self, text: bytes) -> None:
        if not self._size:
            self._progressed_at = self._now()
        self._size += len(text)
        self._service.event_stream_bytes += len(text)
        self._buffer.append(text)

    def _matches(self, event: Event) -> bool:
        if self._unfiltered:
            return True
        task_filter = self._filter
        if self._target is not None:
            return (
                isinstance(event, LockEvent | BarrierEvent | ValueEvent)
                and self._target.kind == event.primitive
                and self._target.name in (None, event.name)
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
