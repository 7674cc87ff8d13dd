"""Binds handler functions to the endpoints declared in `quorate.api`, and matches requests to them.

A handler takes the service and the request, followed by `query` and `body` if it needs them. It returns the response
struct, None for an empty response, or an aiohttp response for anything that is not one JSON document.

aiohttp's router is not used, because it matches only aiohttp's own request objects. The requests that arrive on a
channel, and those that the dashboard makes, are routed by their method and path alone.

Invariants, which hold when a handler starts:
- The path parameters, the query and the body are valid.
- The caller may access the namespace in the query.
- An address in the path has been resolved to a task ID.
- If the query is a `ReadQuery`, the local replica is as recent as its consistency requires.
"""

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeVar

from aiohttp import web

from quorate.api.endpoint import STALE_HEADER, Endpoint
from quorate.api.parameters import Query, ReadQuery, TaskSelector
from quorate.api.types import EmptyRequest
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import no_such_task
from quorate.node.http.addresses import authorize_address, resolve_address
from quorate.node.http.audit import is_audited
from quorate.node.http.parameters import parse_parameter, parse_query
from quorate.node.http.request import HttpRequest
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.scheduling.model.ulid import is_task_id

ResponseT = TypeVar("ResponseT")
Handler = Callable[..., Awaitable[ResponseT | web.StreamResponse | None]]
RouteHandler = Callable[[HttpService, HttpRequest], Awaitable[web.StreamResponse]]
Middleware = Callable[[Endpoint[Any], RouteHandler], RouteHandler]


class Route(NamedTuple):
    """An endpoint and the function that responds to its requests."""

    endpoint: Endpoint[Any]
    handler: RouteHandler


ROUTES: Final[list[Route]] = []
"""All registered routes. The package's `__init__.py` imports the handler modules that fill this list."""


def route(
    endpoint: Endpoint[ResponseT], middleware: Middleware | None = None
) -> Callable[[Handler[ResponseT]], Handler[ResponseT]]:
    """Register the decorated function as the handler of `endpoint`. `middleware` sees each request first."""

    def register(handler: Handler[ResponseT]) -> Handler[ResponseT]:
        bound = _bind(endpoint, handler)
        ROUTES.append(Route(endpoint, bound if middleware is None else middleware(endpoint, bound)))
        return handler

    return register


class Router:
    """Looks up routes by exact path first, then by path template. An endpoint without an access rule is an error."""

    def __init__(self) -> None:
        self._by_path: dict[str, dict[str, Route]] = {}
        for route in ROUTES:
            if (route.endpoint.permission is None) != route.endpoint.public:
                raise ValueError(f"endpoint {route.endpoint.name!r} must either declare a permission or be public")
            self._by_path.setdefault(route.endpoint.path, {})[route.endpoint.method] = route
        self._templates: dict[tuple[int, ...], dict[tuple[str, ...], str]] = {}
        """The path templates, by the positions of their parameters and then by their other segments."""
        for path in self._by_path:
            segments = path.split("/")
            positions = tuple(position for position, segment in enumerate(segments) if segment.startswith("{"))
            if positions:
                self._templates.setdefault(positions, {})[_blank_out(segments, positions)] = path

    def find(self, path: str) -> dict[str, Route] | None:
        """Return the path's routes by method, or None if nothing matches."""
        exact = self._by_path.get(path)
        if exact is not None:
            return exact
        segments = path.split("/")
        for positions, templates in self._templates.items():
            if positions[-1] >= len(segments):
                continue
            template = templates.get(_blank_out(segments, positions))
            # The first parameter names the object. If it is empty, the server reports an extra slash.
            if template is not None and segments[positions[0]]:
                return self._by_path[template]
        return None


def _blank_out(segments: list[str], positions: tuple[int, ...]) -> tuple[str, ...]:
    """Return the segments of a path, with empty strings in place of its parameters."""
    blanked = segments.copy()
    for position in positions:
        blanked[position] = ""
    return tuple(blanked)


def _bind(endpoint: Endpoint[Any], handler: Handler[Any]) -> RouteHandler:
    """Return the function that calls a handler. Raise `TypeError` if the handler does not match the endpoint."""
    signature = inspect.signature(handler)
    parameters = signature.parameters
    if signature.return_annotation is None and endpoint.response is not bytes:
        raise TypeError(f"the handler of {endpoint.name!r} must return {endpoint.response.__name__}")
    takes_query = "query" in parameters
    takes_body = "body" in parameters
    if takes_query and not issubclass(endpoint.query, parameters["query"].annotation):
        raise TypeError(f"the handler of {endpoint.name!r} must take `query: {endpoint.query.__name__}`")
    if takes_body and endpoint.requests != (parameters["body"].annotation,):
        raise TypeError(f"the type of `body` in the handler of {endpoint.name!r} is not the endpoint's request type")
    # A handler without `body` reads the body itself, as it must for a stream or for arbitrary JSON.
    decodes_body = takes_body or endpoint.requests == (EmptyRequest,)
    has_audit_event = is_audited(endpoint)

    async def handle(service: HttpService, request: HttpRequest) -> web.StreamResponse:
        query = authorize_query(endpoint, request)
        _check_path(endpoint, request)
        arguments: dict[str, object] = {"query": query} if takes_query else {}
        body = None
        if decodes_body:
            data = await request.json_body(is_optional=not endpoint.body_required)
            body = decode(data, endpoint.requests[0])
            arguments |= {"body": body} if takes_body else {}
        if has_audit_event:
            request.audit.describe(query, body)
        if isinstance(query, ReadQuery):
            await prepare_read(service, request, query.consistency)
        elif request.address is not None and request.query.get("consistency") != "stale":
            await service.gateway.read_index(request.timeout_s())
        if request.address is not None:
            if request.query.get("consistency") != "stale":
                await service.wait_for_staged_tasks(request)
            resolve_address(service, request)
        result = await handler(service, request, **arguments)
        if isinstance(result, web.StreamResponse):
            return result
        index = service.peer.machine.index if request.index is None else request.index
        content = b"" if result is None else encode(result)
        return service.responses.build(content, status=request.status, index=index, headers=request.response_headers)

    return handle


def _check_path(endpoint: Endpoint[Any], request: HttpRequest) -> None:
    for parameter, text in zip(endpoint.path_parameters, request.path_params, strict=True):
        if parameter.kind is not TaskSelector:
            parse_parameter(parameter.field, text, parameter.kind)
        elif request.address is not None:
            authorize_address(request)
        elif not is_task_id(text):
            raise no_such_task(text)


def authorize_query(endpoint: Endpoint[Any], request: HttpRequest) -> Query:
    """Return the query struct of a request, if the caller may access the namespace that it selects."""
    query = parse_query(endpoint.query, request.query)
    for namespace in query.scope:
        request.authorize(namespace)
    return query


async def prepare_read(service: HttpService, request: HttpRequest, consistency: str = "linearizable") -> int:
    """Wait until the local replica can serve the request, and return its log index. Call it once per request.

    A linearizable read fails with 503 without quorum. A stale read does not wait, and reports the age of the state.
    """
    timeout_s = request.timeout_s()
    if consistency != "stale":
        await service.gateway.read_index(timeout_s)
    await request.permit.wait_for_read()  # One confirmation from the leader releases all waiting reads at once.
    if consistency == "stale":
        request.response_headers[STALE_HEADER] = f"{service.peer.replica.age_s():.3f}"
    request.index = service.peer.machine.index  # A watcher continues with the events after this index.
    return request.index
