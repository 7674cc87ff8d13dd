"""The interface between the dashboard and its pages."""

import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import urlencode

from multidict import MultiDict

from quorate.api import cluster, locks, namespaces, pauses, reconciliation, schedules, tasks
from quorate.api.cluster import ClusterInfo, MemberInfo
from quorate.api.endpoint import Endpoint
from quorate.node.admission.errors import invalid_field
from quorate.node.http.dashboard.api_client import ApiClient, QueryValue
from quorate.node.security.authorization import AccessDeniedError, Caller
from quorate.scheduling.model.shards import ShardMap

Choice = TypeVar("Choice", bound=str)
HOME: Final = "overview"
_PAGE_URL: Final = re.compile(r"[a-z-]+(\?[\x21-\x7e]*)?")


@dataclass(frozen=True)
class PageRequest:
    """A request for a page or an action.

    Attributes:
        api: Calls the HTTP API as the visitor.
        caller: The visitor. Use it only to hide controls, because the API enforces the permissions.
        local_api: Like `api`, but always for this peer's shard.
        local_peer: The ID of this peer.
        cluster: The status of the page's shard, as seen by this peer or, for another shard, by one of its peers.
        query: The query parameters, without empty ones.
        form: The fields of a submitted form.
        now: This peer's wall clock.
        shard_map: The shards, or None if the cluster is not sharded.
        shard: The page's shard. Empty if the page covers all shards, or if the cluster is not sharded.
    """

    api: ApiClient
    caller: Caller
    local_api: ApiClient
    local_peer: str
    cluster: ClusterInfo
    query: Mapping[str, str]
    form: MultiDict[str]
    now: datetime
    shard_map: ShardMap | None
    shard: str = ""

    @property
    def namespace(self) -> str | None:
        """The selected namespace, or None for all. A visitor who is restricted to some always has one selected."""
        return self.query.get("namespace") or min(self.caller.permissions.namespaces or (), default=None)

    @property
    def has_quorum(self) -> bool:
        """Whether this peer knows a leader, and therefore the current state of the other peers."""
        return self.cluster.leader is not None and not self.cluster.island

    @property
    def permanent_peers(self) -> list[MemberInfo]:
        """The members that are expected to be online, which workers are not."""
        return [peer for peer in self.cluster.peers if peer.role != "worker"]

    @property
    def online_peers(self) -> set[str]:
        """The connected peers that hold a lease. A connection alone proves little, because a frozen peer keeps it."""
        return {peer.id for peer in self.cluster.peers if peer.connected and peer.session}

    def require(self, name: str) -> str:
        """Return a form field or query parameter. Raise `ProblemError` (400) if it is missing."""
        value = self.form.get(name) or self.query.get(name)
        if not value:
            raise invalid_field(name, f"the parameter {name!r} is required")
        return value

    def choose(self, name: str, choices: Collection[Choice]) -> Choice:
        """Return a form field or query parameter. Raise `ProblemError` (400) unless it is one of `choices`."""
        value = self.require(name)
        for choice in choices:
            if choice == value:
                return choice
        raise invalid_field(name, f"got {value[:20]!r}, expected one of {', '.join(choices)}")

    def filters(self, names: Collection[str]) -> dict[str, str]:
        """Return the named query parameters without surrounding whitespace. Omit those that are missing or blank."""
        return {name: value for name in names if (value := self.query.get(name, "").strip())}

    def may(self, endpoint: Endpoint[Any]) -> bool:
        """Return whether the visitor may call an endpoint, at least in its own namespaces."""
        try:
            self.caller.check_endpoint(endpoint)
        except AccessDeniedError:
            return False
        return True

    def url(self, page: str, /, **query: QueryValue) -> str:
        """Return the relative URL of a page or action. It keeps the selected namespace and shard by default."""
        query = {"namespace": self.query.get("namespace"), "shard": self.query.get("shard"), **query}
        parameters = urlencode({name: value for name, value in query.items() if value not in (None, "")})
        return f"{page}?{parameters}" if parameters else page

    def url_with(self, page: str, name: str, value: QueryValue) -> str:
        """Return the URL of a page with this request's query, in which one parameter is replaced or removed."""
        return self.url(page, **{**self.query, name: value})

    @property
    def back(self) -> str:
        """The page from which a form was submitted."""
        return safe_page_url(self.form.get("back"))


