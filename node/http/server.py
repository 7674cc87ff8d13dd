"""The HTTP server of one peer: listens, admits, dispatches, answers.

Laws: every request gets an answer or loses its connection; what goes wrong inside is a 500 and a line in the log,
never a dead peer. Nothing of a
request's contents is logged.
"""

import asyncio
import ssl
from collections.abc import Callable, Mapping
from typing import Final, cast

import structlog
from aiohttp import web
from aiohttp.web_request import BaseRequest
from prometheus_client import CollectorRegistry

from quorate.consensus.status import ReadinessCheck
from quorate.node.admission.errors import ProblemError
from quorate.node.http import audit
from quorate.node.http.authentication import ANONYMOUS, Authenticator
from quorate.node.http.cluster.metrics import PeerCollector, RequestMetrics
from quorate.node.http.cluster.task_metrics import OccurrenceMetrics, TaskMetrics
from quorate.node.http.connection import HttpConnection
from quorate.node.http.connection_limits import ConnectionLimiter, ConnectionSlot
from quorate.node.http.gateway import GroupWaiters, PeerGateway, ShutdownSignal, WaiterPool
from quorate.node.http.listener import HttpListener
from quorate.node.http.ports import CertificatePrincipal, HistoryList, PeerPort, Wake
from quorate.node.http.request import Caller, HttpRequest
from quorate.node.http.response import ResponseBuilder
from quorate.node.http.route import Route
from quorate.node.http.router import Router
from quorate.node.http.service import HttpService
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import UNRESTRICTED, permissions_for

SWEEP_INTERVAL_S: Final = 0.25
MIN_SHUTDOWN_TIMEOUT_S: Final = 0.01
"""aiohttp takes 0 for no limit."""
UNMATCHED_OPERATION: Final = "other"
"""What requests for no call are counted as."""

log = structlog.get_logger(__name__)


def create_server(
    peer: PeerPort,
    settings: HttpSettings,
    history: HistoryList,
    *,
    wake: Wake,
    registry: CollectorRegistry,
    certificate_principal: CertificatePrincipal,
    extra_checks: Callable[[], Mapping[str, ReadinessCheck]],
) -> "HttpServer":
    """Within a running loop. `wake`: called after anything that may have given the peer something to do.
    `registry`: this peer's own;
    what HTTP counts is added to it. `more_checks`: readiness beyond the peer's own checks (disk, loop)."""
    loop = asyncio.get_running_loop()
    stopping = ShutdownSignal()
    service = HttpService(
        peer=peer,
        settings=settings,
        history=history,
        gateway=PeerGateway(peer, wake, loop),
        waiters=WaiterPool(peer, settings.limits.waiters, stopping, loop),
        group_waiters=GroupWaiters(peer, stopping, loop),
        responses=ResponseBuilder(peer.id, lambda: peer.island.members, lambda: peer.membership.version),
        registry=registry,
        extra_checks=extra_checks,
        shutdown=stopping,
    )
    return HttpServer(service, Authenticator(settings, certificate_principal), loop)


