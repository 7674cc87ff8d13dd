"""One call of the HTTP interface, as a value."""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

import msgspec
from aiohttp import web

from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import Permission

RouteHandler = Callable[[HttpService, HttpRequest], Awaitable[web.StreamResponse]]

CONSISTENCY: Final = ("consistency",)
WAIT: Final = ("Quorate-Timeout", "Prefer")
TIMEOUT: Final = ("Quorate-Timeout",)


class Route(NamedTuple):
    """`name` is the operation's name in metrics and OpenAPI. `path` has at most one open part, in braces."""

    method: str
    path: str
    name: str
    summary: str
    handler: RouteHandler | None = None
    asks: tuple[type[msgspec.Struct], ...] = ()
    tells: type[msgspec.Struct] | None = None
    status: int = 200
    kind: str = "application/json"
    query: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    streams_in: bool = False
    """Also takes its first type as a stream, one per line."""
    body_required: bool = False
    open_to_strangers: bool = False
    """Answers without login: it tells nothing but yes or no."""
    for_everybody: bool = False
    """Who has logged in, with whatever rights."""
    needs: Permission | None = None
    """The right to it; None: `read` for what only looks, else `operate`."""
    bounded: bool = False
    """It looks itself that nobody reaches beyond his namespaces (`Call.permit`). Where it does not, those whose
    namespaces are bounded are refused."""

    @property
    def verb(self) -> Permission:
        return self.needs or ("read" if self.method in ("GET", "HEAD") else "operate")