@dataclass(frozen=True)
class View:
    """A page to render.

    Attributes:
        template: File name in `templates/`.
        context: The template's variables. Rendering runs in another thread, so they must not refer to the peer's state.
        status: HTTP status code.
    """

    template: str
    context: Mapping[str, object] = field(default_factory=dict)
    status: int = 200


@dataclass(frozen=True)
class Redirect:
    """A redirect to a relative URL. The next page shows `notice` once, as an error if `failed` is set."""

    location: str
    notice: str = ""
    failed: bool = False
    session_id: str = ""
    """The ID of a new login session, to be stored in a cookie."""


PageHandler = Callable[[PageRequest], Awaitable[View | Redirect]]
HANDLERS: Final[dict[tuple[str, str], PageHandler]] = {}
"""The handler for each HTTP method and name below `/ui/`. Importing `pages` fills it."""


def page(name: str) -> Callable[[PageHandler], PageHandler]:
    """Register a handler for `GET /ui/<name>`. It must not change anything."""
    return lambda handler: HANDLERS.setdefault(("GET", name), handler)


def action(name: str) -> Callable[[PageHandler], PageHandler]:
    """Register a handler for `POST /ui/<name>`. If it raises `ProblemError`, the previous page shows the error."""
    return lambda handler: HANDLERS.setdefault(("POST", name), handler)


def safe_page_url(url: str | None) -> str:
    """Return `url` if it refers to a page of the dashboard, and the home page otherwise."""
    return url if url and _PAGE_URL.fullmatch(url) and ("GET", url.partition("?")[0]) in HANDLERS else HOME


class MenuEntry(NamedTuple):
    """A link in the menu. It is shown to visitors who may call `endpoint`. `icon` is the data of a 16 x 16 SVG path."""

    page: str
    label: str
    endpoint: Endpoint[Any]
    icon: str


MENU: Final = {
    "Work": [
        MenuEntry("overview", "Overview", cluster.STATUS, "M1.5 8.5h3l2-5.5 3 10 2-4.5h3"),
        MenuEntry("tasks", "Tasks", tasks.LIST, "M5.5 4h9M5.5 8h9M5.5 12h9M2 4h.5M2 8h.5M2 12h.5"),
        MenuEntry("workflows", "Workflows", tasks.LIST, "M2 2h5v4H2zM9 10h5v4H9zM4.5 6v6H9"),
        MenuEntry("queues", "Queues", namespaces.LIST_QUEUES, "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3"),
        MenuEntry("schedules", "Schedules", schedules.LIST, "M14 8A6 6 0 1 1 2 8a6 6 0 0 1 12 0zM8 4.5V8l2.5 1.5"),
    ],
    "Coordination": [
        MenuEntry("locks", "Locks and barriers", locks.LIST, "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2M8 10v1"),
        MenuEntry("breakers", "Breakers", pauses.LIST_BREAKERS, "M9 1.5 3 9h4.5L7 14.5 13 7H8.5z"),
    ],
    "Operations": [
        MenuEntry(
            "cluster", "Cluster", cluster.ACTIVITY, "M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.1M5 11.25h.1"
        ),
        MenuEntry(
            "reconciliation", "Reconciliation", reconciliation.LIST_CONFLICTS, "M3 2v2l5 5v5M13 2v2L8 9M6 12l2 2 2-2"
        ),
    ],
}
"""The entries by section, in display order."""
LONE_MENU: Final = {**MENU, "Operations": []}
"""The menu of a lone peer, which has no other peers and no partitions to reconcile."""
