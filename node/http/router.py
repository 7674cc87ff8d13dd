"""The calls of the contract: one table, from which requests are dispatched and the OpenAPI document is written.

Law: every call the contract names stands here. One that is not built yet has no handler and is refused by name (501).
"""

from typing import Final

from aiohttp import web

from quorate.node.http.cluster import dashboard, event_info, events, health, members, metrics
from quorate.node.http.cluster.peer_failures import FAILURE_ROUTES
from quorate.node.http.request import HttpRequest
from quorate.node.http.resources import breakers
from quorate.node.http.route import CONSISTENCY, TIMEOUT, Route
from quorate.node.http.service import HttpService
from quorate.node.http.tables.config_routes import CONFIG_ROUTES
from quorate.node.http.tables.gathering_routes import GATHERING_ROUTES
from quorate.node.http.tables.group_routes import GROUP_ROUTES
from quorate.node.http.tables.invitation_routes import INVITATION_ROUTES
from quorate.node.http.tables.lock_routes import COORDINATION_ROUTES
from quorate.node.http.tables.operating_routes import OPERATING_ROUTES
from quorate.node.http.tables.order_routes import ORDER_ROUTES
from quorate.node.http.tables.outbox_routes import OUTBOX_ROUTES
from quorate.node.http.tables.reconciliation_routes import RECONCILIATION_ROUTES
from quorate.node.http.tables.rollout_routes import ROLLOUT_ROUTES
from quorate.node.http.tables.schedule_routes import SCHEDULE_ROUTES
from quorate.node.http.tables.task_routes import TASK_ROUTES
from quorate.node.http.tables.value_routes import VALUE_ROUTES
from quorate.node.http.tasks import filters


async def get_openapi(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    from quorate.node.http.openapi import build_document

    call.query()
    return service.responses.json(build_document(service.peer.cluster))


ROUTES: Final[tuple[Route, ...]] = (
    *TASK_ROUTES,
    *VALUE_ROUTES,
    Route(
        "GET",
        "/v1/events",
        "events",
        "What happens, as server-sent events",
        events.get_events,
        (),
        event_info.TaskEventInfo,
        kind="text/event-stream",
        query=(*filters.EVENT_FILTERS, *events.WATCH_PARAMETERS, "after"),
        headers=("Last-Event-ID",),
        bounded=True,
    ),
    Route(
        "GET",
        "/v1/cluster",
        "cluster",
        "The cluster as this peer sees it",
        health.get_cluster,
        (),
        health.ClusterInfo,
        bounded=True,
    ),
    Route(
        "GET",
        "/livez",
        "livez",
        "Whether the process lives",
        health.get_livez,
        kind="text/plain",
        query=("verbose", "exclude"),
        open_to_strangers=True,
    ),
    Route(
        "GET",
        "/readyz",
        "readyz",
        "Whether this peer makes progress",
        health.get_readyz,
        kind="text/plain",
        query=("verbose", "exclude"),
        open_to_strangers=True,
    ),
    Route(
        "GET",
        "/v1/breakers",
        "breakers",
        "Circuit breakers that are not at rest",
        breakers.list_breakers,
        (),
        breakers.BreakerListInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
    ),
    Route(
        "POST",
        "/v1/breakers/reset",
        "breaker_reset",
        "Close a circuit breaker now",
        breakers.reset_breaker,
        (breakers.BreakerResetRequest,),
        breakers.BreakerResetInfo,
        headers=TIMEOUT,
        body_required=True,
    ),
    Route("GET", "/metrics", "metrics", "Figures for Prometheus", metrics.get_metrics, kind="text/plain"),
    Route("GET", "/openapi.json", "openapi", "This description", get_openapi, bounded=True),
    *GROUP_ROUTES,
    *CONFIG_ROUTES,
    *ORDER_ROUTES,
    *OUTBOX_ROUTES,
    *ROLLOUT_ROUTES,
    *RECONCILIATION_ROUTES,
    *SCHEDULE_ROUTES,
    *COORDINATION_ROUTES,
    *OPERATING_ROUTES,
    *GATHERING_ROUTES,
    *INVITATION_ROUTES,
    *FAILURE_ROUTES,
    Route(
        "GET",
        "/v1/cluster/peers",
        "peers",
        "Where the members answer",
        members.list_members,
        (),
        members.PeerListInfo,
        for_everybody=True,
    ),
    Route(
        "POST",
        "/v1/cluster/peers",
        "peer_add",
        "Add a peer, or change its role or address",
        members.add_member,
        (members.MemberRequest,),
        members.MemberChangeInfo,
        headers=TIMEOUT,
        body_required=True,
    ),
    Route(
        "DELETE",
        "/v1/cluster/peers/{id}",
        "peer_remove",
        "Remove a peer",
        members.remove_member,
        (),
        members.MemberChangeInfo,
        headers=TIMEOUT,
    ),
    Route("GET", "/ui", "ui", "The dashboard: the cluster on one page", dashboard.get_ui, kind="text/html"),
)


class Router:
    """Finds the route of a request."""

    def __init__(self, routes: tuple[Route, ...] = ROUTES) -> None:
        self._by_path: dict[str, dict[str, Route]] = {}
        for route in routes:
            self._by_path.setdefault(route.path, {})[route.method] = route
        self._templates = {
            tuple("" if part.startswith("{") else part for part in path.split("/")): path
            for path in self._by_path
            if "{" in path
        }

    def find(self, path: str) -> tuple[dict[str, Route], str] | None:
        """(routes by method, the open part of the path as it came), or None."""
        exact = self._by_path.get(path)
        if exact is not None:
            return exact, ""
        parts = path.split("/")
        for place in (3, 4):
            if place < len(parts) and parts[place]:
                template = self._templates.get((*parts[:place], "", *parts[place + 1 :]))
                if template is not None:
                    return self._by_path[template], parts[place]
        return None