class HttpServer:
    def __init__(self, service: HttpService, guard: Authenticator, loop: asyncio.AbstractEventLoop) -> None:
        self._service = service
        self._settings = service.settings
        self._authenticator = guard
        self._loop = loop
        self._router = Router()
        self._request_metrics = RequestMetrics()
        self._in_flight = 0
        self._server = web.Server(self._handle, handler_cancellation=True)
        self._limiter = ConnectionLimiter(self._settings.limits)
        self._listener: HttpListener | None = None
        self._sweeper: asyncio.TimerHandle | None = None
        service.registry.register(PeerCollector(service.peer, self._request_metrics, service, self._limiter))
        figures = TaskMetrics(service.peer.id)
        service.registry.register(figures)
        self._task_subscription = service.peer.subscribe(None, figures.on_events)
        occasions = OccurrenceMetrics()
        service.registry.register(occasions)
        self._occurrence_subscription = service.peer.subscribe(None, occasions.on_events)

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None) -> int:
        """Listen; the port that was taken (0 asks for any). Raises OSError naming the address."""
        limits = self._settings.limits

        def connection(visitor: ConnectionSlot) -> HttpConnection:
            return HttpConnection(self._server, self._loop, visitor, self._limiter, limits, self._service.responses)

        self._listener = HttpListener(self._loop, self._limiter, connection, tls, limits.pre_auth_s)
        bound = await self._listener.listen(host, port)
        self._sweep()
        return bound

    async def stop(self, timeout_s: float) -> None:
        """No new connections; requests at work have so long to end, waits and streams end now."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        if self._listener is not None:
            self._listener.close()
        self._task_subscription.close()
        self._occurrence_subscription.close()
        self._service.shutdown.trigger()
        self._server.pre_shutdown()
        await self._server.shutdown(max(timeout_s, MIN_SHUTDOWN_TIMEOUT_S))

    def _sweep(self) -> None:
        self._limiter.sweep(self._loop.time())
        self._sweeper = self._loop.call_later(SWEEP_INTERVAL_S, self._sweep)

    # --- one request ------------------------------------------------------------------------------

    async def _handle(self, request: BaseRequest) -> web.StreamResponse:
        started = self._loop.time()
        connection = cast(HttpConnection, request.protocol)
        self._limiter.mark_busy(connection.slot)
        name = UNMATCHED_OPERATION
        try:
            connection.check_head(request.raw_headers)
            routes, part, query = self._match_path(request)
            route = self._match_method(routes, request.method)
            name = route.name
            response = await self._dispatch(route, request, part, query, started)
        except ProblemError as problem:
            response = self._service.responses.problem(problem)
        except (asyncio.CancelledError, ConnectionError):
            raise
        except Exception:  # a fault of ours must not cost the peer: it is told, logged, and the next request is served
            log.exception("http.internal_error", call=name)
            response = self._service.responses.problem(INTERNAL_ERROR)
        self._request_metrics.observe(name, response.status, self._loop.time() - started)
        self._limiter.mark_idle(connection.slot)
        return response

    def _match_path(self, request: BaseRequest) -> tuple[dict[str, Route], str, str]:
        path, _, query = request.raw_path.partition("?")
        if not path.startswith("/"):  # absolute form, as to a proxy
            path = "/" + path.partition("://")[2].partition("/")[2]
        found = self._router.find(path)
        if found is None:
            raise ProblemError(
                404,
                "not_found",
                f"there is nothing at {path[:200]!r}; see /openapi.json for what there is",
                field="path",
            )
        return (*found, query)

    def _match_method(self, routes: dict[str, Route], method: str) -> Route:
        route = routes.get(method)
        if route is None:
            allowed = ", ".join(sorted(routes))
            raise ProblemError(405, "method", f"got {method[:20]}, expected {allowed}", headers={"Allow": allowed})
        return route

    async def _dispatch(
        self, route: Route, request: BaseRequest, part: str, query: str, now: float
    ) -> web.StreamResponse:
        connection = cast(HttpConnection, request.protocol)
        self._authenticator.check_origin(request.headers)
        principal = ANONYMOUS
        if not route.open_to_strangers or "verbose" in query:
            principal = self._authenticator.authenticate(request.headers, connection)
        asker = self._authorize(route, principal)
        if route.handler is None:
            raise ProblemError(
                501, "not_built", f"{route.method} {route.path} ({route.summary.lower()}) is not built yet"
            )
        if self._in_flight >= self._settings.limits.requests:
            raise ProblemError(
                429, "too_many", "this peer works on as many requests as it may; ask again shortly", retry_after_s=1
            )
        if principal != ANONYMOUS or not request.can_read_body:
            connection.mark_established()
        call, status = HttpRequest(request, part, query, asker, self._settings, now), INTERNAL_ERROR.status
        self._in_flight += 1
        try:
            response = await route.handler(self._service, call)
            status = response.status
            return response
        except ProblemError as problem:
            status = problem.status
            raise
        finally:
            self._in_flight -= 1
            audit.record(route, principal, call.path_param, status)

    def _authorize(self, route: Route, principal: str) -> Caller:
        """With its rights. Raises Problem (403) where they do not reach so far."""
        principals = self._settings.principals
        if not principals or route.open_to_strangers or route.for_everybody:
            return Caller(principal, UNRESTRICTED, route.verb)
        rights = permissions_for(principals, principal)
        refusal = rights.denial_reason(principal, route.verb)
        if not refusal and rights.is_namespace_scoped and not route.bounded:
            refusal = f"principal {principal!r} is bounded to namespaces, and this call reaches beyond them"
        if refusal:
            audit.record(route, principal, "", 403)
            raise ProblemError(403, "forbidden", refusal, field="principal")
        return Caller(principal, rights, route.verb)


INTERNAL_ERROR: Final = ProblemError(
    500, "internal", "a fault of ours, and it is in the log of this peer; whether anything was done is unknown"
)
