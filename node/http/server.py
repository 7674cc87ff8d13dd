"""The HTTP server of a peer: accepts connections, authenticates and authorizes requests, and dispatches them.

Invariants:
- Every request gets a response or a closed connection.
- An unexpected exception is logged and returned as 500, or closes the connection if the response has already started.
  It never stops the peer.
- A request, channel or TLS connection ends when its credential is revoked or removed from the token file.
- Request bodies are never logged. The audit log contains only names, counts and status codes.
"""

import asyncio
import importlib
import ssl
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import unquote

import structlog
from aiohttp import web
from aiohttp.web_request import BaseRequest
from prometheus_client import CollectorRegistry

from quorate.api.channel import ChannelResponse
from quorate.api.cluster import LIVEZ, METRICS, OPENAPI, READYZ, STATUS
from quorate.api.endpoint import STALE_HEADER, Endpoint
from quorate.api.overview import HEALTH
from quorate.api.shards import PRINCIPAL_HEADER, SHARD_HEADER
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Unknown
from quorate.consensus.protocol.ports import NoDescriptorError
from quorate.consensus.protocol.revocations import is_certificate_revoked
from quorate.consensus.replica.lookup import HISTORY_INCOMPLETE
from quorate.consensus.status import ReadinessCheck
from quorate.node.admission.errors import (
    UPGRADE_ADVICE,
    ProblemError,
    bad_request,
    forbidden,
    invalid_field,
    not_found,
    problem_from_outcome,
)
from quorate.node.history.database import CorruptHistoryError
from quorate.node.http.audit import AuditRecord, is_audited, log_audit_event
from quorate.node.http.authentication import ANONYMOUS, Authenticator, RevocationSync
from quorate.node.http.blob_gateway import BlobGateway
from quorate.node.http.channel import Channel, MessageRequest, Watch, build_response, decode_request, find_watch
from quorate.node.http.cluster.metrics import PeerCollector, RequestMetrics, TaskMetrics
from quorate.node.http.cluster.overview import list_and_group_failures
from quorate.node.http.cluster.workers import WorkerSocket
from quorate.node.http.connection import HttpConnection
from quorate.node.http.connection_limits import TOO_MANY_FILES, ConnectionLimiter, ConnectionSlot
from quorate.node.http.dispatch import route_to_shard, wrong_shard
from quorate.node.http.event_info import EventFrames
from quorate.node.http.gateway import PeerGateway, WaiterPool
from quorate.node.http.listener import HttpListener
from quorate.node.http.monitoring.monitor import ClusterTimeline, Monitor
from quorate.node.http.overload import AdmissionControl
from quorate.node.http.parameters import split_query
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import ResponseBuilder
from quorate.node.http.route import Route, Router
from quorate.node.http.service import HttpService
from quorate.node.http.settings import (
    CountEnded,
    HistoryList,
    HostStatus,
    HttpSettings,
    IdentifyCertificate,
    Reload,
    SummarizeFailures,
    Wake,
)
from quorate.node.http.shards.sharding import Sharding
from quorate.node.http.tasks.count import list_and_count
from quorate.node.security.authorization import UNLISTED, AccessDeniedError, Caller, identify
from quorate.node.system.housekeeping import Housekeeper
from quorate.node.task_logs.store import TelemetryExchange
from quorate.node.transport.websocket import WebSocketLinks

if TYPE_CHECKING:
    from quorate.node.http.dashboard import Dashboard

MIN_SHUTDOWN_TIMEOUT_S: Final = 0.01
"""Lower bound for the shutdown timeout, because aiohttp treats a timeout of 0 as unlimited."""
UNMATCHED_OPERATION: Final = "other"
"""Metric label for requests that match no endpoint."""
DASHBOARD_OPERATION: Final = "ui"
"""Metric label for all requests of the dashboard."""
DIAGNOSTIC_OPERATIONS: Final = frozenset(endpoint.name for endpoint in (LIVEZ, READYZ, METRICS, OPENAPI))
"""The only operations that a peer serves while it replays its log, or after its cluster was superseded."""
QUARANTINE_OPERATIONS: Final = DIAGNOSTIC_OPERATIONS | {HEALTH.name, STATUS.name}
"""The only operations that a peer serves if it is a clone or is quarantined."""

_UNAUTHENTICATED: Final = Caller(ANONYMOUS, UNLISTED)
"""The caller of a public endpoint, which has no permissions."""

