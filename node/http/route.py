"""Decorators that bind handler functions to the endpoints declared in `quorate.api`."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from aiohttp import web

from quorate.api.endpoint import Endpoint
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService

KindT = TypeVar("KindT", bound=str)
RouteHandler = Callable[[HttpService, HttpRequest], Awaitable[web.StreamResponse]]
KindHandler = Callable[[KindT, HttpService, HttpRequest], Awaitable[web.StreamResponse]]


class Route(NamedTuple):
    """An endpoint and the function that handles it."""

    endpoint: Endpoint[Any]
    handler: RouteHandler


ROUTES: Final[list[Route]] = []
"""All registered routes. `router` imports the handler modules that fill this list."""


def route(endpoint: Endpoint[Any]) -> Callable[[RouteHandler], RouteHandler]:
    """Register the decorated function as the handler of `endpoint`."""

    def register(handler: RouteHandler) -> RouteHandler:
        ROUTES.append(Route(endpoint, handler))
        return handler

    return register


def route_kinds(endpoints: Mapping[KindT, Endpoint[Any]]) -> Callable[[KindHandler[KindT]], KindHandler[KindT]]:
    """Register one handler for the same endpoint of several primitives, such as locks and semaphores.

    The handler receives the kind of primitive as its first argument.
    """

    def register(handler: KindHandler[KindT]) -> KindHandler[KindT]:
        ROUTES.extend(Route(endpoint, partial(handler, kind)) for kind, endpoint in endpoints.items())
        return handler

    return register
