"""Extends aiohttp's connection protocol with deadlines, size limits and problem responses for malformed HTTP.

Invariant: a protocol violation gets a problem response and closes the connection. The offending bytes are never logged.
"""

import asyncio
from typing import Any, Final

from aiohttp import StreamReader, web
from aiohttp.http_exceptions import LineTooLong
from aiohttp.web_request import BaseRequest

from quorate.consensus.protocol.revocations import Certificate
from quorate.node.admission.errors import ProblemError
from quorate.node.http.connection_limits import ConnectionLimiter, ConnectionSlot
from quorate.node.http.response import ResponseBuilder, serialize_problem
from quorate.node.http.settings import HttpLimits

LINGER_S: Final = 1.0
"""Seconds to keep reading a request body after the response has already been sent.

Closing a socket that has unread data resets the connection, and the client could then lose the response.
"""


class HttpConnection(web.RequestHandler):
    def __init__(
        self,
        server: web.Server,
        loop: asyncio.AbstractEventLoop,
        slot: ConnectionSlot,
        limiter: ConnectionLimiter,
        limits: HttpLimits,
        responses: ResponseBuilder,
    ) -> None:
        super().__init__(
            server,
            loop=loop,
            keepalive_timeout=limits.idle_s,
            access_log=None,  # type: ignore[arg-type]  # aiohttp documents None as "no access log"
            max_line_size=limits.header_line_bytes,
            max_field_size=limits.header_line_bytes,
            max_headers=limits.headers,
            lingering_time=LINGER_S,
            auto_decompress=False,
        )
        self.slot = slot
        self.token_hash: str | None = None
        """The hash of the bearer token of the request in progress."""
        self.client_certificate: Certificate | None = None
        """The client certificate, once a request has been authenticated with it."""
        self.join_token = ""
        """The ID of the join token with which a worker has opened this connection."""
        self.forwarded_certificate: Certificate | None = None
        """The certificate of the caller for which another peer has sent the request in progress."""
        self._limiter = limiter
        self._limits = limits
        self._responses = responses
        self._event_loop = loop
        self._request: BaseRequest | None = None
        """The request whose handler is running."""
        self._body: StreamReader | None = None
        """The body of the latest request, which may still be arriving after the response."""
        self._expects_head = True
        self._head_bytes = 0
        self._head_tail = b""
        self._stall_timer: asyncio.TimerHandle | None = None
        self._lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.slot.close = self._close_with_problem
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._lost = True
        self._limiter.release(self.slot)
        self._cancel_stall_timer()
        super().connection_lost(exc)

    def pause_writing(self) -> None:
        """Start the timer that disconnects a slow client. asyncio calls this when the write buffer is full."""
        super().pause_writing()
        if self._stall_timer is None:
            self._stall_timer = self._event_loop.call_later(self._limits.write_stall_s, self.abort)

    def resume_writing(self) -> None:
        super().resume_writing()
        self._cancel_stall_timer()

    def _cancel_stall_timer(self) -> None:
        if self._stall_timer is not None:
            self._stall_timer.cancel()
            self._stall_timer = None

    def force_close(self) -> None:
        """Close the connection. If the client does not read the remaining response data in time, discard that data."""
        transport = self.transport
        if transport is not None and transport.is_closing():
            self.transport = None  # A second `close` would leave asyncio's TLS transport unusable.
        super().force_close()
        # A lost connection has nothing to send, and querying a lost TLS transport raises an error.
        if transport is not None and not self._lost and transport.get_write_buffer_size():
            self._event_loop.call_later(self._limits.write_stall_s, transport.abort)

    def abort(self) -> None:
        """Drop the connection and discard unsent data."""
        if self.transport is not None:
            self.transport.abort()

    def data_received(self, data: bytes) -> None:
        if self._expects_head and data and self._is_between_requests():
            if not self._head_bytes:
                self._limiter.mark_reading(self.slot, self._event_loop.time())
            self._head_bytes += len(data)
            # aiohttp limits each line, but not the headers as a whole. Empty lines may precede a request.
            received = self._head_tail + data if self._head_tail else data.lstrip(b"\r\n")
            self._expects_head = b"\r\n\r\n" not in received
            self._head_tail = received[-3:]
            if self._expects_head and self._head_bytes > self._limits.header_bytes:
                self._close_with_problem(head_too_large(self._limits))
        super().data_received(data)

    def begin_request(self, request: BaseRequest) -> None:
        """Record that a request's handler has started. Raise `ConnectionError` if the connection was closed first."""
        if self.transport is None:  # The client may have been told that the request was rejected.
            raise ConnectionResetError("the connection is closed")
        self._request = request
        self._body = request.content
        self._limiter.mark_busy(self.slot)

    def end_request(self) -> None:
        """Record that the handler has returned, so that the connection waits for the next request."""
        self._request = self.token_hash = self.forwarded_certificate = None
        self.join_token = ""
        self._expects_head = True
        self._head_bytes = 0
        self._head_tail = b""
        self._limiter.mark_idle(self.slot)

    def mark_idle(self) -> None:
        """Record that a channel waits for its next request. Unlike `end_request`, this keeps its credentials."""
        self._limiter.mark_idle(self.slot)

    def _is_between_requests(self) -> bool:
        return self._request is None and (self._body is None or self._body.is_eof())

    def handle_error(
        self,
        request: BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Respond to a request that aiohttp could not parse, or whose handler raised `ConnectionError`."""
        if isinstance(exc, LineTooLong):
            problem = head_too_large(self._limits)
        else:
            first_line = (message or "not HTTP").strip().partition("\n")[0].rstrip(":")
            problem = ProblemError(status, "bad_request", f"malformed HTTP request: {first_line}")
        response = self.problem_response(request, problem)
        response.force_close()
        return response

    def problem_response(self, request: BaseRequest, problem: ProblemError) -> web.Response:
        """Build the error response to a failed request.

        If a streaming response has already started, close the connection first. Otherwise the error would be written
        into the body of that stream, and the client would keep waiting for the rest. After the close, aiohttp discards
        the error response, and the client sees a truncated stream.
        """
        if request.writer.output_size:
            self.force_close()
        return self._responses.problem(problem)

    def check_head(self, raw_headers: tuple[tuple[bytes, bytes], ...]) -> None:
        """Reject a request whose headers exceed the size limit.

        The exact size is computed only if the number of bytes received suggests that the limit may have been exceeded.
        """
        if self._head_bytes <= self._limits.header_bytes:
            return
        if sum(len(name) + len(value) + 4 for name, value in raw_headers) > self._limits.header_bytes:
            raise head_too_large(self._limits)

    def mark_established(self) -> None:
        """Record that the connection is no longer pending, which lifts its deadline."""
        self._limiter.mark_established(self.slot)

    def certificate(self) -> dict[str, Any] | None:
        """Return the verified client certificate, if there is one."""
        found: dict[str, Any] | None = None if self.transport is None else self.transport.get_extra_info("peercert")
        return found

    def revoke(self, problem: ProblemError) -> None:
        """Close the connection because its credential is no longer valid, and cancel the request in progress.

        Only a read gets an error response. A write may already have been applied, so its outcome must stay unknown.
        """
        if self._request is not None and self._request.method == "GET" and self._response_pending():
            self._close_with_problem(problem)
        else:
            self.abort()

    def _close_with_problem(self, problem: ProblemError) -> None:
        """Send an error response, unless another response has already started, and close the connection."""
        if self.transport is None:
            return
        if self._response_pending():
            self.transport.write(serialize_problem(problem))
        self.force_close()

    def _response_pending(self) -> bool:
        return self._is_between_requests() if self._request is None else self._request.writer.output_size == 0


def head_too_large(limits: HttpLimits) -> ProblemError:
    detail = (
        f"the request headers are too large; the limits are {limits.header_line_bytes:,} bytes per line and "
        f"{limits.header_bytes:,} bytes in total"
    )
    return ProblemError(431, "too_large", detail)