log = structlog.get_logger(__name__)


def create_server(  # noqa: PLR0913 - one parameter for each dependency
    peer: Peer,
    settings: HttpSettings,
    history: HistoryList,
    *,
    wake: Wake,
    registry: CollectorRegistry,
    identify_certificate: IdentifyCertificate,
    extra_checks: Callable[[], Mapping[str, ReadinessCheck]],
    telemetry: TelemetryExchange | None = None,
    count_ended: CountEnded | None = None,
    failures: SummarizeFailures | None = None,
    host_status: Callable[[], HostStatus] = HostStatus,
    reload: Reload | None = None,
    worker_links: WebSocketLinks | None = None,
) -> "HttpServer":
    """Create the HTTP server of a peer. This requires a running event loop.

    Args:
        peer: The peer to serve.
        settings: Authentication, task defaults and limits.
        history: Queries finished tasks.
        wake: Called whenever a request may have given the peer work.
        registry: The peer's Prometheus registry, to which the server adds its collectors.
        identify_certificate: Parses a client certificate.
        extra_checks: Returns further readiness checks, such as disk space and event-loop lag.
        telemetry: Fetches task logs and progress. Without it, the server reports that there are none.
        count_ended: Counts finished tasks. By default they are listed through `history`, which suits a small one.
        failures: Groups recently failed tasks. By default they are listed through `history`, which suits a small one.
        host_status: Reports on the peer's workers and certificates.
        reload: Reloads the application. Without it, the server rejects such requests.
        worker_links: Carries the connections of workers. Without it, the server rejects them.
    """
    loop = asyncio.get_running_loop()
    admission = AdmissionControl(settings.limits, loop, peer.now)
    gateway = PeerGateway(peer, wake, loop)
    blobs = BlobGateway(peer, gateway, loop)

    def is_trusted_peer(presented: Mapping[str, object]) -> bool:
        found = identify_certificate(presented)
        revocations = peer.raft.config.revocations
        return found is not None and found.role == "peer" and not is_certificate_revoked(revocations, found)

    shards = Sharding(
        peer, settings.shards, gateway, blobs, history, is_trusted_peer, requires_auth=settings.requires_auth
    )
    service = HttpService(
        peer=peer,
        settings=settings,
        history=history,
        count_ended=count_ended or partial(list_and_count, history),
        failures=failures or partial(list_and_group_failures, history),
        monitor=Monitor(peer, admission, host_status),
        gateway=gateway,
        blobs=blobs,
        waiters=WaiterPool(peer, settings.limits.waiters, loop),
        responses=ResponseBuilder(peer, shards.response_headers),
        registry=registry,
        extra_checks=extra_checks,
        admission=admission,
        event_frames=EventFrames(loop),
        timeline=ClusterTimeline(),
        shards=shards,
        telemetry=telemetry,
        reload=reload,
        worker_links=worker_links,
    )
    return HttpServer(service, Authenticator(settings, identify_certificate, peer, shards), loop)


