"""The HTTP transport, which sends every request of the client.

Each request is tried on one peer after another, as `Failover` directs, so a dead, frozen or leaderless peer delays a
request but does not lose it.

After an endpoint has failed to respond or has reported a server error, the next request to it uses a new connection. A
load balancer or a DNS name may by then lead to another peer, and a firewall may have dropped all the old connections.
A server error from a member's own address is exempt, because reconnecting would only add to the load of that peer.
"""

import logging
import math
import warnings
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from http import HTTPStatus
from typing import Protocol, TypeVar, Unpack, cast

import msgspec

from quorate.api import events as events_api
from quorate.api.cluster import CLUSTER_HEADER, LIVEZ
from quorate.api.endpoint import Endpoint, PathParameter
from quorate.api.shards import SHARD_HEADER
from quorate.api.tasks import LINKS_HEADER, SHORT_STREAM_BYTES, SUBMIT
from quorate.client.protocol.failover import PEER_TIMEOUT_S, TRANSIENT_STATUSES, EndpointPool, Failover, is_outage
from quorate.client.protocol.messages import (
    ClientRequest,
    ClientResponse,
    Query,
    RequestOptions,
    ResponseStream,
    build_request,
)
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.protocol.sse import START_OF_LOG, Event, EventReader
from quorate.client.transport.backend import Backend
from quorate.client.transport.channels import ChannelPool
from quorate.client.transport.routing import ShardRouter
from quorate.client.transport.transfers import watch_transfer
from quorate.connections import UnreachableError
from quorate.connections.tls_errors import explain_rejected_client
from quorate.errors import IncompleteListWarning, InvalidResponseError, QuorateError, RequestRejectedError


class HasCursor(Protocol):
    """A page of a list response."""

    cursor: str | None


T = TypeVar("T")
PageT = TypeVar("PageT", bound=HasCursor)

MAX_RESPONSE_BYTES = 512 * 1024 * 1024
"""Upper bound on a response body, far above the size of 10,000 tasks with their results."""
MAX_LINE_BYTES = 4 * 1024 * 1024
LONG_POLL_S = 5.0
"""Duration of one long poll. Longer waits are split so that the client notices a frozen peer."""
RESPONSE_MARGIN_S = 1.5
"""Seconds by which the deadline sent to the server precedes the client's own deadline.

This leaves the server time to report why a request failed before the client times out.
"""
STREAM_READ_TIMEOUT_S = 45.0
"""Seconds of silence after which an event stream counts as broken. A healthy server sends keepalives more often."""
MIN_TRANSFER_BYTES_PER_S = 10_000
"""A slower transfer is abandoned even though its peer responds to other requests."""
REOPEN_PAUSE_S = 0.25
OUTAGE_WARNING_INTERVAL_S = 60.0
SILENT_S = 0.5
"""An attempt that fails later than this was not refused at once, so the peer's whole site may be unreachable."""


