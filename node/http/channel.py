"""`GET /v1/channel`: serves requests that arrive on a WebSocket, and pushes the results of watched tasks.

A request takes the same path as one that arrives over HTTP, from authentication to the audit log and the metrics.

Invariants:
- A channel has at most one request in progress, so a client that does not read its responses stops being served.
- A request and its response are limited in size, and no flood of frames blocks the event loop.
- Between requests, a channel holds no admission permit and counts as an idle connection, which can be evicted.
- Only the IDs of watched tasks are buffered. Their number is limited, and the watches end with the channel.
- Only a success is pushed, because it is final and needs no confirmation from the leader. The exceptions are a purge
  and the resolution of a conflict, which is why the peer must be following a leader.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, cast

import msgspec
import structlog
from aiohttp import WSCloseCode, WSMsgType, web
from aiohttp.web_request import BaseRequest
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.api import channel as api
from quorate.api.channel import ABSENT, ChannelRequest, ChannelResponse, ChannelResult
from quorate.api.cluster import CLUSTER_HEADER
from quorate.api.endpoint import JSON, Endpoint
from quorate.api.shards import SHARD_HEADER
from quorate.api.tasks import LINKS_HEADER, SUBMIT
from quorate.api.workflows import SIGNAL
from quorate.consensus.protocol.ports import NoDescriptorError
from quorate.node.admission.errors import UPGRADE_ADVICE, bad_request, invalid_field
from quorate.node.history.database import CorruptHistoryError
from quorate.node.http.connection import HttpConnection, head_too_large
from quorate.node.http.gateway import Wakeup
from quorate.node.http.request import BodyWriter, HttpRequest, body_too_large
from quorate.node.http.route import route
from quorate.node.http.serialization import OMITTED, encode
from quorate.node.http.service import HttpService
from quorate.node.http.settings import HttpLimits, HttpSettings
from quorate.node.http.task_info import render_task
from quorate.node.security.authorization import identify
from quorate.scheduling.model.task import State, Task, TaskId

MAX_WATCHES: Final = 10_000
"""The number of unfinished tasks that one channel watches. A further watch ends the oldest one."""
MAX_RESPONSE_BYTES: Final = 4 * 1024 * 1024
"""The size limit of a response that HTTP would stream, but that a channel must buffer as one message."""
MAX_PUSHED_ARGS_BYTES: Final = 1024
"""A pushed task omits larger arguments, which the client has sent itself and rarely needs again."""
CLOSE_WAIT_S: Final = 0.1
"""Seconds to wait for the client's close frame. An idle client reads nothing, so it must not delay a shutdown."""

_TASK_PATH: Final = f"{SUBMIT.path}/"
_GENERAL_HEADERS: Final = (CLUSTER_HEADER, SHARD_HEADER, "traceparent")
_decode_request: Final = msgspec.json.Decoder(ChannelRequest).decode

log = structlog.get_logger(__name__)