class HttpServer:
    def __init__(self, service: HttpService, authenticator: Authenticator, loop: asyncio.AbstractEventLoop) -> None:
        self._service = service
        self._settings = service.settings
        self._authenticator = authenticator
        self._loop = loop
        self.revocation_sync = RevocationSync(service.gateway)
        self._router = Router()
        self._request_metrics = RequestMetrics()
        self._server = web.Server(self._handle, handler_cancellation=True)
        self._limiter = ConnectionLimiter(self._settings.limits)
        self._listeners: list[HttpListener] = []
        self._socket_listener: HttpListener | None = None
        self._dashboard: Dashboard | None = None
        self.sweeper = Housekeeper(loop, self._sweep, self._is_busy)
        self._swept_index = 0
        self._swept_at = loop.time()
        peer = service.peer
        started_at = service.peer.now()
        task_metrics = TaskMetrics(
            peer.id,
            lambda: peer.machine,
            service.monitor.statistics,
            lambda: peer.wall_ms() - round((peer.now() - started_at) * 1000),
        )
        for collector in (self._request_metrics, PeerCollector(service, self._limiter), task_metrics):
            service.registry.register(collector)
        self._subscriptions = [
            peer.subscribe(None, listener.on_events) for listener in (task_metrics, service.timeline)
        ]

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None) -> int:
        """Listen on a TCP port and return it. Port 0 selects a free one. Raise `OSError` on failure."""
        return await self._add_listener(tls).listen(host, port)

    def listen_on_socket(self, path: Path, *, is_locked: bool) -> None:
        """Listen on a Unix socket, without TLS, in place of any earlier one. See `Acceptor.listen_on_socket`."""
        if self._socket_listener is not None:
            self._socket_listener.close()
            self._listeners.remove(self._socket_listener)
        self._socket_listener = self._add_listener(None)
        self._socket_listener.listen_on_socket(path, is_locked=is_locked)

    def _add_listener(self, tls: ssl.SSLContext | None) -> HttpListener:
        listener = HttpListener(self._loop, self._limiter, self._protocol, tls, self._settings.limits.pre_auth_s)
        self._listeners.append(listener)
        return listener

    def start(self) -> None:
        """Start the background work of a server that is listening."""
        self._service.peer.raft.when_members_change(lambda: self._loop.call_soon(self._close_revoked))
        self._sweep()
        self.sweeper.start()
        self._service.shards.start()

    def create_connection(self, address: str) -> HttpConnection:
        """Create the protocol object of a connection that has no socket, such as one in a simulated cluster."""
        return self._protocol(self._limiter.admit(address, self._loop.time()))

    def _protocol(self, slot: ConnectionSlot) -> HttpConnection:
        limits = self._settings.limits
        return HttpConnection(self._server, self._loop, slot, self._limiter, limits, self._service.responses)

    async def stop(self, timeout_s: float) -> None:
        """Stop accepting connections, end long polls, streams and channels, and give other requests `timeout_s`."""
        self.sweeper.stop()
        for listener in self._listeners:
            listener.close()
        self.revocation_sync.stop()
        for subscription in self._subscriptions:
            subscription.close()
        self._service.waiters.stop()
        if self._service.worker_links is not None:
            self._service.worker_links.keep_only(())
        self._server.pre_shutdown()
        # A forwarded long poll cannot return the current state, so it must fail while an error can still be sent.
        self._loop.call_later(timeout_s / 2, self._service.shards.client.abort)
        await self._server.shutdown(max(timeout_s, MIN_SHUTDOWN_TIMEOUT_S))
        await self._service.shards.stop()
        self._service.blobs.close()
        if self._dashboard is not None:
            self._dashboard.close()

    def end_waiting_requests(self) -> None:
        """End all long polls, streams and channels, so that their clients move to another peer."""
        self._service.waiters.stop()

    def _is_busy(self) -> bool:
        raft = self._service.peer.raft
        return raft.leader is None or raft.applied_index != self._swept_index or self._limiter.has_deadlines

    def _sweep(self) -> None:
        self._swept_index = self._service.peer.raft.applied_index
        # After a pause of this process, the loop must first read the requests that have arrived in the meantime.
        self._limiter.sweep(self._swept_at)
        self._swept_at = self._loop.time()
        self._close_revoked()
        self._service.shards.revocations.poll()
        status = self._service.peer.status()
        self._service.timeline.observe(status, self._service.peer.wall_ms())
        self._service.monitor.sample_if_due(status)
        for peer in self._service.starting_peers.keys() - {member.id for member in status.members}:
            del self._service.starting_peers[peer]

    def _close_revoked(self) -> None:
        for connection in cast(list[HttpConnection], self._server.connections):
            if problem := self._authenticator.recheck(connection):
                connection.revoke(problem)

    async def _handle(self, raw: BaseRequest) -> web.StreamResponse:
        started = self._loop.time()
        connection = cast(HttpConnection, raw.protocol)
        connection.begin_request(raw)
        name = UNMATCHED_OPERATION
        try:
            connection.check_head(raw.raw_headers)
            if raw.raw_path.startswith(("/ui/", "/ui?", "/?")) or raw.raw_path in ("/ui", "/"):
                name = DASHBOARD_OPERATION
                response = await self._handle_dashboard(raw)
            else:
                route, path, query = self._match(raw.method, raw.raw_path)
                name = route.endpoint.name
                response = await self._dispatch(route, HttpRequest(raw, route.endpoint, path, query, self._settings))
        except ConnectionError:
            raise
        except Exception as error:  # noqa: BLE001 - a bug in one handler must not stop the peer
            response = connection.problem_response(raw, _to_problem(error, name))
        self._request_metrics.observe(name, response.status, self._loop.time() - started)
        if isinstance(response, WorkerSocket):
            await response.serve(raw)
        elif isinstance(response, web.WebSocketResponse):
            await Channel(self._service, raw, response, self._handle_message).serve()
        connection.end_request()
        return response

    async def _handle_message(self, raw: BaseRequest, data: str | bytes) -> tuple[ChannelResponse, Watch | None]:
        """Handle a request that has arrived on a channel. See `channel.Answer`."""
        started = self._loop.time()
        name = UNMATCHED_OPERATION
        watch = None
        try:
            message = decode_request(data, self._settings.limits)
            route, path, query = self._match(message.method, message.target)
            name = route.endpoint.name
            request = MessageRequest(raw, route.endpoint, path, query, self._settings)
            request.set_content(message)
            response = build_response(await self._dispatch(route, request), request.streamed)
            watch = find_watch(route.endpoint, request, response) if message.watch else None
        except ConnectionError:
            raise
        except Exception as error:  # noqa: BLE001 - a bug in one handler must not stop the peer
            response = build_response(self._service.responses.problem(_to_problem(error, name)))
        self._request_metrics.observe(name, response.status, self._loop.time() - started)
        return response, watch

    async def _handle_dashboard(self, raw: BaseRequest) -> web.StreamResponse:
        if self._dashboard is None:
            # The import runs in a thread, because it can delay heartbeats on a small machine.
            await asyncio.to_thread(importlib.import_module, "quorate.node.http.dashboard")
        if self._dashboard is None:  # Another request may have created it during the import.
            from quorate.node.http.dashboard import Dashboard

            self._dashboard = Dashboard(self._service, self._authenticator, self._call_api)
        if not raw.can_read_body:
            cast(HttpConnection, raw.protocol).mark_established()
        return await self._dashboard.handle(raw)

    async def _call_api(self, endpoint: Endpoint[Any], request: HttpRequest) -> web.StreamResponse:
        """Handle an API request that the dashboard makes for a visitor."""
        routes = self._router.find(endpoint.path)
        assert routes is not None
        return await self._dispatch(routes[endpoint.method], request)

    def _match(self, method: str, target: str) -> tuple[Route, str, str]:
        """Return the route of a request, its path and its query string."""
        path, _, query = target.partition("?")
        if not path.startswith("/"):  # Absolute-form target, as sent to a proxy.
            path = "/" + path.partition("://")[2].partition("/")[2]
        if not path.isprintable():  # aiohttp's pure-Python parser passes invalid UTF-8 on as surrogates.
            raise bad_request(f"invalid characters in the path {path[:200]!r}; percent-encode them as UTF-8", "path")
        routes = self._router.find(path)
        if routes is None and path.startswith("/v1/") and "" in path.split("/")[1:]:
            raise not_found("path", f"{path[:200]!r} has an empty ID or name; supply it, or remove the extra slash")
        if routes is None:
            detail = f"unknown path {path[:200]!r}; see /openapi.json for the available endpoints; {UPGRADE_ADVICE}"
            raise ProblemError(404, "unknown_endpoint", detail, field="path")
        if method not in routes:
            allowed = ", ".join(sorted(routes))
            detail = f"method {method[:20]} is not allowed; use {allowed}; {UPGRADE_ADVICE}"
            raise ProblemError(405, "method_not_allowed", detail, headers={"Allow": allowed})
        return routes[method], path, query

    async def _dispatch(self, route: Route, request: HttpRequest) -> web.StreamResponse:
        self._authenticator.check_origin(request.headers)
        self._authenticator.check_cluster(request.headers)
        caller = await self._authorize(route.endpoint, request)
        principal = caller.principal
        if refusal := self._service.peer.replica.retirement:
            allowed = DIAGNOSTIC_OPERATIONS if self._service.peer.replica.superseded else QUARANTINE_OPERATIONS
            if route.endpoint.name not in allowed:
                raise problem_from_outcome(refusal)
        # A request that is complete by now must not get status 408 for the time that it waits for this peer.
        if principal != ANONYMOUS or request.raw.content.is_eof():
            request.connection.mark_established()
        permit = self._service.admission.admit_request(route.endpoint)
        request.caller = caller
        request.permit = permit
        status = INTERNAL_ERROR.status
        try:
            await permit.wait_for_turn()
            if (
                self._service.peer.raft.is_replaying
                and not refusal
                and route.endpoint.name not in DIAGNOSTIC_OPERATIONS
            ):
                request.connection.mark_established()  # The body may arrive during the wait, and has its own timeout.
                await self._service.gateway.wait_for_replay(request.timeout_s())
            if request.query_string:
                request.query = split_query(request.query_string, route.endpoint.query.__struct_fields__)
            response = await self._route(route, request)
            self._withhold_if_quarantined(route, is_final=response.prepared)
            status = response.status
            return response
        except ProblemError as problem:
            self._withhold_if_quarantined(route, is_final=problem.status >= 500)
            status = problem.status
            if status == 404 and STALE_HEADER in request.response_headers:
                problem.headers = {STALE_HEADER: request.response_headers[STALE_HEADER]}
            raise
        except AccessDeniedError as denial:
            status = 403
            raise forbidden(denial) from None
        except CorruptHistoryError:  # The lookup has started a repair. It may have followed a committed write.
            unknown = Unknown("this peer is repairing its task history")
            failure = problem_from_outcome(HISTORY_INCOMPLETE if route.endpoint.method == "GET" else unknown)
            status = failure.status
            raise failure from None
        except (asyncio.CancelledError, ConnectionError):
            status = CONNECTION_CLOSED
            raise
        finally:
            permit.release()
            _audit(route.endpoint, principal, request.audit, status)
            for start in request.audited_starts:
                log_audit_event(start.operation, principal, start.target, status)

    def _withhold_if_quarantined(self, route: Route, *, is_final: bool) -> None:
        """Fail a request during which this peer was quarantined, because the response may show the wrong state."""
        retirement = self._service.peer.replica.retirement
        if is_final or retirement is None or retirement.reason != "quarantined":
            return
        if route.endpoint.name not in QUARANTINE_OPERATIONS:
            is_read = route.endpoint.method == "GET"
            raise problem_from_outcome(retirement if is_read else Unknown(retirement.detail))

    def _route(self, route: Route, request: HttpRequest) -> Awaitable[web.StreamResponse]:
        if self._service.shards.enabled:
            return route_to_shard(self._service, route, request)
        if not request.shard:
            return route.handler(self._service, request)
        if request.is_forwarded:
            peer = self._service.peer.id
            shard = request.shard[:64]
            raise wrong_shard(f"peer {peer} is not in shard {shard!r}, because its file has no shards")
        raise invalid_field(SHARD_HEADER, "this cluster has no shards; remove `--shard` or the header")

    async def _authenticate(self, request: HttpRequest) -> Caller:
        connection = request.connection
        if PRINCIPAL_HEADER in request.headers:
            return await self._authenticator.authenticate_forwarded(request.headers, connection)
        principal = self._authenticator.authenticate(request.headers.get("Authorization"), connection)
        return identify(self._settings.principals, principal)

    async def _authorize(self, endpoint: Endpoint[Any], request: HttpRequest) -> Caller:
        """Return the caller. Raise `ProblemError` unless it is authenticated and may call the endpoint."""
        if not endpoint.public:
            if self.revocation_sync.is_pending and not self._service.peer.replica.retirement:
                await self._authenticate(request)  # Invalid credentials need not wait.
                await self.revocation_sync.wait()
            if self._service.shards.enabled and PRINCIPAL_HEADER not in request.headers:
                await self._service.shards.revocations.wait_if_new_shard(is_new_peer=self.revocation_sync.is_new_peer)
        elif "verbose" not in unquote(request.query_string):
            return _UNAUTHENTICATED
        caller = await self._authenticate(request)
        try:
            caller.check_endpoint(endpoint)
        except AccessDeniedError as denial:
            _audit(endpoint, caller.principal, request.audit, 403)
            raise forbidden(denial) from None
        return caller


def _to_problem(error: Exception, operation: str) -> ProblemError:
    """Return the problem with which to answer a request that has raised an exception."""
    if isinstance(error, ProblemError):
        return error
    if isinstance(error, NoDescriptorError):
        return TOO_MANY_FILES
    log.exception("http.internal_error", operation=operation)
    return INTERNAL_ERROR


def _audit(endpoint: Endpoint[Any], principal: str, record: AuditRecord, status: int) -> None:
    """Log a request, even if it was denied. If it ended before its body was read, its path stands for the target."""
    if is_audited(endpoint):
        log_audit_event(endpoint.name, principal, record.target or endpoint.path, status, **record.details)


CONNECTION_CLOSED: Final = 499
"""The status in the audit log of a request whose connection was closed first, as in the logs of nginx."""
INTERNAL_ERROR: Final = ProblemError(
    500, "internal", "internal error; the request may or may not have been applied; see this peer's log"
)