class HttpTransport:
    """Sends API requests with failover. Not thread-safe.

    Args:
        backend: The HTTP library and clock.
        settings: Endpoints and credentials.
        timeout_s: Time allowed per request, including failover.
        connect_s: Time allowed while no peer is reachable.
    """

    def __init__(self, backend: Backend, settings: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self.backend = backend
        self._settings = settings
        self.router = ShardRouter(backend, settings, self._send_to)
        self._credentials = {"Authorization": f"Bearer {settings.token}"} if settings.token else {}
        # This header makes a peer refer to a large result's blobs instead of including them. The client then downloads
        # them only on demand, and without base64.
        self._headers = {**self._credentials, LINKS_HEADER: "link"}
        self.channels = ChannelPool(backend, self._credentials)
        self.island: tuple[str, ...] = ()
        """The peers on the responding peer's side of a network partition, or empty if that peer had a quorum."""
        self.timeout_s = timeout_s
        self._connect_s = connect_s
        self._has_reached_cluster = False
        """Whether any request has succeeded. Until then, `tolerate_outage` raises errors instead of waiting."""
        self._next_warning_at = -math.inf

    async def close(self) -> None:
        await self.router.close()
        await self.backend.close()
        self.reset()

    def reset(self) -> None:
        """Forget the background tasks and the channels, after the backend has closed or the process has forked."""
        self.router.reset()
        self.channels = ChannelPool(self.backend, self._credentials)

    async def call(self, endpoint: Endpoint[T], parameter: PathParameter = "", **options: Unpack[RequestOptions]) -> T:
        """Call an endpoint with failover and return its decoded response, or raise a `QuorateError`.

        If the endpoint takes an idempotency key and the caller has none, the request gets a new one.
        """
        if "Idempotency-Key" in endpoint.headers and not options.get("key"):
            options["key"] = self.backend.new_key()
        response = await self.send(build_request(endpoint, parameter, **options))
        return endpoint.decode(response.body)

    async def tolerate_outage(self, error: QuorateError) -> None:
        """Handle the error of one poll in a long wait: pause so that the caller can poll again, or raise the error.

        The client's timeout limits a single request, but a wait such as `handle.result()` has only its caller's limit,
        and must survive an outage or an overload. The error is raised if it means neither, if the client is closed, or
        if the client has never reached the cluster, in which case it is probably misconfigured. A warning is logged at
        most once per `OUTAGE_WARNING_INTERVAL_S`.
        """
        is_busy = isinstance(error, RequestRejectedError) and error.status in TRANSIENT_STATUSES
        if not (is_busy or is_outage(error)) or not self._has_reached_cluster or self.backend.is_closed:
            raise error
        if self.backend.now() >= self._next_warning_at:
            self._next_warning_at = self.backend.now() + OUTAGE_WARNING_INTERVAL_S
            message = "The cluster is unavailable, and the client keeps waiting: %s"
            self.backend.notify(partial(logging.getLogger("quorate").warning, message, str(error)))
        await self.backend.sleep(REOPEN_PAUSE_S)

    async def retry_during_outage(self, operation: Callable[[], Awaitable[T]], timeout_s: float | None = None) -> T:
        """Call an idempotent operation, and repeat it while it fails because the cluster is unavailable.

        Any other error is raised at once. The error of an outage is raised once `timeout_s` has passed, which does not
        interrupt a call in progress. `tolerate_outage` pauses between the calls, but raises the error if the client is
        closed or has never reached the cluster.
        """
        deadline = self.backend.now() + (math.inf if timeout_s is None else timeout_s)
        while True:
            try:
                return await operation()
            except QuorateError as error:
                if not is_outage(error) or self.backend.now() >= deadline:
                    raise
                await self.tolerate_outage(error)

    async def paginate(
        self, endpoint: Endpoint[PageT], items: Callable[[PageT], Sequence[T]], query: Query, parameter: str = ""
    ) -> AsyncGenerator[T, None]:
        """Iterate over the `items` of every page of a list endpoint. No connection is held between pages.

        `parameter` replaces the placeholder in the endpoint's path. If a page names an unreachable shard that no
        earlier page has named, issue an `IncompleteListWarning`.
        """
        shard = ""
        cursor: str | None = None
        reported_shards: set[str] = set()
        while True:
            request = build_request(endpoint, parameter, query={**query, "cursor": cursor}, shard=shard)
            response = await self.send(request)
            page = endpoint.decode(response.body)
            unreachable = getattr(page, "unreachable_shards", None)
            # Only the page of a list that spans shards has a dictionary here. Any other list must continue on the same
            # shard, because no other shard knows the cursor.
            if not isinstance(unreachable, dict):
                shard = response.headers.get(SHARD_HEADER, "")
            elif unreachable.keys() - reported_shards:
                reported_shards.update(unreachable)
                warnings.warn(IncompleteListWarning(unreachable), stacklevel=1)
            for item in items(page):
                yield item
            cursor = page.cursor
            if not cursor:
                return

    async def long_poll(self, request: ClientRequest, on_lines: Callable[[list[bytes]], None]) -> None:
        """Send a request and call `read_lines`. Raise a `QuorateError` if no peer starts a response."""
        await self.read_lines(request, await self.send(request, is_streamed=True), on_lines)

    async def read_lines(
        self, request: ClientRequest, head: ClientResponse, on_lines: Callable[[list[bytes]], None]
    ) -> None:
        """Pass the lines of a streamed response to `on_lines` as they arrive.

        Returns when the response ends, breaks off or times out. In the last two cases, the next request goes to
        another peer.
        """
        rest = b""
        limit_s = request.wait_s + (request.peer_timeout_s or PEER_TIMEOUT_S)
        with suppress(OSError):
            async with aclosing(self.read(request, head, limit_s)) as chunks:
                async for chunk in chunks:
                    *lines, rest = (rest + chunk).split(b"\n")
                    if len(rest) > MAX_LINE_BYTES:
                        raise _oversized_error("response line", head.endpoint, MAX_LINE_BYTES)
                    if lines := [line for line in lines if line.strip()]:  # A blank line is a keepalive.
                        on_lines(lines)

    async def read(
        self, request: ClientRequest, head: ClientResponse, limit_s: float = math.inf
    ) -> AsyncGenerator[bytes, None]:
        """Yield the chunks of a streamed response, and close it. Raise `OSError` if it breaks off or times out.

        `head` is the result of `send` with `is_streamed`. The whole body may take `limit_s`, and each chunk
        `STREAM_READ_TIMEOUT_S`. After a failure, the endpoint moves to the end of its pool and gets new connections.
        """
        assert head.stream is not None
        deadline = self.backend.now() + limit_s
        detector = self.router.detector
        _, pool = self.router.route(request)
        # In a long poll below `/v1/tasks`, a frozen peer looks like a slow task. The detector therefore probes the
        # peer, and ends the read early if it is frozen.
        is_waiting_for_tasks = request.wait_s and request.path.startswith(SUBMIT.path)
        try:
            while True:
                async with self.backend.timeout(min(STREAM_READ_TIMEOUT_S, deadline - self.backend.now())) as timeout:
                    try:
                        if is_waiting_for_tasks:
                            detector.watch(timeout, head.endpoint, pool)
                        chunk = await head.stream.read()
                    finally:
                        detector.unwatch(timeout)
                if not chunk:
                    return
                yield chunk
        except OSError:
            pool.mark_failed(head.endpoint)
            self._retire_connections(head.endpoint)
            raise
        finally:
            head.stream.close()

    async def events(self, after: str, query: Mapping[str, str]) -> AsyncGenerator[Event, None]:
        """Yield events indefinitely.

        `after` is the ID of the event after which to start. A broken stream resumes on another peer of the same shard
        after the last event received, or where it began. If the namespace has moved to another shard, the stream starts
        again from the beginning of that shard's log.
        """
        shard = ""
        while True:
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": after} if after else {})
            request = build_request(events_api.STREAM, query=query, headers=headers, shard=shard)
            try:
                head = await self.send(request, is_streamed=True)
            except QuorateError as error:
                await self.tolerate_outage(error)
                continue
            previous_shard = shard
            shard = head.headers.get(SHARD_HEADER, "")
            if previous_shard and shard and shard != previous_shard:
                # The namespace has moved, and the position means nothing in the log of its new shard.
                cast(ResponseStream, head.stream).close()
                after = START_OF_LOG
                continue
            # Without the peer's start position, a stream that breaks before its first event would skip events.
            reader = EventReader(head.headers.get(events_api.START_HEADER, after))
            try:
                async with aclosing(self.read(request, head)) as chunks:
                    async for chunk in chunks:
                        for event in reader.feed(chunk):
                            yield event
            except OSError:
                pass  # The stream has broken, and resumes below.
            except (msgspec.DecodeError, ValueError) as error:
                raise events_api.STREAM.invalid_response(error) from error
            after = reader.last_id
            await self.backend.sleep(REOPEN_PAUSE_S)

    async def send(self, request: ClientRequest, *, is_streamed: bool = False) -> ClientResponse:
        """Send a request with failover and return the successful response, or raise a `QuorateError`.

        With `is_streamed`, the body has not been read yet, and the caller must pass the response to `read`.

        `Failover` chooses the endpoint of each attempt, and ends the loop by raising an error when the request is
        permanently rejected or out of time. Every response also updates `island` and the router's view of the cluster.
        """
        now = self.backend.now
        router = self.router
        started_at = now()
        deadline = min(started_at + self.timeout_s, request.deadline)
        failover = Failover(request, router.pool, deadline, started_at + self._connect_s, self.backend.jitter)
        if selected_shard := request.shard or self._settings.shard:
            request = request._replace(headers={**request.headers, SHARD_HEADER: selected_shard})
        unanswered_by: set[str] = set()
        has_searched = False  # A request searches for a responsive endpoint at most once.
        while not self.backend.is_closed:
            shard, failover.pool = router.route(request)  # The shard map may have changed since the last attempt.
            endpoint, pause_s, timeout_s = failover.next_attempt(now())
            if pause_s > 0:
                await self.backend.sleep(pause_s)
            routed = request._replace(shard=shard) if shard else request
            sent_at = now()
            try:
                response = await self._start_attempt(endpoint, routed, timeout_s, is_streamed, failover)
            except OSError as error:
                request = request._replace(fits_channel=False)  # Another channel could fail for the same reason.
                waited_s = min(timeout_s, now() - sent_at)
                if isinstance(error, UnreachableError):
                    failover.on_unreachable(endpoint, str(error), now())
                else:
                    reason = self._explain_silence(error, waited_s, is_repeated=endpoint in unanswered_by)
                    unanswered_by.add(endpoint)
                    self._retire_connections(endpoint)
                    failover.on_no_response(endpoint, reason, now())
                # If the attempt has timed out or failed only after `SILENT_S`, the peer's whole site may be
                # unreachable. The next endpoints may be at that site too, so look for one that responds.
                if not has_searched and waited_s >= min(SILENT_S, timeout_s):
                    has_searched = await router.skip_silent_peers(failover.pool, endpoint, deadline - now())
            else:
                router.on_response(request, shard, endpoint, response)
                self.island = tuple(filter(None, response.headers.get("Quorate-Island", "").split(",")))
                # This returns True for a success and False for an error that is worth a retry. Other errors are raised.
                if failover.on_response(endpoint, response, now()):
                    self._has_reached_cluster = True
                    return response._replace(follows_unanswered=True) if failover.in_doubt else response
                # Through a load balancer, a new connection may lead to a healthy peer.
                may_be_load_balancer = endpoint not in failover.pool.peer_addresses
                if response.status >= HTTPStatus.INTERNAL_SERVER_ERROR and may_be_load_balancer:
                    self._retire_connections(endpoint)
            router.on_failure(shard, endpoint)
        raise failover.closed_error()

    def _start_attempt(
        self, endpoint: str, request: ClientRequest, timeout_s: float, is_streamed: bool, failover: Failover
    ) -> Awaitable[ClientResponse]:
        """Return an awaitable that makes one attempt of a request at one endpoint.

        `request.probe` is another request, which the peer must answer before it gets a retry. A session's keepalive has
        a probe, so that a client which can send but not receive does not keep renewing its lease.

        A transfer of large values may take longer than `timeout_s`, as long as the peer answers liveness checks.
        """
        if request.probe is not None and failover.is_retrying:
            attempt = partial(self._send_after_probe, endpoint, request.probe, request, timeout_s)
        else:
            attempt = partial(self._send_to, endpoint, request, timeout_s, is_streamed, failover.pool)
        if not request.transfer_bytes:
            return attempt()
        check_liveness = partial(self._send_to, endpoint, build_request(LIVEZ))
        liveness_timeout_s = timeout_s - request.wait_s  # A liveness check needs no time for a long poll.
        return watch_transfer(self.backend, attempt, check_liveness, liveness_timeout_s, failover.on_progress)

    def _explain_silence(self, error: OSError, waited_s: float, *, is_repeated: bool) -> str:
        """Describe why an endpoint has not responded to a request.

        `is_repeated` means that the endpoint has already left this request unanswered. A peer that crashes closes one
        connection, and then refuses the next. One that repeatedly closes connections may instead be rejecting the
        client's certificate.
        """
        reason = str(error) or f"timed out after {waited_s:.1f} s"
        if self._settings.cert and is_repeated and not isinstance(error, TimeoutError):
            reason += f"; {explain_rejected_client(self._settings.cert)}"
        return reason

    def _retire_connections(self, endpoint: str) -> None:
        self.backend.retire_connections(endpoint)
        self.channels.retire(endpoint)

    async def _send_after_probe(
        self, endpoint: str, probe: ClientRequest, request: ClientRequest, timeout_s: float
    ) -> ClientResponse:
        """Send `probe` and then `request` to one peer. If the probe fails, return the probe's response instead.

        The probe takes the request's headers and shard, so that both are routed in the same way.
        """
        probe = probe._replace(headers=request.headers, shard=request.shard)
        response = await self._send_to(endpoint, probe, timeout_s)
        return await self._send_to(endpoint, request, timeout_s) if response.is_success else response

    async def _send_to(
        self,
        endpoint: str,
        request: ClientRequest,
        timeout_s: float,
        is_streamed: bool = False,
        pool: EndpointPool | None = None,
    ) -> ClientResponse:
        """Send a request once, to one peer. Raise `OSError` if no response arrives.

        If `pool` has other endpoints, a submission or a wait for a task times out early when the peer is frozen.
        """
        # The peer gets an earlier deadline, so that it can report why it failed before the client gives up.
        margin_s = min(RESPONSE_MARGIN_S, timeout_s * 0.3)
        headers = {**request.headers, "Quorate-Timeout": f"{max(0.01, timeout_s - margin_s):.3f}"}
        # Another cluster may have taken over a discovered address. With this header, its peer rejects the request.
        if endpoint not in self._settings.endpoints:
            headers[CLUSTER_HEADER] = self.router.cluster
        fits_channel = request.fits_channel and not is_streamed
        detector = self.router.detector
        async with self.backend.timeout(timeout_s + request.transfer_bytes / MIN_TRANSFER_BYTES_PER_S) as timeout:
            try:
                if pool is not None and _is_small_task_call(request):
                    detector.watch(timeout, endpoint, pool)
                if fits_channel:
                    response = await self.channels.send(endpoint, request, headers, timeout_s)
                    if response:  # None means that no channel has sent the request, which then uses HTTP.
                        return response
                response = await self._send_http(endpoint, request, headers, is_streamed)
                if fits_channel and response.is_success:
                    self.channels.on_http_success(endpoint)  # A channel is opened only after HTTP has worked.
                return response
            finally:
                detector.unwatch(timeout)

    async def _send_http(
        self, endpoint: str, request: ClientRequest, headers: dict[str, str], is_streamed: bool
    ) -> ClientResponse:
        """Send a request over HTTP, and read the body unless it belongs to a successful streamed response."""
        headers |= self._headers
        if request.method != "GET":
            headers["Content-Type"] = request.content_type
        stream = await self.backend.open(endpoint, request._replace(headers=headers))
        if is_streamed:
            head = ClientResponse(stream.status, stream.headers, b"", endpoint, stream=stream)
            if head.is_success:
                return head
        body = bytearray()
        try:
            while chunk := await stream.read():
                body += chunk
                if len(body) > MAX_RESPONSE_BYTES:
                    raise _oversized_error("response", endpoint, MAX_RESPONSE_BYTES)
        finally:
            stream.close()
        return ClientResponse(stream.status, stream.headers, bytes(body), endpoint)


def _is_small_task_call(request: ClientRequest) -> bool:
    """Return whether a request is a small submission or a wait for tasks, which is retried if its peer is frozen.

    `FrozenPeerDetector` watches only these requests. A lock request has a short timeout of its own, and a large request
    may keep a healthy peer too busy to answer a probe.
    """
    if request.wait_s:  # Any long poll at or below `/v1/tasks` counts, such as `/v1/tasks/wait`.
        is_task_call = request.path.startswith(SUBMIT.path)
    else:
        is_task_call = request.path == SUBMIT.path
    return is_task_call and not request.transfer_bytes and len(request.body) <= SHORT_STREAM_BYTES


def _oversized_error(what: str, endpoint: str, limit_bytes: int) -> InvalidResponseError:
    message = f"a {what} from {endpoint} exceeds {limit_bytes} bytes; check that it is a Quorate peer"
    return InvalidResponseError(message)


async def collect(items: AsyncGenerator[T, None], limit: float = math.inf) -> list[T]:
    """Read the items of a paginated list, stopping after `limit` of them."""
    found: list[T] = []
    async with aclosing(items):
        while len(found) < limit and (item := await anext(items, None)) is not None:
            found.append(item)
    return found