@route(api.OPEN)
async def open_channel(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    """Accept the upgrade. The server serves the channel after it has released this request's permit."""
    socket = web.WebSocketResponse(
        timeout=CLOSE_WAIT_S,
        compress=False,
        autoping=False,  # aiohttp would answer all buffered pings without yielding to the event loop.
        max_msg_size=api.MAX_REQUEST_BYTES + 1,  # aiohttp rejects a message that reaches its limit.
    )
    return await accept_websocket(service, request, socket)


async def accept_websocket(
    service: HttpService, request: HttpRequest, socket: web.WebSocketResponse
) -> web.WebSocketResponse:
    """Complete a WebSocket handshake, or raise `ProblemError` (400)."""
    if "Sec-WebSocket-Protocol" in request.headers:  # aiohttp would log the value and ignore it.
        raise invalid_field("Sec-WebSocket-Protocol", "a channel has no subprotocols; remove this header")
    is_key_ascii = request.headers.get("Sec-WebSocket-Key", "").isascii()  # aiohttp raises `ValueError` otherwise.
    if request.raw.body_exists or not is_key_ascii or not socket.can_prepare(request.raw):
        detail = "expected a WebSocket handshake; a proxy must pass on the headers `Upgrade` and `Connection`"
        raise bad_request(detail, "Upgrade")
    socket.headers.update(service.responses.common_headers)
    await socket.prepare(request.raw)
    return socket


def decode_request(data: str | bytes, limits: HttpLimits) -> ChannelRequest:
    """Decode a client's message, or raise `ProblemError` (400 or 431)."""
    try:
        message = _decode_request(data)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise bad_request(f"invalid message: {error!s:.200}; {UPGRADE_ADVICE}") from None
    except RecursionError:
        raise invalid_field("body", "the value is nested too deeply") from None
    if max(map(len, (message.target, *message.headers.values()))) > limits.header_line_bytes:
        raise head_too_large(limits)
    return message


class ResponseTooLargeError(ConnectionError):
    """Ends a channel without a response. The request may have been applied, and the client repeats it over HTTP."""


class MessageRequest(HttpRequest):
    """A request that has arrived on a channel. `raw` is the request that has opened the channel.

    Attributes:
        streamed: The body of the response, if the handler has written it in parts.
    """

    def __init__(
        self, raw: BaseRequest, endpoint: Endpoint[Any], path: str, query: str, settings: HttpSettings
    ) -> None:
        if endpoint.name not in api.OPERATIONS:
            raise invalid_field("target", f"a channel does not carry the operation {endpoint.name!r}; use HTTP")
        super().__init__(raw, endpoint, path, query, settings)
        self._supported_headers = endpoint.headers
        self.streamed = bytearray()

    def set_content(self, message: ChannelRequest) -> None:
        """Take the headers and the body from a message. It can change neither the credentials nor the media type."""
        headers = CIMultiDict[str]()
        for name, padded in message.headers.items():
            value = headers[name] = padded.strip(" \t")  # An HTTP parser also removes this whitespace.
            if name == LINKS_HEADER or not (name in self._supported_headers or name in _GENERAL_HEADERS):
                raise invalid_field("headers", f"this operation does not support {name[:64]!r} on a channel")
            if not value.isprintable():
                raise invalid_field(name, "the value of the header contains a control character")
        headers["Content-Type"] = JSON
        headers[LINKS_HEADER] = "link"
        for name in ("Host", "Authorization"):
            if name in self.raw.headers:
                headers[name] = self.raw.headers[name]
        self.headers = CIMultiDictProxy(headers)
        self._body = bytes(message.body)

    async def body(self) -> bytes:
        assert self._body is not None
        if len(self._body) > self._limits.request_bytes and not self.is_body_replaced:
            raise body_too_large(self._limits.request_bytes)
        self.permit.reserve_body(len(self._body))
        return self._body

    async def stream_body(self) -> AsyncIterator[bytes]:
        yield self._body or b""

    @property
    def has_response_started(self) -> bool:
        return bool(self.streamed)

    async def start_response(self, _response: web.StreamResponse, /) -> BodyWriter:
        return self

    async def write(self, data: bytes, /) -> None:
        if len(self.streamed) + len(data) > MAX_RESPONSE_BYTES:
            raise ResponseTooLargeError
        self.streamed += data

    async def write_eof(self) -> None:
        """Do nothing, because the channel sends the response as one message."""


class Watch(NamedTuple):
    """A caller's request for the result of a task."""

    principal: str
    task: TaskId


Answer = Callable[[BaseRequest, str | bytes], Awaitable[tuple[ChannelResponse, Watch | None]]]
"""Handles a message. It returns the response and the watch that the message asks for, if any."""


def find_watch(endpoint: Endpoint[Any], request: HttpRequest, response: ChannelResponse) -> Watch | None:
    """Return a watch of the single task that a request has submitted or signalled, if there is one."""
    if endpoint is SIGNAL and response.status == SIGNAL.status:
        return Watch(request.principal, request.task_id)
    if (location := response.headers.get("Location", "")).startswith(_TASK_PATH):
        return Watch(request.principal, TaskId(location.removeprefix(_TASK_PATH)))
    return None


def build_response(response: web.StreamResponse, streamed: bytes | bytearray = b"") -> ChannelResponse:
    """Convert the response of a handler to a message."""
    # The names in a message are case-sensitive, and a proxy between shards may have changed their case.
    headers = {name.title(): value for name, value in response.headers.items()}
    body = cast(bytes, response.body) if isinstance(response, web.Response) else bytes(streamed)
    is_json = response.headers.get("Content-Type", "").endswith("json")  # A proxy between shards can send a web page.
    return ChannelResponse(response.status, headers, msgspec.Raw(body) if body and is_json else ABSENT)


def _is_final_success(task: Task) -> bool:
    """Return whether a task has succeeded, and cannot have a conflicting result from a network partition."""
    return task.state is State.SUCCEEDED and (task.options is None or task.options.partition is None)


class Channel:
    """The peer's end of one open channel."""

    def __init__(self, service: HttpService, raw: BaseRequest, socket: web.WebSocketResponse, answer: Answer) -> None:
        self._service = service
        self._raw = raw
        self._connection = cast(HttpConnection, raw.protocol)
        self._socket = socket
        self._answer = answer
        self._principal = ""
        self._watches: dict[TaskId, Callable[[], None]] = {}
        """The function that cancels each watch, oldest first."""
        self._ended: deque[TaskId] = deque()
        """The tasks whose watch has ended, and that the client has not been told about."""
        self._wakeup = Wakeup()
        self._is_idle = True

    async def serve(self) -> None:
        """Serve the channel until the client closes it, it has been idle for too long, or the server stops."""
        pusher = asyncio.create_task(self._push_results())
        code = WSCloseCode.GOING_AWAY
        try:
            with self._service.waiters.on_stop(self._wakeup.expire):
                await self._answer_requests()
        except ResponseTooLargeError:
            code = WSCloseCode.MESSAGE_TOO_BIG
        except ConnectionError:
            pass
        finally:
            pusher.cancel()
            for cancel in self._watches.values():
                cancel()
            self._service.channel_watches -= len(self._watches) + len(self._ended)
            self._watches.clear()
        await self._socket.close(code=code, drain=False)

    async def _answer_requests(self) -> None:
        connection = self._connection
        idle_s = self._service.settings.limits.idle_s
        while not self._wakeup.has_expired:
            self._is_idle = True
            connection.mark_idle()
            try:
                message = await self._socket.receive(idle_s)
            except TimeoutError:
                return
            if message.type in (WSMsgType.PING, WSMsgType.PONG):
                if message.type is WSMsgType.PING:
                    await self._socket.pong(message.data)
                await asyncio.sleep(0)
                continue
            if message.type not in (WSMsgType.TEXT, WSMsgType.BINARY):
                return
            self._is_idle = False
            connection.begin_request(self._raw)
            response, watch = await self._answer(self._raw, message.data)
            del message  # An idle channel must not keep the arguments.
            if watch is not None and self._can_watch(watch.task):
                self._principal, response.watching = watch
            await self._socket.send_frame(encode(response), WSMsgType.TEXT)
            if response.watching:
                self._watch(TaskId(response.watching))
            elif response.status >= 400:  # A rejection may not have used the time slice, and more may be queued.
                await asyncio.sleep(0)

    def _can_watch(self, task: TaskId) -> bool:
        has_room = self._service.channel_watches < self._service.settings.limits.waiters
        return has_room and self._find(task) is not None  # The task may belong to another shard.

    def _find(self, task: TaskId) -> Task | None:
        with suppress(CorruptHistoryError, NoDescriptorError):  # The client then requests the task, and gets the error.
            return self._service.peer.find(task)
        return None

    def _watch(self, task: TaskId) -> None:
        if task in self._watches:
            return
        if len(self._watches) >= MAX_WATCHES:
            oldest = next(iter(self._watches))
            self._watches[oldest]()
            self._end_watch(oldest, None)
        self._service.channel_watches += 1
        if task in self._service.peer.machine.tasks:
            self._watches[task] = self._service.peer.wait(task, partial(self._end_watch, task))
        else:  # The task has already ended.
            self._ended.append(task)
            self._wakeup.set()

    def _end_watch(self, task: TaskId, _record: Task | None) -> None:
        if self._watches.pop(task, None) is not None:
            self._ended.append(task)
            self._wakeup.set()

    async def _push_results(self) -> None:
        try:
            while not self._wakeup.has_expired:
                await self._wakeup.consume()
                await self._send_ended()
            if self._is_idle:  # Otherwise, the channel closes after its response.
                await self._socket.close(code=WSCloseCode.GOING_AWAY, drain=False)
        except ConnectionError:
            pass
        except Exception:  # The client must not wait for results that will never come.
            log.exception("http.internal_error", operation=api.OPEN.name)
            self._connection.abort()

    async def _send_ended(self) -> None:
        time_slice = self._service.admission.background
        while self._ended:
            task = self._ended.popleft()
            self._service.channel_watches -= 1
            await self._socket.send_frame(encode(self._build_result(task)), WSMsgType.TEXT)
            if self._ended and not time_slice.has_time():
                await time_slice.enter()

    def _build_result(self, task_id: TaskId) -> ChannelResult:
        peer = self._service.peer
        caller = identify(self._service.settings.principals, self._principal)
        task = self._find(task_id) if peer.replica.is_current() else None
        if task is None or not _is_final_success(task) or not caller.allows("read", task.namespace):
            return ChannelResult(task_id)
        info = render_task(task, peer.machine, caller)
        if len(task.args) > MAX_PUSHED_ARGS_BYTES:
            info.args = OMITTED
        return ChannelResult(task_id, msgspec.Raw(encode(info)))
